//! Installation by hand: a person installs Proxmox VE by the stock label, and then runs `cias
//! setup`.

use std::io::Read;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cias_builder::formats::iso9660::{IsoEntry, IsoImage};

use crate::backends::qemu::guest;
use crate::backends::qemu::guest::QemuGuest;
use crate::context::Lab;
use crate::harness::install_run::{BOOT_TIMEOUT, FOUNDER_ADDRESS, InstallRun};
use crate::harness::manual_install::{KEY_ACCEPTED, ManualInstall};
use crate::harness::ssh_node::SshNode;
use crate::site::FOUNDER_SERIAL;

/// `cias setup` as the original plan has it: with a file as the argument.
const SETUP_COMMAND: &str = "dlll_cias-setup.sh /root/site.toml";

/// The nodes' addresses and names by the address plan: the founder's, and the first that it
/// assigns.
const NODES: [(&str, &str); 2] = [
    (FOUNDER_ADDRESS, "pve-rack-a-0-1"),
    ("10.254.1.1", "pve-rack-a-1-1"),
];

/// One becomes the founder, and the other joins it.
pub(crate) fn manual_setup(lab: &Lab) -> Result<()> {
    let run = InstallRun::prepare(lab, "manual-setup", FOUNDER_SERIAL, |_| ())?;
    run.put_foreign_data()?;
    let servers = [
        ManualInstall::first(&run, "byhand", "10.1.2.3"),
        ManualInstall::second(&run, "another", "10.1.2.4")?,
    ];
    {
        let mut guests = servers
            .iter()
            .map(|server| server.boot_stock_installer(&run))
            .collect::<Result<Vec<_>>>()?;
        for (server, guest) in servers.iter().zip(&mut guests) {
            server.fill_installer_pages(guest)?;
        }
        for guest in &mut guests {
            ManualInstall::wait_until_installed(guest)?;
        }
    }

    let mut guests = servers
        .iter()
        .map(|server| server.boot_and_log_in(&run))
        .collect::<Result<Vec<_>>>()?;
    for server in &servers {
        assert_untouched(&run, server)?;
        let site = std::fs::read_to_string(&run.site.file).context("reading the lab's site")?;
        server.assert_output_with_stdin(&run, "umask 077 && cat >/root/site.toml", &site, "")?;
    }

    reinstall_package(&run, &servers[0])?;
    check_refusal_without_terminal(&run, &servers[0])?;
    for guest in &guests {
        let console = guest.console();
        let since_login = console.rsplit(KEY_ACCEPTED).next().unwrap_or_default();
        ensure!(
            !since_login.contains("cias"),
            "the console is the person's, and it said: {since_login}"
        );
    }

    // The joining server's setup ends with 6 (try later); its agent continues once the Master
    // assigns an address.
    for (number, code) in [0, 6].into_iter().enumerate() {
        run_setup(&mut guests[number], code)?;
        let node = node(&run, NODES[number].0);
        guest::wait_until_all(&mut guests, "node that is done", BOOT_TIMEOUT, |_| {
            Ok(node.is_done()?.then_some(()))
        })?;
    }
    for ((address, name), disks) in NODES.into_iter().zip(["2", "1"]) {
        assert_is_node(&node(&run, address), name, disks)?;
    }

    // After a forced power-off both come up as nodes by themselves.
    for (address, _) in NODES {
        node(&run, address)
            .run("nohup sh -c 'sleep 1; poweroff -f' >/dev/null 2>&1 </dev/null &")?;
    }
    for guest in &mut guests {
        guest.wait_for_exit(BOOT_TIMEOUT)?;
    }
    drop(guests);

    let mut guests = servers
        .iter()
        .map(|server| server.power_on(&run))
        .collect::<Result<Vec<_>>>()?;
    for (address, name) in NODES {
        let node = node(&run, address);
        guest::wait_until_all(
            &mut guests,
            &format!("done at {address}"),
            BOOT_TIMEOUT,
            |_| Ok(node.is_done()?.then_some(())),
        )?;
        node.assert_output("hostname", name)?;
    }
    Ok(())
}

