//! The settings for migrations in `datacenter.cfg`. A record shows which network CIAS has set, so
//! that an administrator's choice stays.

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_site::Network;

use crate::capabilities;
use crate::pmxcfs::{self, cias::MIGRATION_NETWORK};

pub const DATACENTER_CFG: &str = "/etc/pve/datacenter.cfg";

const KEY: &str = "migration:";

/// The IPv4 network that Proxmox VE uses for migrations, whoever has set it.
pub fn configured(root: &Sysroot) -> Result<Option<Network>> {
    Ok(parse_network(&pmxcfs::read_or_empty(root, DATACENTER_CFG)?))
}

/// How many guests migrate at once.
#[derive(Clone, Copy)]
pub struct MigrationLimits {
    /// How many ha-manager moves off each node, however many it was asked for.
    pub ha_workers: usize,
    /// How many the administrator allows. A `bwlimit` holds for each migration, so several would
    /// together exceed it.
    pub at_once: usize,
}

pub fn limits(root: &Sysroot) -> Result<MigrationLimits> {
    let text = pmxcfs::read_or_empty(root, DATACENTER_CFG)?;
    let value = |key| text.lines().find_map(|line| line.strip_prefix(key));
    let is_limited = value("bwlimit:")
        .is_some_and(|limits| limits.contains("migration=") || limits.contains("default="));

    let default = capabilities::of(root).default_max_workers;
    let configured = value("max_workers:").and_then(|number| number.trim().parse().ok());
    let (ha_workers, at_once) = match configured {
        Some(workers @ 1..) => (workers, workers),
        _ if is_limited => (default, 1),
        _ => (default, default),
    };
    Ok(MigrationLimits {
        ha_workers,
        at_once,
    })
}

/// The web interface writes a node's address in place of the network's first one.
fn parse_network(text: &str) -> Option<Network> {
    let value = text.lines().find_map(|line| line.strip_prefix(KEY))?;
    let network = value
        .split(',')
        .find_map(|option| option.trim().strip_prefix("network="))?;
    let (address, prefix) = network.split_once('/')?;
    Some(Network::containing(
        address.parse().ok()?,
        prefix.parse().ok()?,
    ))
}

/// The network of the last [`set`].
pub fn last_set(root: &Sysroot) -> Result<Option<Network>> {
    let record = pmxcfs::read_or_empty(root, MIGRATION_NETWORK)?;
    Ok(cias_site::values::network(record.trim()).ok())
}

/// Makes `wanted` the migration network, unless an administrator has chosen one.
pub fn set(root: &Sysroot, wanted: Option<Network>) -> Result<()> {
    pmxcfs::with_lock(root, "file-datacenter_cfg", || {
        let text = pmxcfs::read_or_empty(root, DATACENTER_CFG)?;
        if let Some(new_text) = edit(&text, last_set(root)?, wanted) {
            pmxcfs::write_text(root, DATACENTER_CFG, &new_text)?;
        } else {
            log::info!("{DATACENTER_CFG} names a migration network already, which stays");
        }

        // The record comes last, so that an interrupted change is repeated.
        let record = wanted.map(|network| format!("{network}\n"));
        pmxcfs::write_shared(&root.path(MIGRATION_NETWORK), record.unwrap_or_default())
    })
}

/// `None` if `text` has another network than `ours`.
fn edit(text: &str, ours: Option<Network>, wanted: Option<Network>) -> Option<String> {
    let option = |network: Network| format!("network={network}");
    let value = text.lines().find_map(|line| line.strip_prefix(KEY));
    // Proxmox VE requires the type, and this is its default.
    let value = value.unwrap_or("secure").trim();

    let mut options: Vec<String> = value.split(',').map(str::to_owned).collect();
    options.retain(|found| Some(found) != ours.map(option).as_ref());
    if options.iter().any(|found| found.starts_with("network=")) {
        return None;
    }
    options.extend(wanted.map(option));

    let new_line = format!("{KEY} {}\n", options.join(","));
    let mut lines: Vec<&str> = text.lines().filter(|line| !line.starts_with(KEY)).collect();
    lines.push(&new_line);
    Some(lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_our_own_network_is_set_and_removed() {
        let ours = cias_site::values::network("172.16.0.0/16").ok();
        assert_eq!(
            edit("keyboard: de\n", None, ours).unwrap(),
            "keyboard: de\nmigration: secure,network=172.16.0.0/16\n"
        );
        assert_eq!(
            edit(
                "migration: network=172.16.0.0/16,type=insecure\n",
                ours,
                None
            )
            .unwrap(),
            "migration: type=insecure\n"
        );

        let administrators = "migration: secure,network=172.17.0.0/16\n";
        assert_eq!(edit(administrators, None, ours), None);
        assert_eq!(edit(administrators, ours, None), None);
    }
}
