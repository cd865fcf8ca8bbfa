//! Lets TCP fall back to small packets where large ones vanish.
//!
//! Only two nodes that both have jumbo frames can find out that the switch drops them. Without the
//! fallback, their storage's connections and migrations would hang until that is repaired.

use anyhow::Result;
use cias_host::files;
use cias_host::system::System;
use cias_site::Site;
use cias_site::networks::DEFAULT_MTU;

const SETTING: &str = "/proc/sys/net/ipv4/tcp_mtu_probing";

#[expect(clippy::unnecessary_wraps, reason = "the form of all network settings")]
pub(super) fn is_due(system: &System, site: &Site) -> Result<bool> {
    let mut mtus = site
        .networks
        .iter()
        .map(|it| it.mtu)
        .chain(site.network.mtu);
    Ok(mtus.any(|mtu| mtu > DEFAULT_MTU)
        && system.root.read_trimmed(SETTING).as_deref() == Some("0"))
}

/// With 1, the kernel probes only after packets were lost.
pub(super) fn apply(system: &System, _: &Site) -> Result<()> {
    files::write_kernel_file(&system.root.path(SETTING), "1")
}
