//! The first `router.toml` of a site.

use std::net::Ipv4Addr;

use serde::Serialize;

use cias_host::render::render;
use cias_site::Interface;

const TEMPLATE: &str = include_str!("../../../../overlay/templates/router.toml.j2");

/// What the site file says about the gateway.
#[derive(Clone, Debug, Serialize)]
pub struct First {
    /// The site's domain.
    pub domain: String,
    /// The gateway's address in the LAN.
    pub lan: Interface,
    /// The Master's role address.
    pub master: Ipv4Addr,
    /// No stranger is on the LAN's wire.
    pub isolated: bool,
    /// The mask of the network outside.
    pub netmask: Ipv4Addr,
    /// The upstream router.
    pub gateway: Ipv4Addr,
    /// The outside address of the nodes.
    pub pve: Ipv4Addr,
    /// That of the NAS.
    pub nas: Option<Ipv4Addr>,
    /// Those of the guests, each behind its index.
    pub vm: Vec<(u8, Ipv4Addr)>,
}

impl First {
    /// The file, with comments.
    ///
    /// # Panics
    /// Only if the template names a field that this type lacks, which each test of it would show.
    pub fn text(&self) -> String {
        render("router.toml", TEMPLATE, self).expect("the template names only fields of First")
    }
}
