//! The Ceph that an administrator has set up with `pveceph`. CIAS only asks it, and changes nothing.
//!
//! The Ceph of Proxmox VE 3.2 has neither `node ls` nor `ok-to-stop`.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::runner::Command;
use cias_host::system::System;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::{Platform, pmxcfs};

pub const CEPH_CONF: &str = "/etc/pve/ceph.conf";

/// Without a quorum of monitors, `ceph` waits for minutes.
const CEPH_TIMEOUT: Duration = Duration::from_secs(30);

/// The monitors and OSDs of each node, whether they run or not, as `ceph node ls` prints them.
#[derive(Debug, Default, Deserialize)]
pub struct CephDaemons {
    #[serde(rename = "mon")]
    monitors: BTreeMap<String, Vec<String>>,
    #[serde(rename = "osd")]
    osds: BTreeMap<String, Vec<i64>>,
}

#[derive(Deserialize)]
struct OsdTree {
    nodes: Vec<CrushItem>,
}

#[derive(Deserialize)]
struct CrushItem {
    name: String,
    #[serde(rename = "type")]
    kind: String,
    #[serde(default)]
    children: Vec<i64>,
}

impl CephDaemons {
    /// Asks Ceph. A cluster without Ceph has no daemons, but a Ceph that does not answer is an error.
    pub fn read(system: &System) -> Result<Self> {
        pmxcfs::require_mounted(&system.root)?;
        let Some(conf) = files::read_editable(&system.root.path(CEPH_CONF))? else {
            return Ok(Self::default());
        };
        if Platform::of(&system.root) == Platform::Pve9 {
            return query(system, ["node", "ls"]);
        }

        let tree: OsdTree = query(system, ["osd", "tree"])?;
        let hosts = tree.nodes.into_iter().filter(|item| item.kind == "host");
        Ok(Self {
            monitors: configured_monitors(&conf),
            osds: hosts.map(|host| (host.name, host.children)).collect(),
        })
    }

    /// The daemons of `node`, such as `mon.a` and `osd.3`.
    pub fn names_on(&self, node: &str) -> Vec<String> {
        let mut names = Vec::new();
        for (kind, ids) in self.ids_by_kind(&[node]) {
            names.extend(ids.iter().map(|id| format!("{kind}.{id}")));
        }
        names
    }

    /// Why these `nodes` must not all be off at the same time, if so.
    pub fn objection_to_stop(&self, system: &System, nodes: &[&str]) -> Result<Option<String>> {
        if Platform::of(&system.root) == Platform::Pve3 {
            return self.objection_by_health(system, nodes);
        }

        for (kind, ids) in self.ids_by_kind(nodes) {
            if ids.is_empty() {
                continue;
            }
            let command = ceph().args([kind, "ok-to-stop"]).args(ids);
            let output = system.runner.output(&command)?;
            if output.code != 0 {
                return Ok(Some(command.failure(&output)));
            }
        }
        Ok(None)
    }

    /// Assumes that a healthy Ceph can spare one node, as long as most monitors stay.
    fn objection_by_health(&self, system: &System, nodes: &[&str]) -> Result<Option<String>> {
        if nodes.len() > 1 {
            return Ok(Some("only one of its nodes may be off".to_owned()));
        }
        let stopped = ids_on(&self.monitors, nodes).len();
        if stopped > 0 && stopped * 2 >= self.monitors.values().flatten().count() {
            return Ok(Some("its other monitors have no majority".to_owned()));
        }

        let output = system.runner.run(&ceph().arg("health"))?;
        let health = output.stdout.trim();
        Ok((health != "HEALTH_OK").then(|| format!("`ceph health` says {health}")))
    }

    fn ids_by_kind(&self, nodes: &[&str]) -> [(&'static str, Vec<String>); 2] {
        [
            ("mon", ids_on(&self.monitors, nodes)),
            ("osd", ids_on(&self.osds, nodes)),
        ]
    }
}

/// Ceph may know a node by its fully qualified name.
fn ids_on(by_host: &BTreeMap<String, Vec<impl ToString>>, nodes: &[&str]) -> Vec<String> {
    by_host
        .iter()
        .filter(|(host, _)| nodes.contains(&host.split('.').next().unwrap_or(host)))
        .flat_map(|(_, ids)| ids.iter().map(ToString::to_string))
        .collect()
}

/// A node without daemons may lack the link `/etc/ceph/ceph.conf`.
fn ceph() -> Command {
    Command::new("ceph")
        .args(["--conf", CEPH_CONF])
        .timeout(CEPH_TIMEOUT)
}

fn query<T: DeserializeOwned>(system: &System, words: [&str; 2]) -> Result<T> {
    let command = ceph().args(words).args(["--format", "json"]);
    serde_json::from_str(&system.runner.run(&command)?.stdout)
        .with_context(|| format!("reading the output of `{}`", command.line()))
}

/// Proxmox VE 3.2 gives each monitor a section `[mon.ID]` with the line `host = NODE`.
fn configured_monitors(conf: &str) -> BTreeMap<String, Vec<String>> {
    let mut monitors: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut section = "";
    for line in conf.lines() {
        let line = line.split(['#', ';']).next().unwrap_or(line).trim();
        if let Some(header) = line.strip_prefix('[') {
            section = header.trim_end_matches(']');
        } else if let Some(id) = section.strip_prefix("mon.")
            && let Some((key, host)) = line.split_once('=')
            && key.trim() == "host"
        {
            let ids = monitors.entry(host.trim().to_owned()).or_default();
            ids.push(id.to_owned());
        }
    }
    monitors
}
