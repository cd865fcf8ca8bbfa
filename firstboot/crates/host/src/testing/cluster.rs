//! A Proxmox VE cluster as one node's files show it, with a plain directory in place of pmxcfs.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

/// The example site's cluster name.
pub const CLUSTER_NAME: &str = "DLLL-CIAS";

/// The content of `/etc/pve/.members` on the node `own`. `quorate` and each node's "online" are 0
/// or 1. The first node has 10.254.0.1, and the others count up from 10.254.1.1.
pub fn members(own: &str, quorate: u8, nodes: &[(&str, u8)]) -> String {
    let entry = |(index, (name, online)): (usize, &(&str, u8))| {
        let address = if index == 0 {
            "10.254.0.1".to_owned()
        } else {
            format!("10.254.1.{index}")
        };
        format!(r#""{name}": {{"online": {online}, "ip": "{address}"}}"#)
    };
    let nodes: Vec<String> = nodes.iter().enumerate().map(entry).collect();
    let cluster = format!(r#"{{"name": "{CLUSTER_NAME}", "quorate": {quorate}}}"#);
    format!(
        r#"{{"nodename": "{own}", "cluster": {cluster}, "nodelist": {{{}}}}}"#,
        nodes.join(", ")
    )
}

/// A `cluster.conf` with each node on a line of its own.
pub fn conf(nodes: &[&str]) -> String {
    let nodes: String = nodes
        .iter()
        .flat_map(|name| ["<clusternode name=\"", name, "\"/>\n"])
        .collect();
    format!(
        "<cluster name=\"{CLUSTER_NAME}\" config_version=\"1\">\n<clusternodes>\n{nodes}</clusternodes>\n</cluster>\n"
    )
}

/// Makes the tree below `root` the node `own` of this cluster, or updates its view of the cluster.
pub fn join(root: &Path, own: &str, quorate: u8, nodes: &[(&str, u8)]) {
    let list = conf(&nodes.iter().map(|(name, _)| *name).collect::<Vec<_>>());
    for path in ["etc/pve/cluster.conf", "etc/cluster/cluster.conf"] {
        put(&root.join(path), &list);
    }

    for path in [
        "var/lib/pve-cluster/config.db",
        "var/lib/pve-cluster/corosync.authkey",
    ] {
        if !root.join(path).exists() {
            put(&root.join(path), "");
        }
    }

    put(&root.join("etc/pve/.members"), members(own, quorate, nodes));
    let mounted = root.join("etc/pve/local");
    if !mounted.is_symlink() {
        fs::create_dir_all(root.join("etc/pve/nodes").join(own)).unwrap();
        symlink(format!("nodes/{own}"), mounted).unwrap();
    }
}

/// Writes a file atomically, creating its directories.
pub fn put(path: &Path, text: impl AsRef<[u8]>) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let new = path.with_extension("new");
    fs::write(&new, text).unwrap();
    fs::rename(new, path).unwrap();
}
