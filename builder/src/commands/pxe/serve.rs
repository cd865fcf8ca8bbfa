//! `cias-builder pxe serve`: answers servers that boot from the network, until Ctrl-C.

use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::interrupt::Interrupt;
use cias_host::mac::Mac;
use cias_host::outcome::ErrorClass;
use cias_host::runner::HostRunner;
use cias_site::region;

use super::boot_check::NetbootCheckParams;
use super::directory::{NetbootDir, TFTP_DIR};
use super::dnsmasq::{self, BOOT_CHECK_FILE, DnsmasqConfig, DnsmasqEvent, INSTALLED_SIGNAL_FILE};
use super::events::EventReporter;
use super::handler::BootHandler;
use super::server_list::{ServerList, ServerRecord};
use super::{AllowArgs, AllowedServers, ServeArgs, boot_check, http, menu, neighbours};
use crate::io::{quote, runner};

/// A file of a boot loader, from a Debian package.
struct LoaderFile {
    name: &'static str,
    directory: &'static str,
    package: &'static str,
}

/// iPXE with its own drivers. With the firmware's driver, which pxelinux uses, an image may take an
/// hour.
const IPXE: LoaderFile = LoaderFile {
    name: "ipxe.lkrn",
    directory: "/usr/lib/ipxe",
    package: "ipxe",
};
/// pxelinux with HTTP.
const PXELINUX: LoaderFile = LoaderFile {
    name: "lpxelinux.0",
    directory: "/usr/lib/PXELINUX",
    package: "pxelinux",
};
/// The module that pxelinux needs.
pub(crate) const PXELINUX_MODULE_FILE: &str = "ldlinux.c32";
const PXELINUX_MODULE: LoaderFile = LoaderFile {
    name: PXELINUX_MODULE_FILE,
    directory: "/usr/lib/syslinux/modules/bios",
    package: "syslinux-common",
};
const LOADER_FILES: [LoaderFile; 3] = [IPXE, PXELINUX, PXELINUX_MODULE];

/// The script that iPXE runs first when the boot check starts it.
const IPXE_START_SCRIPT: &str = "start.ipxe";

impl LoaderFile {
    fn path(&self) -> PathBuf {
        Path::new(self.directory).join(self.name)
    }
}

pub(crate) fn pxelinux_module_path() -> PathBuf {
    PXELINUX_MODULE.path()
}

/// What the main thread waits for.
enum ServeEvent {
    Interrupted,
    Dnsmasq(DnsmasqEvent),
}

