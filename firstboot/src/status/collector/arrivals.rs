//! Receives the announcements of servers that are being installed or are joining.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cias_host::system::Sysroot;
use cias_site::{MAX_NODES, STATUS_PAGE_PORT, Site};
use cias_status_page::readings::{ArrivalsReading, Reading, ServerProgress};

use super::Source;
use crate::status::announcement::Announcement;
use crate::status::install_announcer::is_rebooting;

const ANNOUNCEMENT_LIFETIME: Duration = Duration::from_secs(15);

/// A server that has been installed says nothing while it reboots.
const REBOOT_ALLOWANCE: Duration = Duration::from_mins(10);

/// Limits the work that a flood of datagrams causes.
const MAX_DATAGRAMS_PER_READING: usize = 1024;

const MAX_LISTED_SERVERS: usize = 2 * MAX_NODES;

#[derive(Default)]
pub(super) struct ArrivalListener {
    socket: Option<UdpSocket>,
    /// By MAC address, with the time at which each is forgotten.
    servers: BTreeMap<String, (Instant, ServerProgress)>,
}

impl Source for ArrivalListener {
    const SUBJECT: &'static str = "arriving servers";
    const INTERVAL: Duration = Duration::from_secs(1);

    fn collect(&mut self, root: &Sysroot, site: &Site) -> Result<()> {
        let had_servers = !self.servers.is_empty();
        let now = Instant::now();
        self.servers.retain(|_, (expiry, _)| *expiry > now);

        for Announcement { mac, progress } in self.receive(site)? {
            if self.servers.len() < MAX_LISTED_SERVERS || self.servers.contains_key(&mac) {
                self.servers
                    .insert(mac, (now + lifetime(&progress), progress));
            }
        }

        if !had_servers && self.servers.is_empty() {
            return Ok(());
        }
        let servers = self.servers.values().map(|(_, progress)| progress.clone());
        Reading::now(ArrivalsReading(servers.collect())).publish(root)
    }
}

impl ArrivalListener {
    /// The announcements that have arrived since the last call.
    fn receive(&mut self, site: &Site) -> Result<Vec<Announcement>> {
        let socket = match &self.socket {
            Some(socket) => socket,
            None => self.socket.insert(listen()?),
        };

        let mut announcements = Vec::new();
        let mut buffer = [0; 4096];
        for _ in 0..MAX_DATAGRAMS_PER_READING {
            match socket.recv(&mut buffer) {
                Ok(length) => announcements.extend(Announcement::decode(&buffer[..length], site)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error).context("receiving announcements"),
            }
        }
        Ok(announcements)
    }
}

fn listen() -> Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, STATUS_PAGE_PORT))
        .with_context(|| format!("listening on UDP port {STATUS_PAGE_PORT}"))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn lifetime(progress: &ServerProgress) -> Duration {
    if progress.setup.as_ref().is_some_and(is_rebooting) {
        REBOOT_ALLOWANCE
    } else {
        ANNOUNCEMENT_LIFETIME
    }
}
