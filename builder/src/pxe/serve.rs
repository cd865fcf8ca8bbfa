//! `cias-builder pxe serve`: answers servers that boot from the network until somebody ends it.

use super::desk::Office;
use super::dnsmasq::{self, Config, GUARD, INSTALLED, Told};
use super::folder::{Folder, TFTP};
use super::guard::{self, Values};
use super::register::{Machine, Register};
use super::show::{Show, say};
use super::{http, menu, neighbours};
use crate::guard as medium;
use anyhow::{Context, Result};
use cias_firstboot::host::files;
use cias_firstboot::host::interrupt::Interrupt;
use cias_firstboot::host::outcome::Class;
use cias_firstboot::host::runner::Host;
use cias_firstboot::site::region;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

/// A loader: its file, where it lies, and the package of Debian that has it.
struct Loader(&'static str, &'static str, &'static str);

/// iPXE with drivers of its own. Through the firmware's driver, as pxelinux loads, an image may take an
/// hour.
const IPXE: Loader = Loader("ipxe.lkrn", "/usr/lib/ipxe", "ipxe");
/// pxelinux with HTTP.
const PXELINUX: Loader = Loader("lpxelinux.0", "/usr/lib/PXELINUX", "pxelinux");
/// The module that pxelinux needs.
pub const MODULE: &str = "ldlinux.c32";
const MODULES: Loader = Loader(MODULE, "/usr/lib/syslinux/modules/bios", "syslinux-common");
/// What the guard's iPXE runs first.
const SCRIPT: &str = "start.ipxe";

impl Loader {
    fn path(&self) -> PathBuf {
        Path::new(self.1).join(self.0)
    }
}

/// Where the module lies.
pub fn module() -> PathBuf {
    MODULES.path()
}

/// What to serve, and to whom.
pub struct Request<'a> {
    /// The folder that `pxe` made.
    pub folder: &'a Path,
    /// The interface to the servers.
    pub interface: &'a str,
    /// Port of the web server.
    pub port: u16,
    /// MAC addresses of servers that may install.
    pub allow: Vec<String>,
    /// Whether those may that the site file lists.
    pub allow_site: bool,
    /// So long may whoever comes.
    pub open: Option<Duration>,
    /// The addresses to give, on a network without a DHCP server.
    pub dhcp: Option<(Ipv4Addr, Ipv4Addr)>,
    /// Servers whose firmware has an iPXE that is not used.
    pub without_ipxe: Vec<String>,
    /// Servers that load with pxelinux.
    pub pxelinux: Vec<String>,
    /// The command that lets a server install, for messages.
    pub allow_command: String,
    /// Whether events are lines of JSON.
    pub json: bool,
}

/// What ends the wait.
enum News {
    Stop,
    Dnsmasq(Told),
}

/// Serves until Ctrl-C, which is the normal end.
pub fn serve(request: &Request, interrupt: &Interrupt) -> Result<()> {
    let folder = Folder::open(request.folder)?;
    let runner = Host::unchecked(|_| ());
    medium::version(&runner)?;
    for loader in [IPXE, PXELINUX, MODULES] {
        if !loader.path().exists() {
            let path = loader.path();
            let package = loader.2;
            return Err(Class::MissingTool.error(format!(
                "found no {}; install it with `apt-get install {package}`",
                path.display()
            )));
        }
    }
    if std::fs::metadata("/proc/self")
        .context("finding out who runs this")?
        .uid()
        != 0
    {
        return Err(Class::Failed
            .error("the ports of DHCP and TFTP are root's; run it with sudo or as root"));
    }
    // dnsmasq would not notice that another one answers already.
    let _alone = files::lock(&folder.private("serve.lock"), || {
        format!(
            "another `pxe serve` works with {}; end that one first",
            request.folder.display()
        )
    })?;
    let address = neighbours::address(&runner, request.interface)?;
    let server = if request.port == 80 {
        address.0.to_string()
    } else {
        format!("{}:{}", address.0, request.port)
    };
    let register = Register {
        path: folder.private("machines.json"),
    };
    let known = allow(&folder, &register, request)?;
    let files = prepare(
        &runner,
        &folder,
        &register,
        (address.0, &server),
        &request.pxelinux,
    )?;
    let listener = TcpListener::bind((address.0, request.port)).map_err(|error| {
        Class::Failed.error(format!(
            "the web server can't have port {} of {}: {error}; end what uses it, or choose another with --port",
            request.port, address.0
        ))
    })?;
    // Who loads with pxelinux has to come to the guard first, which starts it.
    let without_ipxe = [&request.without_ipxe[..], &request.pxelinux].concat();
    let (tell, news) = mpsc::channel();
    let config = Config {
        interface: request.interface,
        address,
        menu: format!("http://{server}/boot.ipxe"),
        without_ipxe: &without_ipxe,
        range: request.dhcp,
        files: &files,
        leases: &folder.private("leases"),
    };
    let told = tell.clone();
    // Nobody hears it after the end.
    let mut child = dnsmasq::start(&config, &folder.private("dnsmasq.conf"), move |what| {
        drop(told.send(News::Dnsmasq(what)));
    })?;
    interrupt
        .stop()
        .when_asked(move || drop(tell.send(News::Stop)));
    let window = request.open.map(|time| {
        format!(
            ", and for {} whoever comes",
            humantime::format_duration(time)
        )
    });
    say(&format!(
        "serving build {} at {server} on {}. Servers on the list: {known}{}, each needs {} MiB of memory. Ctrl-C ends it.",
        folder.build_id,
        request.interface,
        window.unwrap_or_default(),
        folder.memory_mib
    ))?;
    let office = Arc::new(Office {
        address: address.0,
        server,
        register,
        open_until: request.open.map(|time| Instant::now() + time),
        neighbours: neighbours::TABLE.into(),
        show: Show::new(request.json),
        allow: request.allow_command.clone(),
        folder,
    });
    let desk = Arc::clone(&office);
    thread::spawn(move || http::serve(&listener, &desk));
    let result = follow(&office, &news);
    // It may have ended by itself.
    let _ = child.kill();
    child.wait().context("waiting for the end of dnsmasq")?;
    result
}

