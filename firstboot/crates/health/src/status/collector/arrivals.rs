//! Receives the announcements of servers that are being installed or are joining.

use anyhow::Result;
use cias_election::founder::MachineId;
use cias_host::system::Sysroot;
use cias_site::{STATUS_PAGE_PORT, Site};
use cias_status_page::announcement::AnnouncementListener;
use cias_status_page::readings::{ArrivalsReading, ClusterReading, LedgerNode, Published, Reading};

#[derive(Default)]
pub(super) struct ArrivalListener {
    listener: Option<AnnouncementListener>,
}

impl ArrivalListener {
    pub(super) fn collect(&mut self, root: &Sysroot, site: &Site) -> Result<()> {
        let listener = match &mut self.listener {
            Some(listener) => listener,
            None => self
                .listener
                .insert(AnnouncementListener::bind(STATUS_PAGE_PORT)?),
        };

        let had_servers = listener.servers().next().is_some();
        listener.receive(&site.secrets.key)?;
        if !had_servers && listener.servers().next().is_none() {
            return Ok(());
        }

        let ledger = ClusterReading::last(root).unwrap_or_default().nodes;
        let mut servers = Vec::new();
        for (mac, progress) in listener.servers() {
            let mut progress = progress.clone();
            if let Some(name) = offered_name(&ledger, mac) {
                name.clone_into(&mut progress.name);
            }
            servers.push(progress);
        }
        Reading::now(ArrivalsReading(servers)).publish(root)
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

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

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
