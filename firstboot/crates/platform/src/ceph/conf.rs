//! Proxmox's `ceph.conf`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::{Context, Result};
use cias_host::system::Sysroot;
use cias_site::Network;

use crate::pmxcfs;

/// The lock under which Proxmox VE changes `ceph.conf`.
pub(super) const CONF_LOCK: &str = "file-ceph_conf";

pub const CEPH_CONF: &str = "/etc/pve/ceph.conf";

/// The daemons and `ceph-volume` find their configuration through this link.
pub(super) const CONF_LINK: &str = "/etc/ceph/ceph.conf";

pub struct CephConf(String);

struct ConfLine<'a> {
    text: &'a str,
    section: &'a str,
    /// With underscores, for which Ceph also accepts spaces and dashes. Empty unless the line is a setting.
    key: String,
    value: &'a str,
}

/// Whether the cluster has a Ceph to ask. `pveceph init` alone makes none.
pub fn is_set_up(root: &Sysroot) -> Result<bool> {
    Ok(CephConf::read(root)?.is_some_and(|conf| conf.has_monitors()))
}

/// Whether `pveceph` has prepared this node. This does not read `/etc/pve`, which may hang.
pub fn is_linked(root: &Sysroot) -> bool {
    root.path(CONF_LINK).is_symlink()
}

impl CephConf {
    pub fn read(root: &Sysroot) -> Result<Option<Self>> {
        let text = pmxcfs::read_or_empty(root, CEPH_CONF)?;
        Ok((!text.is_empty()).then_some(Self(text)))
    }

    /// Replaces the file's text, under the lock that `pveceph` takes.
    pub(super) fn edit(root: &Sysroot, change: impl FnOnce(&Self) -> String) -> Result<()> {
        pmxcfs::with_lock(root, CONF_LOCK, || {
            let conf = Self::read(root)?.with_context(|| format!("{CEPH_CONF} is missing"))?;
            pmxcfs::write_text(root, CEPH_CONF, &change(&conf))
        })
    }

    pub fn fsid(&self) -> Option<&str> {
        Some(self.lines().find(|line| line.key == "fsid")?.value)
    }

    pub fn has_monitors(&self) -> bool {
        self.lines().any(|line| {
            line.section.starts_with("mon.") || (line.key == "mon_host" && !line.value.is_empty())
        })
    }

    /// The monitors that have a section.
    pub fn monitor_names(&self) -> BTreeSet<String> {
        let names = self
            .lines()
            .filter_map(|line| line.section.strip_prefix("mon."));
        names.map(str::to_owned).collect()
    }

    /// The public and the cluster networks of IPv4, which may repeat each other.
    pub fn networks(&self) -> Vec<Network> {
        let parse = |text: &str| {
            let (address, prefix) = text.split_once('/')?;
            let prefix = prefix.parse().ok().filter(|prefix| *prefix <= 32)?;
            Some(Network::containing(address.parse().ok()?, prefix))
        };
        self.lines()
            .filter(|line| line.key == "public_network" || line.key == "cluster_network")
            .flat_map(|line| line.value.split([',', ' ']))
            .filter_map(parse)
            .collect()
    }

    /// Proxmox VE 3.2 gives each monitor a section `[mon.ID]` with the line `host = NODE`.
    pub(super) fn monitors_by_host(&self) -> BTreeMap<String, Vec<String>> {
        let mut monitors: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for line in self.lines().filter(|line| line.key == "host") {
            if let Some(id) = line.section.strip_prefix("mon.") {
                let ids = monitors.entry(line.value.to_owned()).or_default();
                ids.push(id.to_owned());
            }
        }
        monitors
    }

    /// The metadata servers that `pveceph` has made on `node`, whether they run or not.
    pub fn metadata_servers_on(&self, node: &str) -> BTreeSet<String> {
        self.lines()
            .filter(|line| line.key == "host" && line.value == node)
            .filter_map(|line| line.section.strip_prefix("mds."))
            .map(str::to_owned)
            .collect()
    }

    pub(super) fn without_section(&self, section: &str) -> String {
        let kept = self.lines().filter(|line| line.section != section);
        kept.flat_map(|line| [line.text, "\n"]).collect()
    }

    /// The text without what `pveceph mon create` has written for this monitor. If the monitors do
    /// not know its `address`, that of its section counts.
    pub(super) fn without_monitor(&self, name: &str, address: Option<IpAddr>) -> String {
        let section = format!("mon.{name}");
        let configured = self
            .lines()
            .find(|line| line.section == section && line.key == "public_addr");
        let address = address.or_else(|| configured?.value.parse().ok());

        let mut text = String::new();
        for line in self.lines().filter(|line| line.section != section) {
            if line.key == "mon_host"
                && let Some(address) = address
            {
                let mut hosts: Vec<&str> = line.value.split_whitespace().collect();
                hosts.retain(|host| host.parse() != Ok(address));
                text += &line.text.replacen(line.value, &hosts.join(" "), 1);
            } else {
                text += line.text;
            }
            text.push('\n');
        }
        text
    }

    fn lines(&self) -> impl Iterator<Item = ConfLine<'_>> {
        let mut section = "";
        self.0.lines().map(move |text| {
            let content = text.split(['#', ';']).next().unwrap_or(text).trim();
            if let Some(header) = content.strip_prefix('[') {
                section = header.trim_end_matches(']');
            }
            let (key, value) = content.split_once('=').unwrap_or_default();
            ConfLine {
                text,
                section,
                key: key.trim().replace([' ', '-'], "_"),
                value: value.trim(),
            }
        })
    }
}
