//! What the stand-ins know of the cluster's nodes and guests, and how they reach another node
//! (transcript 02).

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::read_json;
use crate::db::vm::VmListEntry;
use crate::etc_pve;
use crate::host::Host;

/// A node of `.members`.
pub struct Node {
    pub name: String,
    pub id: u64,
    pub is_online: bool,
    pub address: Option<String>,
}

/// All nodes. A node without a cluster has itself, with the id 0.
pub fn all(host: &Host) -> Vec<Node> {
    let members = read_json(host, "/etc/pve/.members");
    let Some(list) = members["nodelist"].as_object() else {
        return vec![Node {
            name: host.name(),
            id: 0,
            is_online: true,
            address: host.resolve(&host.name()).ok(),
        }];
    };
    list.iter()
        .map(|(name, node)| Node {
            name: name.clone(),
            id: node["id"].as_u64().unwrap_or_default(),
            is_online: node["online"] == 1,
            address: node["ip"].as_str().map(str::to_owned),
        })
        .collect()
}

pub fn find(host: &Host, name: &str) -> Result<Node> {
    let found = all(host).into_iter().find(|node| node.name == name);
    found.with_context(|| format!("no such cluster node '{name}'"))
}

/// The guests of all nodes, by VMID.
pub fn guests(host: &Host) -> BTreeMap<u32, VmListEntry> {
    serde_json::from_value(read_json(host, "/etc/pve/.vmlist")["ids"].take()).unwrap_or_default()
}

pub fn require_quorum(host: &Host) -> Result<()> {
    ensure!(etc_pve::is_quorate(host), etc_pve::NO_QUORUM_MESSAGE);
    Ok(())
}

impl Node {
    /// Prepares ssh to this node, which must show the host key that it has published.
    pub fn ssh(&self, host: &Host) -> Result<Command> {
        let name = &self.name;
        let address = match &self.address {
            Some(address) => address.clone(),
            None => host.resolve(name)?,
        };

        let mut command = host.command("ssh");
        command.args(["-e", "none", "-o", "BatchMode=yes", "-o"]);
        command.arg(format!("HostKeyAlias={name}"));
        let known_hosts = format!("/etc/pve/nodes/{name}/ssh_known_hosts");
        if host.path(&known_hosts).exists() {
            command.args(["-o", &format!("UserKnownHostsFile={known_hosts}")]);
            command.args(["-o", "GlobalKnownHostsFile=none"]);
        }
        command.arg(format!("root@{address}"));
        Ok(command)
    }

    /// Runs a program on this node.
    pub fn run(&self, host: &Host, argv: &[&str]) -> Result<()> {
        let status = self.ssh(host)?.args(argv).status()?;
        ensure!(
            status.success(),
            "command '{}' failed: exit code {}",
            argv.join(" "),
            status.code().unwrap_or(255)
        );
        Ok(())
    }
}
