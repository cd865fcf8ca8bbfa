//! Servers that install over the network.

use std::fs::File;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cias_host::runner::{Command, HostRunner, Runner};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::boot_check::INSTALLED_SYSTEM_FOUND;
use crate::backends::qemu::guest;
use crate::backends::qemu::guest::{BootSource, QemuGuest};
use crate::context::Lab;
use crate::harness::install_run::{BOOT_TIMEOUT, INSTALL_TIMEOUT, InstallRun, disk};
use crate::net::LabNetwork;
use crate::site::{FOUNDER_SERIAL, SYSTEM_DISK_SERIAL};
use crate::wait;

/// The ports of DHCP and TFTP.
const SERVER_PORTS: [u16; 2] = [67, 69];

/// How long a program may take to begin or to end.
const START_STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Two servers install from one directory and then start their disks, with the network first in the
/// boot order all the time. One comes by plain PXE, the other one by the iPXE in its firmware.
pub(crate) fn pxe(lab: &Lab) -> Result<()> {
    let mut run = InstallRun::prepare(lab, "pxe", FOUNDER_SERIAL, |_| ())?;
    let directory = make_netboot_directory(lab, &mut run)?;
    run.machine.disks.retain(|disk| disk.is_bootable);
    run.machine.name = "plain".into();

    let mut other = run.machine.clone();
    (other.name, other.serial) = ("ipxe".into(), "LAB-OTHER".into());
    other.nics = vec!["52:54:00:ca:00:11".into()];
    let other_directory = run.directory.join("other");
    std::fs::create_dir_all(&other_directory)
        .with_context(|| format!("making {}", other_directory.display()))?;
    other.disks = vec![disk(&other_directory, SYSTEM_DISK_SERIAL, 8, true)?];
    let macs = [run.machine.nics[0].clone(), other.nics[0].clone()];

    let dhcp = DhcpServer::start(&run.net, &run.directory)?;
    let serve = PxeServer::start(
        lab,
        &run,
        &directory,
        &[
            "--allow",
            &macs[0],
            "--allow",
            &macs[1],
            "--without-ipxe",
            &macs[0],
        ],
    )?;
    let start = Instant::now();
    let mut guests = Vec::new();
    for machine in [&run.machine, &other] {
        guests.push(QemuGuest::start(
            &run.net,
            machine,
            BootSource::Network,
            &run.directory.join("boot"),
        )?);
    }

    let all_consoles_show = |text: &'static str| {
        move |guests: &[QemuGuest]| {
            Ok(guests
                .iter()
                .all(|guest| guest.console().contains(text))
                .then_some(()))
        }
    };
    guest::wait_until_all(
        &mut guests,
        "end of both installations",
        2 * INSTALL_TIMEOUT,
        all_consoles_show("cias: installation done"),
    )?;
    eprintln!("lab: both installed in {} s", start.elapsed().as_secs());
    guest::wait_until_all(
        &mut guests,
        "start of both systems",
        BOOT_TIMEOUT,
        all_consoles_show(INSTALLED_SYSTEM_FOUND),
    )?;
    for guest in &mut guests {
        guest.wait_for_login(BOOT_TIMEOUT)?;
    }
    drop(guests);

    let events = serve.stop()?;
    for mac in &macs {
        let count = |kind| count_events(&events, mac, kind);
        ensure!(
            (count("site"), count("installed"), count("refused")) == (1, 1, 0),
            "{mac} did not install once: {events:#?}"
        );
    }

    // The lab's own DHCP server is bound to another interface.
    let free = |port: &u16| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, *port)).is_ok();
    drop(dhcp);
    let are_ports_free = run.net.enter(|| Ok(SERVER_PORTS.iter().all(free)))?;
    ensure!(
        are_ports_free,
        "something still answers after the end of `pxe serve`"
    );
    Ok(())
}

/// Runs `cias-builder pxe`, and gives the server as much memory as that asks for, and no more.
pub(super) fn make_netboot_directory(lab: &Lab, run: &mut InstallRun) -> Result<PathBuf> {
    let directory = run.directory.join("net");
    crate::cache::remove(&directory)?;
    let (iso, out) = (path_arg(&run.iso), path_arg(&directory));
    let report = run_builder(lab, &["pxe", &iso, "--out", &out, "--json"])?;

    let memory = report["memory_mib"]
        .as_u64()
        .and_then(|memory| u32::try_from(memory).ok());
    run.machine.memory_mib = memory.context("reading the memory that is needed")?;
    Ok(directory)
}

/// How many of the `events` of `pxe serve` are of this `kind`, and concern the NIC `mac`.
pub(super) fn count_events(events: &[Value], mac: &str, kind: &str) -> usize {
    events
        .iter()
        .filter(|event| event["mac"] == mac && event["event"] == kind)
        .count()
}

