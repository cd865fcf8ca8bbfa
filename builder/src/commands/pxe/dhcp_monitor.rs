//! Reports the DHCP requests on the interface, and why one leads to no boot. dnsmasq answers them,
//! but its log leaves out those that it ignores, and does not say which firmware has sent them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsRawFd;

use anyhow::{Context, Result};
use cias_host::mac::Mac;
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrIn, sockopt};

use super::dhcp_request::{DhcpMessageType, DhcpRequest, DhcpSender};
use super::events::{BootEvent, EventReporter, UNKNOWN};

const DHCP_SERVER_PORT: u16 = 67;
const MAX_PACKET_BYTES: usize = 1500;
/// A client may send three discovers while a DHCP server checks that an address is free.
const SUSPICIOUS_DISCOVER_COUNT: u8 = 4;
/// The counts are forgotten when this many clients have one.
const MAX_TRACKED_CLIENTS: usize = 4096;

/// Starts a thread that reports requests until the program ends. `leases_addresses` says whether
/// dnsmasq is the network's DHCP server, or only a proxy, and `answers_uefi` whether it answers UEFI
/// firmware.
pub(crate) fn start(
    interface: &str,
    leases_addresses: bool,
    answers_uefi: bool,
    events: EventReporter,
) -> Result<()> {
    let socket = open_socket(interface)
        .with_context(|| format!("listening for DHCP requests on {interface}"))?;
    let mut log = RequestLog {
        leases_addresses,
        answers_uefi,
        unanswered_discovers: BTreeMap::new(),
    };

    std::thread::spawn(move || {
        let mut packet = [0; MAX_PACKET_BYTES];
        loop {
            let length = match socket.recv(&mut packet) {
                Ok(length) => length,
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                Err(error) => return log::warn!("DHCP requests are no longer logged: {error}"),
            };
            if let Some(request) = DhcpRequest::parse(&packet[..length]) {
                let (event, detail) = log.describe(&request);
                events.report(&request.mac.to_string(), UNKNOWN, event, &detail);
            } else {
                let detail = "DHCP: not answered, because the packet is not a valid request";
                events.report(UNKNOWN, UNKNOWN, BootEvent::Dhcp, detail);
            }
        }
    });
    Ok(())
}

/// A socket on the broadcast address gets a copy of each broadcast, and takes nothing from dnsmasq.
fn open_socket(interface: &str) -> nix::Result<UdpSocket> {
    let flags = SockFlag::SOCK_CLOEXEC;
    let socket = socket::socket(AddressFamily::Inet, SockType::Datagram, flags, None)?;
    socket::setsockopt(&socket, sockopt::ReuseAddr, &true)?;
    socket::setsockopt(&socket, sockopt::BindToDevice, &OsString::from(interface))?;

    let address = std::net::SocketAddrV4::new(Ipv4Addr::BROADCAST, DHCP_SERVER_PORT);
    socket::bind(socket.as_raw_fd(), &SockaddrIn::from(address))?;
    Ok(socket.into())
}

struct RequestLog {
    leases_addresses: bool,
    answers_uefi: bool,
    /// How many discovers each client has sent since it last accepted an offer.
    unanswered_discovers: BTreeMap<Mac, u8>,
}

impl RequestLog {
    fn describe(&mut self, request: &DhcpRequest) -> (BootEvent, String) {
        let sender = match request.sender {
            DhcpSender::UefiFirmware if self.answers_uefi => "its UEFI firmware",
            DhcpSender::UefiIpxe if self.answers_uefi => "iPXE",
            DhcpSender::OtherUefiFirmware if self.answers_uefi => {
                let detail = "is refused: it boots by HTTP or with a 32-bit UEFI; choose PXE over \
                              IPv4 in its firmware";
                return (BootEvent::Refused, detail.to_owned());
            }
            DhcpSender::UefiFirmware | DhcpSender::UefiIpxe | DhcpSender::OtherUefiFirmware => {
                let detail = "is refused: it boots in UEFI mode, which Proxmox VE 3.2 does not \
                              support; set its firmware to BIOS mode, also called legacy or CSM";
                return (BootEvent::Refused, detail.to_owned());
            }
            DhcpSender::OtherFirmware(architecture) => {
                let detail = format!(
                    "is refused: it is not a PC with a BIOS (PXE architecture {architecture})"
                );
                return (BootEvent::Refused, detail);
            }
            DhcpSender::OperatingSystem if !self.leases_addresses => {
                let detail = "DHCP: not answered, because this is not a network boot";
                return (BootEvent::Dhcp, detail.to_owned());
            }
            DhcpSender::OperatingSystem => "its operating system",
            DhcpSender::BiosFirmware => "its firmware",
            DhcpSender::Ipxe => "iPXE",
        };

        let action = match (request.message_type, request.chosen_server) {
            (DhcpMessageType::Discover, _) => self.describe_discover(request.mac).to_owned(),
            (DhcpMessageType::Request, Some(server)) => {
                self.unanswered_discovers.remove(&request.mac);
                format!("accepts the offer of {server}")
            }
            (DhcpMessageType::Request, None) => "asks to keep its address".to_owned(),
            (DhcpMessageType::Other, _) => "sends a message that asks for no address".to_owned(),
        };
        (BootEvent::Dhcp, format!("DHCP: {sender} {action}"))
    }

    fn describe_discover(&mut self, mac: Mac) -> &'static str {
        if self.unanswered_discovers.len() >= MAX_TRACKED_CLIENTS {
            self.unanswered_discovers.clear();
        }
        let count = self.unanswered_discovers.entry(mac).or_default();
        *count = count.saturating_add(1);

        if *count < SUSPICIOUS_DISCOVER_COUNT || self.leases_addresses {
            "asks for an address"
        } else {
            "still asks for an address, and no DHCP server has given it one; if this network has \
             none, start `pxe serve` with --dhcp FIRST-LAST"
        }
    }
}
