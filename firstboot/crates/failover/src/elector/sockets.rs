//! The election daemon's sockets: raw Ethernet to the other nodes, and UDP to the witness.

use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsFd;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_election::founder::frame::MAX_FRAME_SIZE;
use cias_election::founder::link::{EthernetLink, ReceiveOutcome, SendOutcome};
use cias_election::master::wire::{ELECTOR_ETHERTYPE, WITNESS_PORT};
use cias_master::keepalived::BRIDGE;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// The most frames read from one socket before the daemon checks the time again. A flood must not
/// cost the Master its lease.
const MAX_FRAMES_PER_READ: usize = 256;

pub(crate) struct ElectorSockets {
    /// Opened on demand, because the bridge may disappear and come back.
    link: Option<EthernetLink>,
    witness: Option<(UdpSocket, Ipv4Addr)>,
}

impl ElectorSockets {
    /// `witness` is the address of the site's witness, if it has one.
    pub(crate) fn open(witness: Option<Ipv4Addr>) -> Result<Self> {
        let mut sockets = Self {
            link: None,
            witness: None,
        };
        if let Some(address) = witness {
            let socket = open_udp_socket().context("opening a socket for the witness")?;
            sockets.witness = Some((socket, address));
        }
        Ok(sockets)
    }

    /// Sends a frame to all nodes and the witness. Delivery is not guaranteed.
    pub(crate) fn send(&mut self, frame: &[u8]) -> Result<()> {
        if self.link.is_none() {
            self.link = EthernetLink::open_with_ethertype(BRIDGE, ELECTOR_ETHERTYPE)?;
        }
        if let Some(link) = &self.link {
            let outcome = link.send(frame)?;
            if outcome == SendOutcome::LinkLost {
                self.link = None;
            }
        }

        if let Some((socket, address)) = &self.witness {
            // This fails if there is no route. `cias status` then shows the witness as unreachable.
            let _ = socket.send_to(frame, (*address, WITNESS_PORT));
        }
        Ok(())
    }

    /// Returns the frames that have arrived, after waiting at most `timeout` for the first one.
    pub(crate) fn receive(&mut self, timeout: Duration) -> Result<Vec<Vec<u8>>> {
        self.wait_until_readable(timeout)?;

        let mut frames = Vec::new();
        while let Some(link) = &self.link
            && frames.len() < MAX_FRAMES_PER_READ
        {
            match link.receive()? {
                ReceiveOutcome::Frame(frame) => frames.push(frame),
                ReceiveOutcome::Nothing => break,
                ReceiveOutcome::LinkLost => self.link = None,
            }
        }

        if let Some((socket, _)) = &self.witness {
            let mut buffer = [0; MAX_FRAME_SIZE];
            for _ in 0..MAX_FRAMES_PER_READ {
                // The socket does not block, so an error normally means that nothing is left.
                let Ok(length) = socket.recv(&mut buffer) else {
                    break;
                };
                frames.push(buffer[..length].to_vec());
            }
        }
        Ok(frames)
    }

    fn wait_until_readable(&self, timeout: Duration) -> Result<()> {
        let link = self.link.iter().map(AsFd::as_fd);
        let witness = self.witness.iter().map(|(socket, _)| socket.as_fd());
        let mut polled: Vec<PollFd> = link
            .chain(witness)
            .map(|socket| PollFd::new(socket, PollFlags::POLLIN))
            .collect();

        match poll(&mut polled, PollTimeout::try_from(timeout.as_millis() + 1)?) {
            Ok(_) | Err(Errno::EINTR) => Ok(()),
            Err(error) => Err(error).context("waiting for frames"),
        }
    }
}

fn open_udp_socket() -> std::io::Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}
