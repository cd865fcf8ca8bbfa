//! A stand-in for what reads and edits cluster.conf: the nodes, their votes, and the version.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::quorum::QuorumSettings;

/// The key that cman encrypts with.
pub const AUTHKEY_PATH: &str = "/var/lib/pve-cluster/corosync.authkey";

/// An attribute of `<clusternode>` that only the stand-ins have.
const ADDRESS_ATTRIBUTE: &str = "standin_address";

/// One `<clusternode>`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterNode {
    pub name: String,
    pub votes: u32,
    pub id: u32,
    /// Only in the stand-in: cman finds its peers by multicast, but today's corosync needs
    /// addresses.
    pub address: Option<String>,
}

/// The parts of cluster.conf that the stand-ins use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterConf {
    pub name: String,
    /// `config_version`.
    pub version: u32,
    /// Attributes of `<cman>`, in their order.
    pub cman_attributes: Vec<(String, String)>,
    /// `<totem token>` in milliseconds.
    pub token_ms: Option<u32>,
    /// The nodes in the order of the file.
    pub nodes: Vec<ClusterNode>,
}

impl ClusterConf {
    pub fn parse(text: &str) -> Result<Self> {
        let document = roxmltree::Document::parse(text).context("parsing cluster.conf")?;
        let root = document.root_element();
        anyhow::ensure!(
            root.has_tag_name("cluster"),
            "cluster.conf: found no <cluster>"
        );

        let attribute = |name: &str| {
            root.attribute(name)
                .with_context(|| format!("cluster.conf: <cluster> has no {name}"))
        };
        let number = |text: &str| {
            text.parse()
                .with_context(|| format!("cluster.conf: {text:?} is no number"))
        };
        let child =
            |name: &'static str| root.children().find(move |child| child.has_tag_name(name));
        let pair = |found: roxmltree::Attribute<'_, '_>| {
            (found.name().to_owned(), found.value().to_owned())
        };

        let mut nodes = Vec::new();
        for entry in root
            .descendants()
            .filter(|entry| entry.has_tag_name("clusternode"))
        {
            let name = entry
                .attribute("name")
                .context("cluster.conf: a <clusternode> has no name")?;
            let id = entry
                .attribute("nodeid")
                .context("cluster.conf: a <clusternode> has no nodeid")?;
            let votes = number(entry.attribute("votes").unwrap_or("1"))?;
            let address = entry.attribute(ADDRESS_ATTRIBUTE).map(str::to_owned);
            nodes.push(ClusterNode {
                name: name.to_owned(),
                votes,
                id: number(id)?,
                address,
            });
        }

        Ok(Self {
            name: attribute("name")?.to_owned(),
            version: number(attribute("config_version")?)?,
            cman_attributes: child("cman")
                .map_or_default(|cman| cman.attributes().map(pair).collect()),
            token_ms: child("totem")
                .and_then(|totem| totem.attribute("token"))
                .map(number)
                .transpose()?,
            nodes,
        })
    }

    pub fn node(&self, name: &str) -> Option<&ClusterNode> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// The lowest unused node id.
    pub fn free_id(&self) -> u32 {
        (1..u32::MAX)
            .find(|id| self.nodes.iter().all(|node| node.id != *id))
            .unwrap_or(1)
    }

    /// Votes by node id.
    pub fn votes(&self) -> BTreeMap<u32, u32> {
        self.nodes
            .iter()
            .map(|node| (node.id, node.votes))
            .collect()
    }

    /// The input of the quorum arithmetic.
    pub fn quorum_settings(&self) -> QuorumSettings {
        let attribute = |name: &str| {
            self.cman_attributes
                .iter()
                .find(|(key, _)| key == name)
                .map(|(_, value)| value)
        };
        let total_votes = self.nodes.iter().map(|node| node.votes).sum();
        QuorumSettings {
            expected: attribute("expected_votes")
                .and_then(|text| text.parse().ok())
                .unwrap_or(total_votes),
            two_node: attribute("two_node").is_some_and(|text| text == "1"),
        }
    }

    /// The id that cman derives from the cluster's name.
    pub fn cluster_id(&self) -> u16 {
        self.name
            .bytes()
            .fold(0_u16, |id, byte| (id << 1).wrapping_add(u16::from(byte)))
    }

    /// Why cman would not start with this file.
    pub fn reason_to_refuse(&self) -> Option<&'static str> {
        if self.quorum_settings().two_node && self.nodes.len() != 2 {
            return Some("two_node set but there are more than 2 nodes");
        }
        None
    }
}

impl ClusterNode {
    fn to_xml(&self) -> String {
        let address = self
            .address
            .as_ref()
            .map_or_default(|address| format!(" {ADDRESS_ATTRIBUTE}=\"{address}\""));
        format!(
            "<clusternode name=\"{}\" votes=\"{}\" nodeid=\"{}\"{address}/>",
            self.name, self.votes, self.id
        )
    }
}

