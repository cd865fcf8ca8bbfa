//! Files of a Proxmox VE 9 cluster for tests.

use cias_host::system::Sysroot;
use cias_host::testing::cluster::{CLUSTER_NAME, put};

/// A `corosync.conf` as `pvecm` writes it.
pub fn corosync_conf(nodes: &[&str]) -> String {
    let mut text = String::from("logging {\n  debug: off\n  to_syslog: yes\n}\n\nnodelist {\n");
    for (id, name) in (1..).zip(nodes) {
        let node = format!(
            "  node {{\n    name: {name}\n    nodeid: {id}\n    quorum_votes: 1\n    \
             ring0_addr: 10.254.0.{id}\n  }}\n"
        );
        text.push_str(&node);
    }

    format!(
        "{text}}}\n\nquorum {{\n  provider: corosync_votequorum\n}}\n\ntotem {{\n  \
         cluster_name: {CLUSTER_NAME}\n  config_version: 1\n  interface {{\n    linknumber: 0\n  }}\n  \
         version: 2\n}}\n\n"
    )
}

/// Installs the unit of `service`, and has it start at boot.
///
/// # Panics
///
/// If the tree cannot be written.
pub fn add_enabled_unit(root: &Sysroot, service: &str) {
    let unit = format!("/usr/lib/systemd/system/{service}.service");
    put(&root.path(&unit), "[Service]\n");

    let wants = root.path("/etc/systemd/system/multi-user.target.wants");
    cias_host::files::create_dir(&wants, 0o755).expect("the tree is writable");
    cias_host::files::symlink(&wants.join(format!("{service}.service")), &unit)
        .expect("the tree is writable");
}
