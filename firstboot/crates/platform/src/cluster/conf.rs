//! `/etc/pve/cluster.conf`: the cluster's name, its nodes, and the guests that rgmanager starts.

use std::collections::BTreeSet;

use cias_host::system::Sysroot;

use crate::pmxcfs::CLUSTER_CONF;

/// This node's copy outside pmxcfs, which is what cman reads.
pub const LOCAL_COPY: &str = "/etc/cluster/cluster.conf";

/// The names of all nodes of the cluster, online or not; none without a cluster.
pub fn configured_nodes(root: &Sysroot) -> Vec<String> {
    parse_node_names(&root.read_trimmed(CLUSTER_CONF).unwrap_or_default())
}

/// As [`configured_nodes`], but from [`LOCAL_COPY`].
pub fn nodes_in_local_copy(root: &Sysroot) -> Vec<String> {
    parse_node_names(&root.read_trimmed(LOCAL_COPY).unwrap_or_default())
}

/// The guests that rgmanager starts.
pub fn rgmanager_guests(root: &Sysroot) -> BTreeSet<u32> {
    let text = root.read_trimmed(CLUSTER_CONF).unwrap_or_default();
    elements(&text, "pvevm")
        .filter_map(|element| attribute_value(element, "vmid")?.parse().ok())
        .collect()
}

/// The name of the cluster; empty if there is none.
pub fn parse_cluster_name(text: &str) -> String {
    elements(text, "cluster")
        .find_map(|element| attribute_value(element, "name"))
        .unwrap_or_default()
        .to_owned()
}

/// The `name` of each `clusternode` element.
pub(crate) fn parse_node_names(text: &str) -> Vec<String> {
    elements(text, "clusternode")
        .filter_map(|element| attribute_value(element, "name"))
        .map(ToOwned::to_owned)
        .collect()
}

/// The XML elements with this name. A truncated file yields those before the cut.
fn elements<'a>(text: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    text.split('<').filter_map(move |rest| {
        let element = rest.strip_prefix(name)?.split('>').next()?;
        element.starts_with(char::is_whitespace).then_some(element)
    })
}

/// The value of an attribute, in quotes of either kind.
fn attribute_value<'a>(element: &'a str, key: &str) -> Option<&'a str> {
    element.match_indices(key).find_map(|(start, _)| {
        let rest = element[start + key.len()..].strip_prefix('=')?;
        let quote = rest
            .chars()
            .next()
            .filter(|quote| ['"', '\''].contains(quote))?;
        let is_whole_key = element[..start].ends_with(char::is_whitespace);
        if !is_whole_key {
            return None;
        }
        rest[1..].split(quote).next()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_nodes_count() {
        let text = r#"<?xml version="1.0"?>
<cluster name="DLLL-CIAS" config_version="3">
  <cman keyfile="/var/lib/pve-cluster/corosync.authkey"/>
  <clusternodes>
  <clusternode name="pve1" votes="1" nodeid="1"/>
  <clusternode votes="1" nodeid="2" name="pve2"><fence><method name="other"/></fence></clusternode></clusternodes>
</cluster>
"#;
        assert_eq!(parse_node_names(text), ["pve1", "pve2"]);
        assert_eq!(parse_cluster_name(text), "DLLL-CIAS");
        assert_eq!(
            (parse_node_names(""), parse_cluster_name("")),
            (vec![], String::new())
        );
    }
}