/// Waits for the end, and hears meanwhile which servers start their installed system.
fn follow(office: &Office, news: &mpsc::Receiver<News>) -> Result<()> {
    loop {
        match news.recv().context("waiting for news")? {
            News::Stop => return Ok(()),
            News::Dnsmasq(Told::Ended(why)) => {
                return Err(Class::Failed.error(format!(
                    "dnsmasq ended: {}; if an address is in use, another DHCP or TFTP server runs on this machine: end it",
                    why.trim_start_matches("dnsmasq: ").trim()
                )));
            }
            News::Dnsmasq(Told::Sent { file, client }) => {
                if let (INSTALLED, Ok(client)) = (file.as_str(), client.parse()) {
                    office.installed(client)?;
                }
            }
        }
    }
}

/// Puts the servers onto the list that were named, unless they are there: starting the program again lets
/// nobody install again. Returns how many there are.
fn allow(folder: &Folder, register: &Register, request: &Request) -> Result<usize> {
    let mut macs = request.allow.clone();
    if request.allow_site {
        let region = std::fs::read(folder.private("site.bin")).context("reading the site")?;
        let listed = region::decode(&region)?.site()?.nodes.machine;
        let before = macs.len();
        macs.extend(listed.into_iter().filter_map(|machine| machine.mac));
        if macs.len() == before {
            return Err(Class::BadInput.error(
                "the site file has no MAC address in [[nodes.machine]], which --allow site wants; name the servers with --allow MAC",
            ));
        }
    }
    register.change(|machines| {
        for mac in macs {
            machines.entry(mac).or_insert_with(Machine::allowed);
        }
        machines.len()
    })
}

/// Fills the folder of the first loaders, which are made for this address.
fn prepare(
    runner: &Host,
    folder: &Folder,
    register: &Register,
    (address, server): (Ipv4Addr, &str),
    pxelinux: &[String],
) -> Result<PathBuf> {
    let files = folder.path.join(TFTP);
    files::make_folder(&files.join("pxelinux.cfg"), 0o755)?;
    let values = Values {
        serial: folder
            .serial
            .as_ref()
            .and_then(|value| medium::serial(&format!("serial {value}\n"))),
        server: address.to_string(),
        ipxe_file: IPXE.0,
        script: SCRIPT,
        pxelinux_file: PXELINUX.0,
        pxelinux,
        memory: folder.memory_mib,
    };
    guard::write(runner, &folder.build_id, &values, &files.join(GUARD))?;
    for loader in [IPXE, PXELINUX, MODULES] {
        let from = loader.path();
        let bytes = std::fs::read(&from).with_context(|| format!("reading {}", from.display()))?;
        files::write(&files.join(loader.0), bytes, 0o644)?;
    }
    guard::write_installed(folder, register)?;
    files::write(&files.join(SCRIPT), menu::first(server), 0o644)?;
    // pxelinux takes its menu from where it came from itself, and this one leads it to the web server.
    let lead =
        format!("default net\nprompt 0\nlabel net\nconfig http://{server}/pxelinux.cfg/default\n");
    files::write(&files.join("pxelinux.cfg/default"), lead, 0o644)?;
    Ok(files)
}

/// `cias-builder pxe allow`: lets servers install, also those that did before. With `reinstall` even a
/// finished installation is overwritten.
pub fn let_install(folder: &Path, macs: &[String], reinstall: bool, times: u8) -> Result<String> {
    let folder = Folder::open(folder)?;
    let register = Register {
        path: folder.private("machines.json"),
    };
    register.change(|machines| {
        for mac in macs {
            machines
                .entry(mac.clone())
                .or_default()
                .allow(reinstall, times);
        }
    })?;
    files::make_folder(&folder.path.join(TFTP), 0o755)?;
    guard::write_installed(&folder, &register)?;
    let lost = if reinstall {
        "; ALL DATA ON THEIR SYSTEM DISKS IS LOST"
    } else {
        ""
    };
    Ok(format!(
        "{} may install at the next boot from the network{lost}\n",
        macs.join(", ")
    ))
}