fn path_arg(path: &Path) -> String {
    path.display().to_string()
}

/// Runs the builder, which prints JSON.
fn run_builder(lab: &Lab, args: &[&str]) -> Result<Value> {
    let call = Command::new(path_arg(&lab.programs.builder)).args(args.iter().copied());
    let call = call.args(["--firstboot", &path_arg(&lab.programs.firstboot)]);
    let output =
        HostRunner::unrestricted().run(&call.timeout(wait::scaled(Duration::from_mins(5))))?;
    serde_json::from_str(&output.stdout).context("reading what the builder says")
}

/// The network's existing DHCP server, which knows nothing of network boots.
pub(super) struct DhcpServer(Child);

impl DhcpServer {
    /// Starts the server on a port of its own on the bridge.
    pub(super) fn start(net: &LabNetwork, directory: &Path) -> Result<Self> {
        for line in [
            "link add dhcp type veth peer name dhcp-port",
            "link set dhcp-port master lan up",
            "address add 10.0.0.253/8 dev dhcp",
            "link set dhcp up",
        ] {
            net.run(&Command::new("ip").args(line.split(' ')))?;
        }

        let leases = directory.join("leases");
        crate::cache::remove(&leases)?;
        let [first, rest @ ..] = net.command_prefix();
        let child = std::process::Command::new(first)
            .args(rest)
            .args([
                "dnsmasq",
                "--conf-file=/dev/null",
                "--port=0",
                "--keep-in-foreground",
                "--pid-file=",
            ])
            .args([
                "--log-facility=-",
                "--user=root",
                "--group=root",
                "--interface=dhcp",
                "--except-interface=lo",
            ])
            .args([
                "--bind-interfaces",
                "--dhcp-authoritative",
                "--dhcp-range=10.0.1.1,10.0.1.99,255.0.0.0,1h",
            ])
            .arg(format!("--dhcp-leasefile={}", leases.display()))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(
                File::create(directory.join("dhcp.log"))
                    .context("making the log of the DHCP server")?,
            )
            .spawn()
            .context("starting the DHCP server")?;
        Ok(Self(child))
    }
}

impl Drop for DhcpServer {
    fn drop(&mut self) {
        // The server may have ended by itself, so errors are expected.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// `cias-builder pxe serve`, at work in the lab's network.
pub(super) struct PxeServer {
    child: Child,
    events: PathBuf,
}

impl PxeServer {
    pub(super) fn start(
        lab: &Lab,
        run: &InstallRun,
        directory: &Path,
        options: &[&str],
    ) -> Result<Self> {
        let events = run.directory.join("serve.events");
        let errors = run.directory.join("serve.errors");
        let create =
            |path: &Path| File::create(path).with_context(|| format!("making {}", path.display()));
        let [first, rest @ ..] = run.net.command_prefix();
        let child = std::process::Command::new(first)
            .args(rest)
            .arg(&lab.programs.builder)
            .args([
                "pxe",
                "serve",
                &path_arg(directory),
                "--interface",
                "lan",
                "--json",
            ])
            .args(options)
            .stdin(Stdio::null())
            .stdout(create(&events)?)
            .stderr(create(&errors)?)
            .spawn()
            .context("starting `pxe serve`")?;

        let mut serve = Self { child, events };
        let begun = wait::until(START_STOP_TIMEOUT, || {
            let stderr = std::fs::read_to_string(&errors).unwrap_or_default();
            ensure!(
                serve.child.try_wait()?.is_none(),
                "`pxe serve` ended: {stderr}"
            );
            Ok(stderr.contains("serving build").then_some(()))
        })?;
        ensure!(
            begun.is_some(),
            "`pxe serve` did not begin: {} shows why",
            errors.display()
        );
        Ok(serve)
    }

    /// Stops the server as Ctrl-C does, and returns its events.
    pub(super) fn stop(mut self) -> Result<Vec<Value>> {
        kill(Pid::from_raw(self.child.id().try_into()?), Signal::SIGINT)?;
        let ended = wait::until(START_STOP_TIMEOUT, || Ok(self.child.try_wait()?))?;
        ensure!(
            ended.is_some_and(|status| status.success()),
            "`pxe serve` ended after Ctrl-C with {ended:?}"
        );
        let text = std::fs::read_to_string(&self.events).context("reading the events")?;
        text.lines()
            .map(|line| serde_json::from_str(line).context("reading an event"))
            .collect()
    }
}

impl Drop for PxeServer {
    fn drop(&mut self) {
        // The server has usually ended already, so errors are expected.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
