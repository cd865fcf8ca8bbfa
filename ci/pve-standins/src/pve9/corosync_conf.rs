//! A stand-in for the reader and writer of corosync.conf. The layout is that of transcript 01.

use std::collections::BTreeMap;
use std::fmt::{self, Display};

use anyhow::{Context, Result, bail, ensure};

use crate::clusterconf::{ClusterConf, ClusterNode};

/// The file in the cluster file system.
pub const SHARED_PATH: &str = "/etc/pve/corosync.conf";
/// The copy that corosync reads.
pub const LOCAL_PATH: &str = "/etc/corosync/corosync.conf";

/// The whole file, or a section of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CorosyncConf {
    pub values: BTreeMap<String, String>,
    /// By name. Several sections may have one name, as `node` does.
    sections: BTreeMap<String, Vec<CorosyncConf>>,
}

impl CorosyncConf {
    pub fn parse(text: &str) -> Result<Self> {
        let mut current = Self::default();
        let mut outer = Vec::new();
        for line in text.lines() {
            let line = line.split('#').next().unwrap_or_default().trim();
            if let Some(name) = line.strip_suffix('{') {
                outer.push((name.trim(), std::mem::take(&mut current)));
            } else if line == "}" {
                let (name, parent) = outer.pop().context("parse error - unexpected '}'")?;
                let section = std::mem::replace(&mut current, parent);
                current.sections_mut(name).push(section);
            } else if let Some((key, value)) = line.split_once(':') {
                current.set(key.trim(), value.trim());
            } else if !line.is_empty() {
                bail!("parse error - unexpected '{line}'");
            }
        }
        ensure!(outer.is_empty(), "parse error - missing '}}'");
        Ok(current)
    }

    /// A value; empty if it is missing.
    pub fn value(&self, key: &str) -> &str {
        self.values.get(key).map_or("", String::as_str)
    }

    pub fn set(&mut self, key: &str, value: &(impl ToString + ?Sized)) {
        self.values.insert(key.to_owned(), value.to_string());
    }

    pub fn section(&self, name: &str) -> Option<&Self> {
        self.sections.get(name)?.first()
    }

    /// The first section of this name, which is made if there is none.
    pub fn section_mut(&mut self, name: &str) -> &mut Self {
        let sections = self.sections_mut(name);
        if sections.is_empty() {
            sections.push(Self::default());
        }
        &mut sections[0]
    }

    pub fn sections_mut(&mut self, name: &str) -> &mut Vec<Self> {
        self.sections.entry(name.to_owned()).or_default()
    }

    pub fn nodes_mut(&mut self) -> &mut Vec<Self> {
        self.section_mut("nodelist").sections_mut("node")
    }

    /// What `.members` shows; `None` if something of that is missing.
    pub fn summary(&self) -> Option<ClusterConf> {
        let totem = self.section("totem")?;
        let node = |node: &Self| {
            Some(ClusterNode {
                name: node.value("name").to_owned(),
                votes: node.value("quorum_votes").parse().unwrap_or(1),
                id: node.value("nodeid").parse().ok()?,
                address: node.values.get("ring0_addr").cloned(),
            })
        };
        let nodes = self.section("nodelist")?.sections.get("node")?;
        let mut nodes: Vec<_> = nodes.iter().map(node).collect::<Option<_>>()?;
        nodes.sort_by_key(|node| node.id);

        Some(ClusterConf {
            name: totem.value("cluster_name").to_owned(),
            version: totem.value("config_version").parse().ok()?,
            cman_attributes: Vec::new(),
            token_ms: totem.value("token").parse().ok(),
            nodes,
        })
    }

    /// Writes values and sections, mixed in the order of their names.
    fn write(&self, out: &mut fmt::Formatter<'_>, depth: usize) -> fmt::Result {
        let indent = "  ".repeat(depth);
        let mut names: Vec<&String> = self.values.keys().chain(self.sections.keys()).collect();
        names.sort();
        for name in names {
            if let Some(value) = self.values.get(name) {
                writeln!(out, "{indent}{name}: {value}")?;
            }
            for section in self.sections.get(name).into_iter().flatten() {
                writeln!(out, "{indent}{name} {{")?;
                section.write(out, depth + 1)?;
                writeln!(out, "{indent}}}{}", if depth == 0 { "\n" } else { "" })?;
            }
        }
        Ok(())
    }
}

impl Display for CorosyncConf {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(out, 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_user_added_is_kept() {
        let text = "quorum {\n  device {\n    model: net\n  }\n  provider: x\n}\n\n";
        assert_eq!(CorosyncConf::parse(text).unwrap().to_string(), text);
    }

    #[test]
    fn a_torn_file_is_an_error() {
        for text in ["totem {\n", "}\n", "totem {\n  vers\n}\n"] {
            assert!(CorosyncConf::parse(text).is_err(), "{text}");
        }
    }
}
