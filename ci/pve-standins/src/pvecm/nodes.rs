//! The stand-in's `pvecm addnode` and `delnode`, which only edit cluster.conf, without a lock
//! (docs/facts.md 16).

use anyhow::{Context, Result};

use super::{CONF, Run};
use crate::clusterconf::{self, Node};
use crate::etc_pve;

impl Run {
    pub(super) fn addnode(&self) -> Result<u8> {
        etc_pve::require_quorum(&self.host)?;
        let conf = self.conf()?;
        let name = &self.given.word;
        let address = sender().or_else(|| self.host.address(name).ok());

        if let Some(found) = conf.node(name) {
            let same = self.given.nodeid.is_none_or(|id| id == found.id)
                && self.given.votes.is_none_or(|votes| votes == found.votes);
            if !same {
                eprintln!("ccs_tool: node {name} already exists in {CONF}");
                return Ok(255);
            }
            println!("node {name} already defined");
            if !self.given.force {
                return Ok(255);
            }
            // Only in the stand-in: a node that comes back with another address must be reachable.
            if address.is_some() && found.address != address {
                self.edit(
                    Some(name),
                    Some(&Node {
                        address,
                        ..found.clone()
                    }),
                )?;
            }
        } else {
            let id = self.given.nodeid.unwrap_or_else(|| conf.free_id());
            let votes = self.given.votes.unwrap_or(1);
            self.edit(
                None,
                Some(&Node {
                    name: name.clone(),
                    votes,
                    id,
                    address,
                }),
            )?;
        }

        self.folders(name)?;
        self.merge_keys()?;
        Ok(0)
    }

    pub(super) fn delnode(&self) -> Result<u8> {
        etc_pve::require_quorum(&self.host)?;
        let conf = self.conf()?;
        let name = &self.given.word;
        if conf.node(name).is_none() {
            eprintln!("node {name} does not exist in {CONF}");
            return Ok(1);
        }
        self.edit(Some(name), None)?;
        Ok(0)
    }

    /// Like `ccs_tool`: writes the next version to a temporary file, renames the old file away and the
    /// new one into place, and notifies cman. Between the two renames there is no cluster.conf.
    fn edit(&self, removed: Option<&str>, added: Option<&Node>) -> Result<()> {
        let [new, old] = ["tmp", "old"].map(|end| self.host.path(&format!("{CONF}.{end}")));
        let path = self.host.path(CONF);
        let text = std::fs::read_to_string(&path).with_context(|| format!("reading {CONF}"))?;
        let result = std::fs::write(&new, clusterconf::next_version(&text, removed, added)?)
            .and_then(|()| std::fs::rename(&path, old))
            .and_then(|()| std::fs::rename(new, &path));
        result.with_context(|| format!("replacing {CONF}"))?;

        // This fails if cman is not running, and then there is nothing to reload.
        let _ = self.host.quietly("cman_tool", &["version", "-r", "-S"]);
        Ok(())
    }
}

/// The address of the node that called us by ssh.
fn sender() -> Option<String> {
    let connection = std::env::var("SSH_CONNECTION").ok()?;
    connection.split_whitespace().next().map(str::to_owned)
}
