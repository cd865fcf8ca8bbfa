//! A stand-in for Proxmox VE on nodes in namespaces. `/etc/pve` has folders that all nodes share, also when they
//! are cut off, and the lab says who is online.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Context, Result};
use cias_host::files;
use serde_json::json;

use super::node::Node;
use crate::base::put;

/// `qm` and the other programs of the lab's images, as `ci/build standins` makes them.
const STANDINS: &str = "target/x86_64-unknown-linux-musl/release/pve-standins";

const STORAGES: &str = "dir: local\n\tpath /var/lib/vz\n\tcontent images\n\ndir: a_mfs\n\tpath /mnt/mfs/a\n\tshared\n\tcontent images,backup\n";

/// Programs that must not reach this machine, or have no other end here.
const SCRIPTS: [(&str, &str); 6] = [
    ("sendmail", "cat >>/var/log/mails"),
    ("reboot", ": >/run/reset"),
    ("modprobe", "exit 1"),
    ("pvecm", "[ \"$*\" = 'expected 1' ] && : >/run/expects-one"),
    // The only command here reads paths, and prints those that the other node has.
    (
        "ssh",
        "while [ $# -gt 2 ]; do shift; done; other=/mnt/all/${1#root@}\n\
         sed \"s,^,$other,\" | sh -c \"$2\" | sed \"s,$other,,\"",
    ),
    (
        "rsync",
        "to=${3#root@}; cp --parents \"$2\" \"/mnt/all/${to%:/}\"",
    ),
];

/// Puts all that into the `folder` of the node with this name and address. Its parent is `/mnt/all` there.
pub fn install(folder: &Path, name: &str, address: &str) -> Result<()> {
    let own = format!("../pve/nodes/{name}/qemu-server");
    for path in [
        &own,
        "etc/pve/nodes",
        "etc/pve/priv",
        "mnt/all",
        "var/lib/vz/dump",
    ] {
        fs::create_dir_all(folder.join(path))?;
    }
    symlink(format!("nodes/{name}"), folder.join("etc/pve/local"))?;
    symlink(folder, folder.join("..").join(address))?;
    put(folder, "/etc/pve/storage.cfg", 0o644, STORAGES)?;
    put(folder, "/var/lib/pve-cluster/config.db", 0o600, "")?;
    // The file that is there may be a link to a program of this machine.
    let fresh = |name: &str| {
        files::remove(&folder.join("usr/sbin").join(name)).map(|()| format!("usr/sbin/{name}"))
    };
    put(
        folder,
        &fresh("watchdog")?,
        0o755,
        include_str!("watchdog.sh"),
    )?;
    for (name, line) in SCRIPTS {
        put(
            folder,
            &fresh(name)?,
            0o755,
            format!("#!/bin/sh\n# A stand-in for {name}.\n{line}\n"),
        )?;
    }
    let standins = fs::canonicalize(STANDINS)
        .with_context(|| format!("finding {STANDINS}: run `ci/build standins`"))?;
    ["qm", "qmrestore", "vma"]
        .iter()
        .try_for_each(|name| Ok(symlink(&standins, folder.join(fresh(name)?))?))
}

/// Writes `.members` of each node that is on.
pub fn tell_members(nodes: &[Node]) -> Result<()> {
    for node in nodes {
        let Ok(root) = node.root() else { continue };
        let sees = |other: &&Node| {
            other.place == node.place
                || node.is_reached() && other.is_reached() && !root.exists("/run/no-corosync")
        };
        let is_quorate =
            nodes.iter().filter(sees).count() * 2 > nodes.len() || root.exists("/run/expects-one");
        let entry = |other| json!({"online": u8::from(sees(&other)), "ip": other.place.address});
        let list: serde_json::Map<_, _> = nodes
            .iter()
            .map(|other| (other.place.name.clone(), entry(other)))
            .collect();
        let members = json!({"nodename": node.place.name, "cluster": {"name": "DLLL-CIAS", "quorate": u8::from(is_quorate)}, "nodelist": list});
        files::write_if_changed(
            &node.folder.join("etc/pve/.members"),
            members.to_string(),
            0o644,
        )?;
    }
    Ok(())
}
