//! Fixtures for tests of the networks besides the LAN.

use std::net::Ipv4Addr;

use cias_host::files;
use cias_host::system::Sysroot;
use cias_host::testing::Tree;
use cias_host::testing::cluster::{members, put};
use cias_platform::cluster::testing::corosync_conf;
use cias_platform::programs::Pve9Fake;
use cias_site::testing::example_with;
use cias_site::{NodeIdentity, Site};

use crate::peers::{ClusterPeer, PEERS_FILE};
use crate::site_file::pending_network::{self, PENDING_NETWORK, PendingNetwork};

pub const NODE_A: Ipv4Addr = Ipv4Addr::new(10, 254, 0, 1);

pub const NODE_B: Ipv4Addr = Ipv4Addr::new(10, 254, 0, 2);

pub const LOCAL_CONF: &str = "/etc/corosync/corosync.conf";

/// A site with one network, which has `more` keys.
pub fn site(more: &str) -> Site {
    example_with(&format!(
        "[[networks]]\nname = 'back'\nports = ['ixgbe']\nsubnet = '172.16.0.0/16'\n{more}\n"
    ))
}

pub fn identity() -> NodeIdentity {
    NodeIdentity {
        address: NODE_A,
        name: "a".into(),
        fqdn: "a.example.com".into(),
    }
}

/// The commands of node `a`, on which all is well.
pub fn commands() -> Pve9Fake {
    Pve9Fake::default().prints(
        "ip addr show up",
        "    inet 10.254.0.1/8 scope global vmbr0\n    inet 172.16.0.1/16 scope global bond1\n",
    )
}

/// The files of node `a` in a cluster with `b`, and with two links.
pub fn two_nodes(b_online: u8) -> Tree {
    let tree = Tree::from_text("/etc/pve/local -> nodes/a\n/etc/pve/nodes/a/\n/run/cias/\n");
    let root = tree.root();
    cias_platform::testing::mark_as_pve9(&root);

    let conf = corosync_conf(&["a", "b"])
        .replace("nodeid: 1", "nodeid: 1\nring1_addr: 172.16.0.1")
        .replace("nodeid: 2", "nodeid: 2\nring1_addr: 172.16.0.2");
    put(&root.path(LOCAL_CONF), conf);
    put(
        &root.path("/etc/pve/.members"),
        members("a", 1, &[("a", 1), ("b", b_online)]),
    );
    let peers = [("a", NODE_A), ("b", NODE_B)].map(|(name, address)| ClusterPeer {
        name: name.into(),
        address,
        keys: None,
        in_maintenance: false,
    });
    put(&root.path(PEERS_FILE), serde_json::to_vec(&peers).unwrap());
    tree
}

/// Has each of the nodes `a` and `b` await a reboot for one key.
pub fn await_reboots(root: &Sysroot, [of_a, of_b]: [&str; 2]) {
    files::create_dir(&root.path("/var/lib/cias"), 0o755).unwrap();
    for (name, key) in [("b", of_b), ("a", of_a)] {
        let pending = PendingNetwork {
            keys: [key.to_owned()].into(),
            before: String::new(),
            after: String::new(),
        };
        PENDING_NETWORK.write(root, &pending).unwrap();
        pending_network::publish(root, name).unwrap();
    }
}
