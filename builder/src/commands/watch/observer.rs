//! Listens to the servers' announcements, and finds a status page that answers.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};

use anyhow::{Result, ensure};
use cias_host::parallel::parallel_map;
use cias_site::{STATUS_PAGE_PORT, Site};
use cias_status_page::announcement::AnnouncementListener;
use cias_status_page::client;
use cias_status_page::snapshot::{Node, Snapshot};
use cias_status_page::token::PageToken;

use super::MAX_SNAPSHOT_BYTES;
use super::view::{SiteView, count_ready_nodes};
use crate::commands::check::SitePlan;
use crate::commands::site_urls::status_page_addresses;

/// Each node whose page is watched polls all others, so only a few are asked.
const MAX_ASKED_NODES: usize = 8;

pub(super) struct SiteObserver<'s> {
    site: &'s Site,
    listener: Option<AnnouncementListener>,
    pub(super) token: Option<PageToken>,
    founder: Ipv4Addr,
    /// The addresses that the site fixes, and those at which a server was seen.
    servers: BTreeSet<Ipv4Addr>,
}

impl<'s> SiteObserver<'s> {
    pub(super) fn new(site: &'s Site) -> Self {
        let plan = SitePlan::new(site);
        let listed = plan.machines.iter().filter_map(|it| it.identity.as_ref());
        Self {
            site,
            listener: None,
            token: None,
            founder: plan.founder.identity.address,
            servers: listed.map(|identity| identity.address).collect(),
        }
    }

    /// Starts to listen to announcements. Another `watch` may have the port, which is no error.
    pub(super) fn listen(&mut self) {
        match AnnouncementListener::bind(STATUS_PAGE_PORT) {
            Ok(listener) => self.listener = Some(listener),
            Err(error) => log::warn!("{error:#}; showing only what the status page knows"),
        }
    }

    pub(super) fn observe(&mut self) -> Result<SiteView> {
        let page = self.fetch_any_page();

        let mut announced = Vec::new();
        if let Some(listener) = &mut self.listener {
            listener.receive(&self.site.secrets.key)?;
            announced.extend(listener.servers().map(|(_, it)| Node::announced(it)));
        }

        // The page is not signed, and must not send us to a host outside the LAN.
        let view = SiteView::new(page, announced);
        let lan = self.site.network.lan;
        let seen = view.servers.iter().filter_map(|server| server.address);
        self.servers
            .extend(seen.filter(|address| lan.has_host_address(*address)));
        Ok(view)
    }

    /// The Master's page, or else that of the node which knows most. The error is a sentence.
    fn fetch_any_page(&self) -> Result<Snapshot, String> {
        let vip = self.site.network.vip;
        let others = self.servers.iter().filter(|it| **it != self.founder);
        let nodes = std::iter::once(&self.founder)
            .chain(others)
            .take(MAX_ASKED_NODES)
            .map(|address| SocketAddrV4::new(*address, STATUS_PAGE_PORT));

        let mut refusal = None;
        for pages in [status_page_addresses(self.site, vip), nodes.collect()] {
            let mut snapshots = Vec::new();
            for result in parallel_map(&pages, pages.len(), |page| self.fetch(*page)) {
                match result {
                    Ok(snapshot) => snapshots.push(snapshot),
                    Err(error) if error.is::<std::io::Error>() => log::debug!("{error:#}"),
                    Err(error) => refusal = refusal.or(Some(error)),
                }
            }

            let best = snapshots
                .into_iter()
                .min_by_key(|it| Reverse((count_ready_nodes(it), it.election.has_quorum)));
            if let Some(snapshot) = best {
                return Ok(snapshot);
            }
        }

        Err(match refusal {
            Some(error) => format!("{error:#}"),
            None => {
                format!("no status page answers at http://{vip}:{STATUS_PAGE_PORT}/ or on a node")
            }
        })
    }

    fn fetch(&self, page: SocketAddrV4) -> Result<Snapshot> {
        let token = self.token.as_ref();
        let snapshot: Snapshot = client::get_json(page, "/status.json", token, MAX_SNAPSHOT_BYTES)?;
        let wanted = &self.site.site.cluster_name;
        ensure!(
            snapshot.cluster == *wanted,
            "http://{page}/: found the cluster {:?}, wanted {wanted:?}: give each site its own addresses",
            snapshot.cluster
        );
        Ok(snapshot)
    }
}
