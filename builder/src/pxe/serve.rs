//! `cias-builder pxe serve`: answers servers that boot from the network, until Ctrl-C.

use super::desk::Office;
use super::dnsmasq::{self, Config, GUARD, INSTALLED, Told};
use super::folder::{Folder, TFTP};
use super::guard::{self, Values};
use super::register::{Machine, Register};
use super::show::Show;
use super::{AllowArgs, AllowedServers, ServeArgs, http, menu, neighbours};
use crate::{quote, runner};
use anyhow::{Context, Result};
use cias_host::files;
use cias_host::interrupt::Interrupt;
use cias_host::mac::Mac;
use cias_host::outcome::Class;
use cias_host::runner::Host;
use cias_site::region;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Instant;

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
pub const MODULE: &str = "ldlinux.c32";
const PXELINUX_MODULE: LoaderFile = LoaderFile {
    name: MODULE,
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

pub fn module() -> PathBuf {
    PXELINUX_MODULE.path()
}

/// What the main thread waits for.
enum ServeEvent {
    Interrupted,
    Dnsmasq(Told),
}

/// Serves until Ctrl-C, which is the normal end.
pub fn serve(args: &ServeArgs, interrupt: &Interrupt) -> Result<()> {
    let directory = Folder::open(&args.folder)?;
    let runner = runner::uninterruptible();
    require_tools_and_root(&runner)?;
    // dnsmasq would not notice that another one answers already.
    let _serve_lock = files::lock(&directory.private("serve.lock"), || {
        format!(
            "another `pxe serve` works with {}; end that one first",
            args.folder.display()
        )
    })?;

    let (address, mask) = neighbours::address(&runner, &args.interface)?;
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
        Class::Failed.error(format!(
            "the web server can't have port {} of {address}: {error}; end what uses it, or \
             choose another with --port",
            args.port
        ))
    })?;

    // A server that is to use pxelinux has to get the boot check first, which starts pxelinux.
    let without_ipxe = [&args.without_ipxe[..], &args.pxelinux].concat();
    let config = Config {
        interface: &args.interface,
        address: (address, mask),
        menu: format!("http://{server}/boot.ipxe"),
        without_ipxe: &without_ipxe,
        range: args.dhcp,
        files: &tftp_root,
        leases: &directory.private("leases"),
    };

    // Sending fails only after the end, when nobody waits for events any more.
    let (event_sender, events) = mpsc::channel();
    let dnsmasq_sender = event_sender.clone();
    let mut child = dnsmasq::start(&config, &directory.private("dnsmasq.conf"), move |event| {
        let _ = dnsmasq_sender.send(ServeEvent::Dnsmasq(event));
    })?;
    interrupt.stop().when_asked(move || {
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

    let handler = Arc::new(Office {
        address,
        server,
        register: server_list,
        open_until: args.open.map(|time| Instant::now() + time),
        neighbours: neighbours::TABLE.into(),
        show: Show::new(args.json),
        allow: format!(
            "{} pxe allow {}",
            quote::program(),
            quote::path(&args.folder)
        ),
        folder: directory,
    });
    let http_handler = Arc::clone(&handler);
    thread::spawn(move || http::serve(&listener, &http_handler));
    let result = handle_events(&handler, &events);

    // This fails only if dnsmasq has exited by itself.
    let _ = child.kill();
    child.wait().context("waiting for the end of dnsmasq")?;
    result
}

fn require_tools_and_root(runner: &Host) -> Result<()> {
    crate::guard::version(runner)?;
    for file in LOADER_FILES {
        let path = file.path();
        if !path.exists() {
            return Err(Class::MissingTool.error(format!(
                "found no {}; install it with `apt-get install {}`",
                path.display(),
                file.package
            )));
        }
    }

    if !rustix::process::geteuid().is_root() {
        return Err(Class::Failed
            .error("the ports of DHCP and TFTP are root's; run it with sudo or as root"));
    }
    Ok(())
}

fn server_list_of(directory: &Folder) -> Register {
    Register {
        path: directory.private("machines.json"),
    }
}

/// Records which servers boot their installed system, until Ctrl-C or the end of dnsmasq.
fn handle_events(handler: &Office, events: &mpsc::Receiver<ServeEvent>) -> Result<()> {
    loop {
        match events.recv().context("waiting for events")? {
            ServeEvent::Interrupted => return Ok(()),
            ServeEvent::Dnsmasq(Told::Ended(why)) => {
                return Err(Class::Failed.error(format!(
                    "dnsmasq ended: {}; if an address is in use, another DHCP or TFTP server \
                     runs on this machine: end it",
                    why.trim_start_matches("dnsmasq: ").trim()
                )));
            }
            ServeEvent::Dnsmasq(Told::Sent { file, client }) => {
                if file == INSTALLED
                    && let Ok(client) = client.parse()
                {
                    handler.installed(client)?;
                }
            }
        }
    }
}

/// Adds the servers of `--allow` to the list, and returns its length. Servers on the list keep
/// their state, so restarting `serve` lets none of them install again.
fn add_allowed_servers(
    directory: &Folder,
    server_list: &Register,
    allowed: &[AllowedServers],
) -> Result<usize> {
    let mut macs = Vec::new();
    for servers in allowed {
        match servers {
            AllowedServers::One(mac) => macs.push(mac.to_string()),
            AllowedServers::OfSite => macs.extend(macs_in_site(directory)?),
        }
    }

    server_list.change(|machines| {
        for mac in macs {
            machines.entry(mac).or_insert_with(Machine::allowed);
        }
        machines.len()
    })
}

fn macs_in_site(directory: &Folder) -> Result<Vec<String>> {
    let region = std::fs::read(directory.private("site.bin")).context("reading the site")?;
    let listed = region::decode(&region)?.site()?.nodes.machine;
    let macs: Vec<String> = listed
        .into_iter()
        .filter_map(|machine| machine.mac)
        .collect();
    if macs.is_empty() {
        return Err(Class::BadInput.error(
            "the site file has no MAC address in [[nodes.machine]], which --allow site wants; \
             name the servers with --allow MAC",
        ));
    }
    Ok(macs)
}

/// Writes the first boot loaders, which are made for this host's `address`, and returns their
/// directory.
fn fill_tftp_root(
    runner: &Host,
    directory: &Folder,
    server_list: &Register,
    address: Ipv4Addr,
    server: &str,
    pxelinux: &[Mac],
) -> Result<PathBuf> {
    let root = directory.path.join(TFTP);
    files::make_folder(&root.join("pxelinux.cfg"), 0o755)?;

    let params = Values {
        serial: directory
            .serial
            .as_ref()
            .and_then(|value| crate::guard::serial(&format!("serial {value}\n"))),
        server: address.to_string(),
        ipxe_file: IPXE.name,
        script: IPXE_START_SCRIPT,
        pxelinux_file: PXELINUX.name,
        pxelinux,
        memory: directory.memory_mib,
    };
    guard::write(runner, &directory.build_id, &params, &root.join(GUARD))?;
    for file in LOADER_FILES {
        let source = file.path();
        let bytes =
            std::fs::read(&source).with_context(|| format!("reading {}", source.display()))?;
        files::write(&root.join(file.name), bytes, 0o644)?;
    }
    guard::write_installed(directory, server_list)?;
    files::write(&root.join(IPXE_START_SCRIPT), menu::first(server), 0o644)?;

    // pxelinux fetches its menu from where it was loaded. This menu redirects it to the web server.
    let redirect =
        format!("default net\nprompt 0\nlabel net\nconfig http://{server}/pxelinux.cfg/default\n");
    files::write(&root.join("pxelinux.cfg/default"), redirect, 0o644)?;
    Ok(root)
}

/// `cias-builder pxe allow`: lets servers install, even those that have before. Returns the
/// message.
pub fn let_install(args: &AllowArgs) -> Result<String> {
    let directory = Folder::open(&args.folder)?;
    let server_list = server_list_of(&directory);
    let macs: Vec<String> = args.macs.iter().map(Mac::to_string).collect();

    server_list.change(|machines| {
        for mac in &macs {
            machines
                .entry(mac.clone())
                .or_default()
                .allow(args.reinstall, args.times);
        }
    })?;
    files::make_folder(&directory.path.join(TFTP), 0o755)?;
    guard::write_installed(&directory, &server_list)?;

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
