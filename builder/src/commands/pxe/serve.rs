//! `cias-builder pxe serve`: answers servers that boot from the network, until Ctrl-C.

use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use cias_site::region;
use cias_web::{Limits, RunningServer, Server};
use ipnet::Ipv4Net;

use super::args::{AllowedServers, ServeArgs};
use super::directory::{self, NetbootDir};
use super::dnsmasq::{Dnsmasq, DnsmasqConfig, DnsmasqEvent};
use super::dnsmasq_log::ClientLine;
use super::events::{BootEvent, EventReporter, UNKNOWN};
use super::handler::BootHandler;
use super::interface::Interface;
use super::neighbours::Neighbours;
use super::tftp_root::{self, INSTALLED_SIGNAL_FILE};
use super::{dhcp_monitor, menu, server_list};
use crate::io::host_tools::{self, Grub};
use crate::io::{quote, runner};

const DEFAULT_HTTP_PORT: u16 = 80;
/// How often the interface is checked for its link and its address.
const INTERFACE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What the main thread waits for.
enum ServeEvent {
    Interrupted,
    Dnsmasq(DnsmasqEvent),
}

/// Serves until Ctrl-C, which is the normal end.
pub(crate) fn serve(args: &ServeArgs, interrupt: &Interrupt) -> Result<()> {
    let directory = NetbootDir::open(&args.directory)?;
    let addresses = Interface::read(&args.interface)?.plan_addresses(args.address, args.dhcp)?;
    require_tools_and_root(args, &directory)?;
    directory.require_complete()?;
    // dnsmasq would not notice that another one answers already.
    let _serve_lock = directory::take_serve_lock(&directory.path, || {
        let shown = args.directory.display();
        format!("another `pxe serve` works with {shown}; end that one first")
    })?;

    let handler = Arc::new(new_handler(args, directory, addresses.own.addr()));
    let directory = &handler.directory;
    let listed_count = add_allowed_servers(directory, &args.allow)?;
    tftp_root::fill(&runner::uninterruptible(), &handler, &args.pxelinux)?;
    let _web_server = start_web_server(&handler, args.port)?;

    // Sending fails only after the end, when nobody waits for events any more.
    let (event_sender, events) = mpsc::channel();
    let dnsmasq_sender = event_sender.clone();
    let has_uefi = directory.firmwares.has_uefi();
    let uefi_script_url = format!("http://{}/{}", handler.server, menu::UEFI_START_SCRIPT);
    let config = DnsmasqConfig {
        interface: &args.interface,
        addresses,
        menu_url: &format!("http://{}/boot.ipxe", handler.server),
        uefi_script_url: has_uefi.then_some(&uefi_script_url),
        // A server that is to use pxelinux has to get the boot check first, which starts pxelinux.
        without_ipxe: &[&args.without_ipxe[..], &args.pxelinux].concat(),
        tftp_root: &directory.tftp_root(),
        leases: &directory.private_path("leases"),
    };
    let _dnsmasq = Dnsmasq::start(
        &config,
        &directory.private_path("dnsmasq.conf"),
        move |event| {
            let _ = dnsmasq_sender.send(ServeEvent::Dnsmasq(event));
        },
    )?;
    dhcp_monitor::start(
        &args.interface,
        args.dhcp.is_some(),
        has_uefi,
        handler.events.clone(),
    )?;
    interrupt.cancel_token().on_cancel(move || {
        let _ = event_sender.send(ServeEvent::Interrupted);
    });

    let watch = InterfaceWatch {
        name: &args.interface,
        own: addresses.own,
        serving_message: serving_message(args, &handler, listed_count),
        last_message: String::new(),
    };
    handle_events(&handler, &events, watch)
}

fn require_tools_and_root(args: &ServeArgs, directory: &NetbootDir) -> Result<()> {
    let mut tools = vec![host_tools::DNSMASQ, host_tools::SETPRIV, host_tools::IPXE];
    tools.extend(Grub::TOOLS);
    if directory.firmwares.has_uefi() {
        tools.extend([host_tools::UEFI_IPXE, host_tools::GRUB_UEFI_FILES]);
    }
    if !args.pxelinux.is_empty() {
        tools.extend([host_tools::PXELINUX, host_tools::PXELINUX_MODULE]);
    }
    host_tools::require(&tools)?;

    if !rustix::process::geteuid().is_root() {
        return Err(ErrorClass::Failed
            .error("the ports of DHCP and TFTP are root's; run it with sudo or as root"));
    }
    Ok(())
}

fn new_handler(args: &ServeArgs, directory: NetbootDir, address: Ipv4Addr) -> BootHandler {
    let server = if args.port == DEFAULT_HTTP_PORT {
        address.to_string()
    } else {
        format!("{address}:{}", args.port)
    };
    BootHandler {
        directory,
        address,
        server,
        open_until: args.open.map(|time| Instant::now() + time),
        neighbours: Neighbours::of_interface(&args.interface),
        events: EventReporter::new(args.json),
        allow_command: format!(
            "{} pxe allow {}",
            quote::own_command(),
            quote::path(&args.directory)
        ),
    }
}

