//! Raw Ethernet frames of one type on one interface.
//!
//! Frames are broadcast, because every switch forwards broadcasts, even one that filters multicast
//! groups. The Ethernet header is written here. The raw socket then needs no destination address,
//! and the kernel's list of interfaces supplies the one to bind to, so the safe calls of `nix` are
//! enough.

use std::num::NonZeroU32;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use nix::errno::Errno;
use nix::sys::socket::bind;
use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType};

use crate::founder::DISCOVERY_ETHERTYPE;
use crate::founder::frame::MAX_FRAME_SIZE;

/// Two MAC addresses and the type.
const ETHERNET_HEADER_SIZE: usize = 14;

/// In bytes. In a flood, frames beyond this are lost.
const RECEIVE_BUFFER_SIZE: usize = 256 << 10;

/// A raw socket on one interface.
#[derive(Debug)]
pub struct EthernetLink {
    name: String,
    socket: OwnedFd,
    header: [u8; ETHERNET_HEADER_SIZE],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendOutcome {
    /// The interface has the frame, or has dropped it as any frame may be dropped.
    Done,
    /// The interface is gone or down. Open a new link.
    LinkLost,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReceiveOutcome {
    /// A frame, without its Ethernet header.
    Frame(Vec<u8>),
    /// No frame is waiting.
    Nothing,
    /// The interface is gone or down. Open a new link.
    LinkLost,
}

impl EthernetLink {
    /// Opens the interface `name` for the founder's election; `None` if there is no such interface
    /// (any more).
    pub fn open(name: &str) -> Result<Option<Self>> {
        Self::open_with_ethertype(name, DISCOVERY_ETHERTYPE)
    }

    /// Like [`EthernetLink::open`], for frames of another Ethernet type.
    pub fn open_with_ethertype(name: &str, ethertype: u16) -> Result<Option<Self>> {
        let context = || format!("opening a raw socket on {name}");
        let interfaces = nix::ifaddrs::getifaddrs().context("listing the network interfaces")?;
        let found = interfaces
            .filter(|interface| interface.interface_name == name)
            .find_map(|interface| {
                interface
                    .address
                    .as_ref()
                    .and_then(|address| address.as_link_addr().copied())
            });
        let Some(address) = found else {
            return Ok(None);
        };
        let mac = address.addr().with_context(context)?;

        let protocol = NonZeroU32::new(u32::from(ethertype.to_be())).map(Protocol::from_raw);
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let socket =
            rustix::net::socket_with(AddressFamily::PACKET, SocketType::RAW, flags, protocol);
        let socket = match socket {
            Err(rustix::io::Errno::PERM) => {
                return Err(ErrorClass::Failed.error(format!(
                    "a raw socket on {name} was refused, and only root may open one: use su or sudo"
                )));
            }
            socket => socket.with_context(context)?,
        };
        rustix::net::sockopt::set_socket_recv_buffer_size(&socket, RECEIVE_BUFFER_SIZE)
            .with_context(context)?;

        // This address names no protocol, so the kernel keeps the one that the socket was opened
        // with.
        match bind(socket.as_raw_fd(), &address) {
            Err(Errno::ENODEV | Errno::ENXIO) => return Ok(None),
            bound => bound.with_context(context)?,
        }

        let mut header = [0xff; ETHERNET_HEADER_SIZE];
        header[6..12].copy_from_slice(&mac);
        header[12..].copy_from_slice(&ethertype.to_be_bytes());
        let link = Self {
            name: name.to_owned(),
            socket,
            header,
        };
        link.discard_queued_frames();
        Ok(Some(link))
    }

    /// Drops the frames of other interfaces, which the socket received before it was bound.
    fn discard_queued_frames(&self) {
        let mut buffer = [0; 1];
        for _ in 0..4096 {
            if rustix::net::recv(&self.socket, &mut buffer, RecvFlags::empty()).is_err() {
                break;
            }
        }
    }

    pub fn mac_address(&self) -> [u8; 6] {
        let mut address = [0; 6];
        address.copy_from_slice(&self.header[6..12]);
        address
    }

    /// The name of the interface.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Broadcasts a frame.
    pub fn send(&self, bytes: &[u8]) -> Result<SendOutcome> {
        let frame = [&self.header, bytes].concat();
        match rustix::net::send(&self.socket, &frame, SendFlags::empty()).map_err(to_nix_errno) {
            Ok(_)
            | Err(
                Errno::EAGAIN | Errno::EINTR | Errno::ENOBUFS | Errno::ENOMEM | Errno::EMSGSIZE,
            ) => Ok(SendOutcome::Done),
            Err(Errno::ENXIO | Errno::ENODEV | Errno::ENETDOWN) => Ok(SendOutcome::LinkLost),
            Err(error) => Err(error).with_context(|| format!("sending on {}", self.name)),
        }
    }

    /// Returns the next frame without waiting.
    pub fn receive(&self) -> Result<ReceiveOutcome> {
        // One byte more than the longest valid frame, so that a longer one is not cut to a valid
        // length.
        let mut buffer = [0; ETHERNET_HEADER_SIZE + MAX_FRAME_SIZE + 1];
        match rustix::net::recv(&self.socket, &mut buffer, RecvFlags::empty()).map_err(to_nix_errno)
        {
            Ok((count, _)) => Ok(ReceiveOutcome::Frame(
                buffer[ETHERNET_HEADER_SIZE.min(count)..count].to_vec(),
            )),
            Err(Errno::EAGAIN | Errno::EINTR | Errno::ENOBUFS | Errno::ENOMEM) => {
                Ok(ReceiveOutcome::Nothing)
            }
            Err(Errno::ENXIO | Errno::ENODEV | Errno::ENETDOWN) => Ok(ReceiveOutcome::LinkLost),
            Err(error) => Err(error).with_context(|| format!("receiving on {}", self.name)),
        }
    }
}

fn to_nix_errno(error: rustix::io::Errno) -> Errno {
    Errno::from_raw(error.raw_os_error())
}

impl AsFd for EthernetLink {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
