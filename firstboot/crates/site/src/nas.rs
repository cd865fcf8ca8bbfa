//! `[[nas]]`: storage servers outside the cluster.

use std::net::Ipv4Addr;

use serde::Serialize;

use super::Network;

#[derive(Clone, Debug, Serialize)]
pub struct NasConfig {
    /// Host name.
    pub name: String,
    pub address: Ipv4Addr,
    /// A subset of [`NasConfig::CONTENT_TYPES`].
    pub content: Vec<String>,
}

impl NasConfig {
    /// The allowed content types. Disk images are not, because a guest would stop with its NAS.
    pub(crate) const CONTENT_TYPES: &[&str] = &["backup", "iso", "vztmpl"];

    /// The storage servers' network in the standard address plan, if the LAN contains it.
    pub const NETWORK: Network = Network {
        base: Ipv4Addr::new(10, 253, 0, 0),
        prefix: 16,
    };

    /// The address that belongs to a row and position.
    pub fn address_of((row, pos): (u8, u8)) -> Ipv4Addr {
        let [a, b, _, _] = Self::NETWORK.base.octets();
        Ipv4Addr::new(a, b, row, pos)
    }
}