/// Serves until Ctrl-C, which is the normal end.
pub(crate) fn serve(args: &ServeArgs, interrupt: &Interrupt) -> Result<()> {
    let directory = NetbootDir::open(&args.folder)?;
    let runner = runner::uninterruptible();
    require_tools_and_root(&runner)?;
    // dnsmasq would not notice that another one answers already.
    let _serve_lock = files::try_lock(&directory.private_path("serve.lock"), || {
        format!(
            "another `pxe serve` works with {}; end that one first",
            args.folder.display()
        )
    })?;

    let (address, mask) = neighbours::interface_address(&runner, &args.interface)?;
    let server = if args.port == 80 {
        address.to_string()
    } else {
        format!("{address}:{}", args.port)
    };
    let server_list = server_list_of(&directory);
    let listed_count = add_allowed_servers(&directory, &server_list, &args.allow)?;
    let tftp_root = fill_tftp_root(
        &runner,
        &directory,
        &server_list,
        address,
        &server,
        &args.pxelinux,
    )?;

    let listener = TcpListener::bind((address, args.port)).map_err(|error| {
        ErrorClass::Failed.error(format!(
            "the web server can't have port {} of {address}: {error}; end what uses it, or \
             choose another with --port",
            args.port
        ))
    })?;

    // A server that is to use pxelinux has to get the boot check first, which starts pxelinux.
    let without_ipxe = [&args.without_ipxe[..], &args.pxelinux].concat();
    let config = DnsmasqConfig {
        interface: &args.interface,
        address: (address, mask),
        menu_url: format!("http://{server}/boot.ipxe"),
        without_ipxe: &without_ipxe,
        dhcp_range: args.dhcp,
        tftp_root: &tftp_root,
        leases: &directory.private_path("leases"),
    };

    // Sending fails only after the end, when nobody waits for events any more.
    let (event_sender, events) = mpsc::channel();
    let dnsmasq_sender = event_sender.clone();
    let mut child = dnsmasq::start(
        &config,
        &directory.private_path("dnsmasq.conf"),
        move |event| {
            let _ = dnsmasq_sender.send(ServeEvent::Dnsmasq(event));
        },
    )?;
    interrupt.cancel_token().on_cancel(move || {
        let _ = event_sender.send(ServeEvent::Interrupted);
    });

    let window = match args.open {
        Some(time) => format!(
            ", and for {} whoever comes",
            humantime::format_duration(time)
        ),
        None => String::new(),
    };
    log::info!(
        "serving build {} at {server} on {}. Servers on the list: {listed_count}{window}, each \
         needs {} MiB of memory. Ctrl-C ends it.",
        directory.build_id,
        args.interface,
        directory.memory_mib
    );

    let handler = Arc::new(BootHandler {
        address,
        server,
        server_list,
        open_until: args.open.map(|time| Instant::now() + time),
        arp_table: neighbours::ARP_TABLE.into(),
        events: EventReporter::new(args.json),
        allow_command: format!(
            "{} pxe allow {}",
            quote::own_command(),
            quote::path(&args.folder)
        ),
        directory,
    });
    let http_handler = Arc::clone(&handler);
    thread::spawn(move || http::serve(&listener, &http_handler));
    let result = handle_events(&handler, &events);

    // This fails only if dnsmasq has exited by itself.
    let _ = child.kill();
    child.wait().context("waiting for the end of dnsmasq")?;
    result
}

fn require_tools_and_root(runner: &HostRunner) -> Result<()> {
    crate::remaster::boot_check::grub_version(runner)?;
    for file in LOADER_FILES {
        let path = file.path();
        if !path.exists() {
            return Err(ErrorClass::MissingTool.error(format!(
                "found no {}; install it with `apt-get install {}`",
                path.display(),
                file.package
            )));
        }
    }

    if !rustix::process::geteuid().is_root() {
        return Err(ErrorClass::Failed
            .error("the ports of DHCP and TFTP are root's; run it with sudo or as root"));
    }
    Ok(())
}

fn server_list_of(directory: &NetbootDir) -> ServerList {
    ServerList {
        path: directory.private_path("machines.json"),
    }
}

/// Records which servers boot their installed system, until Ctrl-C or the end of dnsmasq.
fn handle_events(handler: &BootHandler, events: &mpsc::Receiver<ServeEvent>) -> Result<()> {
    loop {
        match events.recv().context("waiting for events")? {
            ServeEvent::Interrupted => return Ok(()),
            ServeEvent::Dnsmasq(DnsmasqEvent::Ended(why)) => {
                return Err(ErrorClass::Failed.error(format!(
                    "dnsmasq ended: {}; if an address is in use, another DHCP or TFTP server \
                     runs on this machine: end it",
                    why.trim_start_matches("dnsmasq: ").trim()
                )));
            }
            ServeEvent::Dnsmasq(DnsmasqEvent::Sent { file, client }) => {
                if file == INSTALLED_SIGNAL_FILE
                    && let Ok(client) = client.parse()
                {
                    handler.record_installed(client)?;
                }
            }
        }
    }
}