/// Adds the servers of `--allow` to the list, and returns its length.
fn add_allowed_servers(directory: &NetbootDir, allowed: &[AllowedServers]) -> Result<usize> {
    let mut macs = Vec::new();
    for servers in allowed {
        match servers {
            AllowedServers::One(mac) => macs.push(mac.to_string()),
            AllowedServers::OfSite => macs.extend(macs_in_site(directory)?),
        }
    }

    directory.server_list().update(|servers| {
        for mac in &macs {
            server_list::admit(servers, mac);
        }
        servers.len()
    })
}

fn macs_in_site(directory: &NetbootDir) -> Result<Vec<String>> {
    let listed = region::decode(&directory.read_site_region()?)?
        .site()?
        .nodes
        .machine;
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

fn start_web_server(handler: &Arc<BootHandler>, port: u16) -> Result<RunningServer> {
    let address = handler.address;
    let listener = TcpListener::bind((address, port)).map_err(|error| {
        ErrorClass::Failed.error(format!(
            "the web server can't have port {port} of {address}: {error}; end what uses it, or \
             choose another with --port"
        ))
    })?;

    let limits = Limits {
        max_body_bytes: 0,
        // Firmware can be slow.
        request_timeout: Duration::from_secs(30),
        stall_timeout: Duration::from_mins(10),
        // Each download has a socket and a file, and a process usually may have 1024 of them.
        max_connections: 384,
        // Some boot loaders read until the connection is closed.
        keep_alive: false,
        ..Limits::default()
    };
    let reporter = Arc::clone(handler);
    let handler = Arc::clone(handler);
    Server::new(listener)
        .limits(limits)
        .on_rejection(move |peer, rejection| {
            let detail = format!("HTTP: cut off, because {rejection}");
            report(&reporter, None, Some(peer.ip()), BootEvent::Http, &detail);
        })
        .start(move |request| handler.answer(request))
}

fn serving_message(args: &ServeArgs, handler: &BootHandler, listed_count: usize) -> String {
    let window = match args.open {
        Some(time) => format!(
            ", and for {} whoever comes",
            humantime::format_duration(time)
        ),
        None => String::new(),
    };
    format!(
        "serving build {} at {} on {}. Servers on the list: {listed_count}{window}, each needs {} \
         MiB of memory. Ctrl-C ends it.",
        handler.directory.build_id, handler.server, args.interface, handler.directory.memory_mib
    )
}

/// Tells the user whenever the servers become unable or able to reach this host.
struct InterfaceWatch<'a> {
    name: &'a str,
    own: Ipv4Net,
    serving_message: String,
    last_message: String,
}

impl InterfaceWatch<'_> {
    /// Fails if the interface is gone, because dnsmasq would not find a new one of the same name.
    fn check(&mut self) -> Result<()> {
        let (level, message) = match Interface::read(self.name)?.obstacle(self.own) {
            Some(obstacle) => (log::Level::Warn, format!("waiting, because {obstacle}")),
            None => (log::Level::Info, self.serving_message.clone()),
        };
        if message != self.last_message {
            log::log!(level, "{message}");
            self.last_message = message;
        }
        Ok(())
    }
}

/// Reports what dnsmasq does, until Ctrl-C or the end of dnsmasq.
fn handle_events(
    handler: &BootHandler,
    events: &Receiver<ServeEvent>,
    mut watch: InterfaceWatch,
) -> Result<()> {
    let mut next_check = Instant::now();
    loop {
        if Instant::now() >= next_check {
            watch.check()?;
            next_check = Instant::now() + INTERFACE_POLL_INTERVAL;
        }

        match events.recv_timeout(INTERFACE_POLL_INTERVAL) {
            Ok(ServeEvent::Interrupted) => return Ok(()),
            Ok(ServeEvent::Dnsmasq(DnsmasqEvent::Ended(error))) => return Err(error),
            Ok(ServeEvent::Dnsmasq(DnsmasqEvent::Client(line))) => handle_log_line(handler, &line),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => bail!("dnsmasq's log has ended"),
        }
    }
}

fn handle_log_line(handler: &BootHandler, line: &ClientLine) {
    let mac = line.mac.map(|mac| mac.to_string());
    report(handler, mac, line.address, line.event, &line.detail);

    if line.sent_file.as_deref() == Some(INSTALLED_SIGNAL_FILE)
        && let Some(address) = line.address
        && let Err(error) = handler.record_installed(address)
    {
        log::warn!("can't record that {address} is installed: {error:#}");
    }
}

/// Reports an event of a client. Without `mac`, its MAC address is looked up.
fn report(
    handler: &BootHandler,
    mac: Option<String>,
    address: Option<IpAddr>,
    event: BootEvent,
    detail: &str,
) {
    let mac = mac.or_else(|| handler.neighbours.mac_of(address?));
    let mac = mac.as_deref().unwrap_or(UNKNOWN);
    let address = address.map_or(UNKNOWN.to_owned(), |address| address.to_string());
    handler.events.report(mac, &address, event, detail);
}
