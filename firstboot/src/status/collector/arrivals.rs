//! Receives the announcements of servers that are being installed or are joining.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cias_election::founder::MachineId;
use cias_host::system::Sysroot;
use cias_site::{MAX_NODES, STATUS_PAGE_PORT, Site};
use cias_status_page::readings::{
    ArrivalsReading, ClusterReading, LedgerNode, Reading, ServerProgress,
};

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

        let cluster = Reading::<ClusterReading>::read_last(root);
        let ledger = cluster.map(|it| it.value.nodes).unwrap_or_default();
        let mut servers = Vec::new();
        for (mac, (_, progress)) in &self.servers {
            let mut progress = progress.clone();
            if let Some(name) = offered_name(&ledger, mac) {
                name.clone_into(&mut progress.name);
            }
            servers.push(progress);
        }
        Reading::now(ArrivalsReading(servers)).publish(root)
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

/// The name that the Master has offered this server. The server goes by its MAC address until it
/// has taken that name, and would be listed under both.
fn offered_name<'l>(ledger: &'l [LedgerNode], lowest_mac: &str) -> Option<&'l str> {
    let machine_id = MachineId::from_macs(&[lowest_mac.to_owned()])?.to_string();
    let node = ledger
        .iter()
        .find(|node| node.machine_id == machine_id && !node.is_member)?;
    Some(&node.name)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_listed_under_the_name_that_it_was_offered() {
        let macs = ["52:54:00:00:00:02", "52:54:00:00:00:01"].map(str::to_owned);
        let mut ledger = [LedgerNode {
            name: "node-2".to_owned(),
            machine_id: MachineId::from_macs(&macs).unwrap().to_string(),
            address: Ipv4Addr::new(10, 254, 1, 2),
            is_member: false,
            is_online: false,
        }];

        assert_eq!(offered_name(&ledger, &macs[1]), Some("node-2"));
        assert_eq!(offered_name(&ledger, "52:54:00:00:00:09"), None);

        // The page ignores announcements under a member's name, which would hide a reinstallation.
        ledger[0].is_member = true;
        assert_eq!(offered_name(&ledger, &macs[1]), None);
    }
}