/// Adds the servers of `--allow` to the list, and returns its length. Servers on the list keep
/// their state, so restarting `serve` lets none of them install again.
fn add_allowed_servers(
    directory: &NetbootDir,
    server_list: &ServerList,
    allowed: &[AllowedServers],
) -> Result<usize> {
    let mut macs = Vec::new();
    for servers in allowed {
        match servers {
            AllowedServers::One(mac) => macs.push(mac.to_string()),
            AllowedServers::OfSite => macs.extend(macs_in_site(directory)?),
        }
    }

    server_list.update(|machines| {
        for mac in macs {
            machines.entry(mac).or_insert_with(ServerRecord::allowed);
        }
        machines.len()
    })
}

fn macs_in_site(directory: &NetbootDir) -> Result<Vec<String>> {
    let region = std::fs::read(directory.private_path("site.bin")).context("reading the site")?;
    let listed = region::decode(&region)?.site()?.nodes.machine;
    let macs: Vec<String> = listed
        .into_iter()
        .filter_map(|machine| machine.mac)
        .collect();
    if macs.is_empty() {
        return Err(ErrorClass::BadInput.error(
            "the site file has no MAC address in [[nodes.machine]], which --allow site wants; \
             name the servers with --allow MAC",
        ));
    }
    Ok(macs)
}

/// Writes the first boot loaders, which are made for this host's `address`, and returns their
/// directory.
fn fill_tftp_root(
    runner: &HostRunner,
    directory: &NetbootDir,
    server_list: &ServerList,
    address: Ipv4Addr,
    server: &str,
    pxelinux: &[Mac],
) -> Result<PathBuf> {
    let root = directory.path.join(TFTP_DIR);
    files::create_dir(&root.join("pxelinux.cfg"), 0o755)?;

    let params = NetbootCheckParams {
        serial: directory.serial.as_ref().and_then(|value| {
            crate::remaster::boot_check::parse_serial_console(&format!("serial {value}\n"))
        }),
        server: address.to_string(),
        ipxe_file: IPXE.name,
        script: IPXE_START_SCRIPT,
        pxelinux_file: PXELINUX.name,
        pxelinux,
        memory: directory.memory_mib,
    };
    boot_check::write(
        runner,
        &directory.build_id,
        &params,
        &root.join(BOOT_CHECK_FILE),
    )?;
    for file in LOADER_FILES {
        let source = file.path();
        let bytes =
            std::fs::read(&source).with_context(|| format!("reading {}", source.display()))?;
        files::write(&root.join(file.name), bytes, 0o644)?;
    }
    boot_check::write_installed_signal(directory, server_list)?;
    files::write(
        &root.join(IPXE_START_SCRIPT),
        menu::ipxe_start_script(server),
        0o644,
    )?;

    // pxelinux fetches its menu from where it was loaded. This menu redirects it to the web server.
    let redirect =
        format!("default net\nprompt 0\nlabel net\nconfig http://{server}/pxelinux.cfg/default\n");
    files::write(&root.join("pxelinux.cfg/default"), redirect, 0o644)?;
    Ok(root)
}

/// `cias-builder pxe allow`: lets servers install, even those that have before. Returns the
/// message.
pub(crate) fn allow_servers(args: &AllowArgs) -> Result<String> {
    let directory = NetbootDir::open(&args.folder)?;
    let server_list = server_list_of(&directory);
    let macs: Vec<String> = args.macs.iter().map(Mac::to_string).collect();

    server_list.update(|machines| {
        for mac in &macs {
            machines
                .entry(mac.clone())
                .or_default()
                .allow(args.reinstall, args.times);
        }
    })?;
    files::create_dir(&directory.path.join(TFTP_DIR), 0o755)?;
    boot_check::write_installed_signal(&directory, &server_list)?;

    let warning = if args.reinstall {
        "; ALL DATA ON THEIR SYSTEM DISKS IS LOST"
    } else {
        ""
    };
    Ok(format!(
        "{} may install at the next boot from the network{warning}\n",
        macs.join(", ")
    ))
}
