//! The first `router.toml` of a site.

use std::net::Ipv4Addr;

use cias_host::render::render;
use cias_site::InterfaceAddress;
use serde::Serialize;

const TEMPLATE: &str = include_str!("../../../../overlay/templates/router.toml.j2");

/// What the site file says about the gateway.
#[derive(Clone, Debug, Serialize)]
pub struct InitialConfig {
    /// The site's domain.
    pub domain: String,
    /// The gateway's address in the LAN.
    pub lan: InterfaceAddress,
    /// The Master's VIP.
    pub master: Ipv4Addr,
    /// Whether only trusted hosts are connected to the LAN.
    pub isolated: bool,
    /// The WAN's netmask.
    pub netmask: Ipv4Addr,
    /// The upstream router.
    pub gateway: Ipv4Addr,
    /// The resolvers for other names; if empty, the upstream router.
    pub forwarders: Vec<Ipv4Addr>,
    /// The WAN address for the nodes.
    pub pve: Ipv4Addr,
    /// The WAN address for the NAS.
    pub nas: Option<Ipv4Addr>,
    /// The WAN addresses for the guests, each with its index.
    pub vm: Vec<(u8, Ipv4Addr)>,
}

impl InitialConfig {
    /// Renders the file, with comments.
    ///
    /// # Panics
    /// Only if the template names a field that this type lacks, which any test would show.
    pub fn render(&self) -> String {
        render("router.toml", TEMPLATE, self).expect("the template names only fields that exist")
    }
}
