//! The guard's sockets: raw Ethernet to the other nodes, and UDP to the witness.

use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsFd;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::wire::{ETHERTYPE, WITNESS_PORT};
use crate::election::frame::MOST;
use crate::election::link::{Link, Received, Sent};
use crate::services::keepalived::BRIDGE;

/// Frames that are read from a socket before the time is looked at again, so that a flood ends no reign.
const AT_ONCE: usize = 256;

/// Both sockets.
pub struct Sockets {
    link: Option<Link>,
    witness: Option<(UdpSocket, Ipv4Addr)>,
}

impl Sockets {
    /// For a site with this witness.
    pub fn open(witness: Option<Ipv4Addr>) -> Result<Self> {
        let open = |address| {
            let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
            socket.set_nonblocking(true).map(|()| (socket, address))
        };
        Ok(Self {
            link: None,
            witness: witness
                .map(open)
                .transpose()
                .context("opening a socket for the witness")?,
        })
    }

    /// Sends a frame to all. It may be lost.
    pub fn send(&mut self, frame: &[u8]) -> Result<()> {
        if self.link.is_none() {
            self.link = Link::of_type(BRIDGE, ETHERTYPE)?;
        }
        if self
            .link
            .as_ref()
            .map(|link| link.send(frame))
            .transpose()?
            == Some(Sent::Lost)
        {
            self.link = None;
        }
        if let Some((socket, address)) = &self.witness {
            // Without a route the witness is silent, which `cias status` shows.
            let _ = socket.send_to(frame, (*address, WITNESS_PORT));
        }
        Ok(())
    }

    /// The frames that have come; it waits for the first one at most for `limit`.
    pub fn receive(&mut self, limit: Duration) -> Result<Vec<Vec<u8>>> {
        let all = self
            .link
            .iter()
            .map(AsFd::as_fd)
            .chain(self.witness.iter().map(|(socket, _)| socket.as_fd()));
        let mut polled: Vec<PollFd> = all
            .map(|socket| PollFd::new(socket, PollFlags::POLLIN))
            .collect();
        match poll(&mut polled, PollTimeout::try_from(limit.as_millis() + 1)?) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(error).context("waiting for frames"),
        }
        let mut frames = Vec::new();
        while let Some(link) = self.link.as_ref().filter(|_| frames.len() < AT_ONCE) {
            match link.receive()? {
                Received::Frame(frame) => frames.push(frame),
                Received::Nothing => break,
                Received::Lost => self.link = None,
            }
        }
        if let Some((socket, _)) = &self.witness {
            let mut buffer = [0; MOST];
            let next = || {
                socket
                    .recv(&mut buffer)
                    .ok()
                    .map(|length| buffer[..length].to_vec())
            };
            frames.extend(std::iter::from_fn(next).take(AT_ONCE));
        }
        Ok(frames)
    }
}