/// The file as `pvecm create` writes it.
pub fn first_version(cluster: &str, node: &ClusterNode) -> String {
    format!(
        "<?xml version=\"1.0\"?>\n<cluster name=\"{cluster}\" config_version=\"1\">\n\n  <cman keyfile=\"{AUTHKEY_PATH}\">\n  \
         </cman>\n\n  <clusternodes>\n  {}\n  </clusternodes>\n\n</cluster>\n",
        node.to_xml()
    )
}

/// The next version of the file, without the node named `removed` and with `added`. Like
/// `ccs_tool`, this leaves all other text as it is and adds no line breaks, so added nodes share
/// one line.
pub fn next_version(
    text: &str,
    removed: Option<&str>,
    added: Option<&ClusterNode>,
) -> Result<String> {
    let version = ClusterConf::parse(text)?.version;
    let attribute = |version: u32| format!("config_version=\"{version}\"");
    let mut text = text.replacen(&attribute(version), &attribute(version + 1), 1);

    if let Some(name) = removed {
        let element = find_node_element(&text, name)
            .with_context(|| format!("cluster.conf: found no node {name}"))?;
        text.replace_range(element, "");
    }
    if let Some(node) = added {
        let end = text
            .find("</clusternodes>")
            .context("cluster.conf: found no </clusternodes>")?;
        text.insert_str(end, &node.to_xml());
    }
    Ok(text)
}

/// The byte range of the `<clusternode>` with this name, including its children.
fn find_node_element(text: &str, name: &str) -> Option<std::ops::Range<usize>> {
    const END_TAG: &str = "</clusternode>";
    for (start, _) in text.match_indices("<clusternode ") {
        let rest = &text[start..];
        let start_tag = &rest[..=rest.find('>')?];
        if start_tag.contains(&format!(" name=\"{name}\"")) {
            let length = if start_tag.ends_with("/>") {
                start_tag.len()
            } else {
                rest.find(END_TAG)? + END_TAG.len()
            };
            return Some(start..start + length);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: &str = r#"<?xml version="1.0"?>
<cluster name="DLLL-CIAS" config_version="3">
  <cman keyfile="/var/lib/pve-cluster/corosync.authkey"/>
  <clusternodes>
    <clusternode name="pve1" votes="1" nodeid="1"/>
    <clusternode name="pve2" votes="1" nodeid="2"/>
  </clusternodes>
</cluster>
"#;

    #[test]
    fn an_edit_keeps_all_other_text() {
        let fenced = EXAMPLE.replace("nodeid=\"2\"/>", "nodeid=\"2\"><fence/></clusternode>");
        let wanted = EXAMPLE
            .replace("config_version=\"3\"", "config_version=\"4\"")
            .replace("<clusternode name=\"pve2\" votes=\"1\" nodeid=\"2\"/>", "");
        for text in [EXAMPLE, &fenced] {
            assert_eq!(next_version(text, Some("pve2"), None).unwrap(), wanted);
        }
    }

    #[test]
    fn version_and_votes_are_read() {
        let conf = ClusterConf::parse(EXAMPLE).unwrap();
        assert_eq!((conf.version, conf.free_id()), (3, 3));
        assert_eq!(
            conf.quorum_settings(),
            QuorumSettings {
                expected: 2,
                two_node: false
            }
        );
    }

    #[test]
    fn the_cluster_id_is_derived_from_the_name() {
        assert_eq!(ClusterConf::parse(EXAMPLE).unwrap().cluster_id(), 36193);
    }

    #[test]
    fn two_node_mode_needs_exactly_two_nodes() {
        let two = EXAMPLE.replace("<cman ", "<cman two_node=\"1\" expected_votes=\"1\" ");
        let mut conf = ClusterConf::parse(&two).unwrap();
        assert_eq!(
            conf.quorum_settings(),
            QuorumSettings {
                expected: 1,
                two_node: true
            }
        );
        assert_eq!(conf.reason_to_refuse(), None);
        conf.nodes.pop();
        assert!(conf.reason_to_refuse().is_some());
    }

    #[test]
    fn broken_files_are_refused() {
        for broken in [
            "",
            "<cluster>",
            "<a/>",
            "<cluster name=\"x\"/>",
            &EXAMPLE.replace("nodeid=\"1\"", ""),
        ] {
            assert!(ClusterConf::parse(broken).is_err(), "{broken}");
        }
    }

    #[test]
    fn a_gap_in_the_node_ids_is_filled() {
        let mut conf = ClusterConf::parse(EXAMPLE).unwrap();
        conf.nodes.remove(0);
        assert_eq!(conf.free_id(), 1);
    }
}
