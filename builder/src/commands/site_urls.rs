//! The addresses that an administrator opens once the servers of a site are up.

use std::io::IsTerminal;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;

use cias_gateway::numbers::MASTER_PORT_BLOCK;
use cias_site::gateway::GatewayKind;
use cias_site::{STATUS_PAGE_PORT, Site, web_console_url};
use cias_status_page::token::PageToken;
use serde::Serialize;

use crate::io::quote;

/// The gateway appliance forwards this port of its WAN address to the status page.
const FORWARDED_STATUS_PAGE_PORT: u16 = MASTER_PORT_BLOCK + 7;

#[derive(Debug, Serialize)]
pub(crate) struct SiteUrls {
    proxmox: String,
    /// In the LAN, and then through the gateway VM. Empty if the site has no page.
    status_page: Vec<String>,
}

impl SiteUrls {
    pub(crate) fn new(site: &Site, master: Ipv4Addr) -> Self {
        let pages = status_page_addresses(site, master);
        Self {
            proxmox: web_console_url(master),
            status_page: pages.iter().map(|page| format!("http://{page}/")).collect(),
        }
    }

    pub(crate) fn status_page_text(&self) -> String {
        self.status_page.join(" and ")
    }

    /// The last lines of `check` and `build`.
    pub(crate) fn to_text(&self, site_file: &Path) -> String {
        let proxmox = format!("open      {} for Proxmox VE, as root\n", self.proxmox);
        if self.status_page.is_empty() {
            return proxmox;
        }
        format!(
            "watch     `{} watch {}` shows the servers as they arrive\n\
             open      {} for the status page\n{proxmox}",
            quote::own_command(),
            quote::path(site_file),
            self.status_page_text()
        )
    }
}

/// Where the status page of the Master at `master` can be reached.
pub(crate) fn status_page_addresses(site: &Site, master: Ipv4Addr) -> Vec<SocketAddrV4> {
    if !site.status_page.enable {
        return Vec::new();
    }

    let mut addresses = vec![SocketAddrV4::new(master, STATUS_PAGE_PORT)];
    if let Some(gateway) = &site.gateway
        && gateway.kind == GatewayKind::Appliance
    {
        addresses.push(SocketAddrV4::new(
            gateway.proxmox_address,
            FORWARDED_STATUS_PAGE_PORT,
        ));
    }
    addresses
}

/// Prints the link that opens all of the status page at `page`, but only on a terminal: anything else
/// may be the log of a pipeline.
pub(crate) fn show_page_link(page: SocketAddrV4, token: &PageToken) {
    if std::io::stderr().is_terminal() {
        let link = token.link(&format!("http://{page}/"));
        log::info!("the status page, with its token: {link}");
    }
}