fn node<'a>(run: &'a InstallRun, address: &'a str) -> SshNode<'a> {
    SshNode {
        net: &run.net,
        key: &run.site.key,
        address,
    }
}

/// Without `cias setup` a server stays the person's: Proxmox VE runs under the name that they gave,
/// and no disk was touched.
fn assert_untouched(run: &InstallRun, server: &ManualInstall) -> Result<()> {
    server.assert_output(run, "test -L /etc/pve/local && hostname", server.name)?;
    server.assert_output(run, "ls /sys/class/net/vmbr0/brif", "eth0")?;
    server.assert_output(
        run,
        "ls /etc/cias; test ! -e /var/lib/cias/held && grep -c ' /data' /proc/mounts || true",
        "0",
    )?;
    server.assert_output(
        run,
        "readlink /usr/sbin/dlll_cias-setup.sh",
        "cias-firstboot",
    )
}

/// Removes the package and installs it on the running system, as after an installation from the
/// stock ISO.
fn reinstall_package(run: &InstallRun, server: &ManualInstall) -> Result<()> {
    let image = IsoImage::open(&run.iso)?;
    let is_ours = |entry: &&IsoEntry| entry.path.starts_with("/proxmox/packages/cias-firstboot_");
    let entry = image
        .children("/proxmox/packages")
        .find(is_ours)
        .context("finding our package")?;
    let mut package = Vec::new();
    image
        .reader(entry)?
        .read_to_end(&mut package)
        .context("reading our package")?;

    let remove_and_upload = "dpkg -P cias-firstboot >&2 && test ! -e /usr/sbin/cias-firstboot && base64 -d >/root/cias.deb";
    server.assert_output_with_stdin(run, remove_and_upload, &STANDARD.encode(package), "")?;
    server.assert_output(
        run,
        "dpkg -i /root/cias.deb >&2 && readlink /usr/sbin/dlll_cias-setup.sh",
        "cias-firstboot",
    )
}

/// Without --yes and without a terminal nothing begins.
fn check_refusal_without_terminal(run: &InstallRun, server: &ManualInstall) -> Result<()> {
    let refused = run
        .net
        .ssh(server.address, &run.site.key, SETUP_COMMAND, "")?;
    ensure!(
        refused.code == 5,
        "found exit code {}, wanted 5: {}{}",
        refused.code,
        refused.stdout,
        refused.stderr
    );
    server.assert_output(
        run,
        "test ! -e /var/lib/cias/journal.json && hostname",
        server.name,
    )
}

/// The person reads the plan and presses Enter, and the command ends with `code`.
fn run_setup(guest: &mut QemuGuest, code: u8) -> Result<()> {
    guest.send(&format!("{SETUP_COMMAND}; echo SETUP-$((6 * 7))-$?\n"))?;
    guest.wait_for("Press Enter to do all this", BOOT_TIMEOUT)?;
    guest.send("\n")?;
    guest.wait_for(&format!("SETUP-42-{code}"), BOOT_TIMEOUT)
}

/// The node has its name and network by the plan, nothing that the person set, and sees both nodes.
fn assert_is_node(node: &SshNode, name: &str, disks: &str) -> Result<()> {
    node.assert_output("hostname", name)?;
    node.assert_output("mount | grep -c ' on /data/.* type ext4 '", disks)?;
    node.assert_output("readlink /etc/pve/local", &format!("nodes/{name}"))?;
    node.assert_output("ls /etc/pve/nodes", &NODES.map(|(_, name)| name).join("\n"))?;
    node.assert_output("ls /sys/class/net/vmbr0/brif", "bond0")?;
    node.assert_output("cat /sys/class/net/bond0/bonding/slaves", "eth0 eth1")?;
    node.assert_output("ip -4 -o addr show | grep -c ' 10.1.2.' || true", "0")?;
    node.assert_output(
        "test -f /var/lib/pve-cluster/config.db.before-cias && stat -c %a /etc/cias/site.toml",
        "600",
    )
}
