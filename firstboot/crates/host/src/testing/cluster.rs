//! A cluster of Proxmox VE as the files of one node show it, with a plain folder in place of the cluster's file system.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

/// Its name, which is the test site's.
pub const NAME: &str = "DLLL-CIAS";

/// What `/etc/pve/.members` has on the node `own`: whether there is quorum, and who is online; both are 0 or 1. The first node is at
/// 10.254.0.1, the others are from 10.254.1.1 on.
pub fn members(own: &str, quorate: u8, nodes: &[(&str, u8)]) -> String {
    let shown = |(at, (name, online)): (usize, &(&str, u8))| {
        let address = if at == 0 {
            "10.254.0.1".to_owned()
        } else {
            format!("10.254.1.{at}")
        };
        format!(r#""{name}": {{"online": {online}, "ip": "{address}"}}"#)
    };
    let nodes: Vec<String> = nodes.iter().enumerate().map(shown).collect();
    let cluster = format!(r#"{{"name": "{NAME}", "quorate": {quorate}}}"#);
    format!(
        r#"{{"nodename": "{own}", "cluster": {cluster}, "nodelist": {{{}}}}}"#,
        nodes.join(", ")
    )
}

/// The cluster's list of its nodes, each on a line of its own.
pub fn conf(nodes: &[&str]) -> String {
    let nodes: String = nodes
        .iter()
        .flat_map(|name| ["<clusternode name=\"", name, "\"/>\n"])
        .collect();
    format!(
        "<cluster name=\"{NAME}\" config_version=\"1\">\n<clusternodes>\n{nodes}</clusternodes>\n</cluster>\n"
    )
}

/// Makes the machine below `root` the member `own`, or shows it what has become of its cluster, as [`members`] says it.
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

/// Writes a file below folders that may be missing. Whoever reads it meanwhile sees the old text or the new one.
pub fn put(path: &Path, text: impl AsRef<[u8]>) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let new = path.with_extension("new");
    fs::write(&new, text).unwrap();
    fs::rename(new, path).unwrap();
}
