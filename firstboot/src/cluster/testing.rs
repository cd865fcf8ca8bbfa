//! A stand-in for tests: a node whose `pvecm`, cman and cluster file system are a few files in a
//! directory.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cias_election::founder::MachineId;
use cias_election::founder::ledger::{LedgerEntry, LedgerState};
use cias_host::system::Sysroot;
use cias_host::testing::cluster::{CLUSTER_NAME, conf, members};
use cias_host::testing::{Tree, cluster};
use cias_platform::programs::Fake;
use cias_site::testing::example_site;
use cias_site::{NodeIdentity, Site};

use super::ledger_store;
use crate::state::journal::{Journal, NodeRole};
use crate::state::step::Step;
use crate::state::step::tests::run_step_to_completion;

pub(super) const ADMIN_KEY: &str = "ssh-rsa ADMIN admin";

/// What the node's commands act on: its files, and the rest of the cluster.
#[derive(Clone)]
pub(super) struct SimulatedCluster {
    root: Sysroot,
    /// Do the others answer, so that there is quorum?
    has_others: Arc<AtomicBool>,
    /// Does `pvecm` end as soon as there is quorum, before its last files?
    ends_early: Arc<AtomicBool>,
}

impl SimulatedCluster {
    /// Makes the other nodes reachable or unreachable.
    pub(super) fn set_others_reachable(&self, do_answer: bool) {
        self.has_others.store(do_answer, Ordering::SeqCst);
    }

    /// Makes `pvecm` end too early from now on.
    pub(super) fn make_pvecm_end_early(&self) {
        self.ends_early.store(true, Ordering::SeqCst);
    }

    fn write(&self, path: &str, text: &str) {
        cluster::put(&self.root.path(path), text);
    }

    fn remove(&self, path: &str) {
        let path = self.root.path(path);
        let _ = fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path));
    }

    fn has(&self, path: &str) -> bool {
        self.root.exists(path)
    }

    /// Writes `/etc/pve/.members` as it would be now.
    fn update_members_file(&self) {
        if !self.has("/etc/pve/local") {
            return self.remove("/etc/pve/.members");
        }
        let quorate = u8::from(self.has("/run/cman") && self.has_others.load(Ordering::SeqCst));
        let shown = if self.has("/etc/pve/cluster.conf") {
            members("me", quorate, &[("me", quorate), ("m", quorate)])
        } else {
            r#"{"nodename": "me"}"#.to_owned()
        };
        self.write("/etc/pve/.members", &shown);
    }

    pub(super) fn start_filesystem(&self) {
        if !self.has("/var/lib/pve-cluster/config.db") {
            self.remove("/etc/pve");
            self.write("/var/lib/pve-cluster/config.db", "");
            if let Some(conf) = self.root.read_trimmed("/etc/cluster/cluster.conf") {
                self.write("/etc/pve/cluster.conf", &conf);
            }
            self.write("/etc/pve/priv/authorized_keys", "ssh-rsa OWN me\n");
        }
        if !self.has("/etc/pve/local") {
            std::os::unix::fs::symlink("nodes/me", self.root.path("/etc/pve/local")).unwrap();
        }
        if !self.has("/etc/pve/cluster.conf") {
            // As its start script does where that needs no quorum.
            self.update_certificates();
        }
        self.update_members_file();
    }

    /// `pvecm updatecerts`: leaves files alone that are there, even empty ones.
    fn update_certificates(&self) {
        for (name, text) in [
            ("key", "-----END RSA PRIVATE KEY-----\n"),
            ("pem", "-----END CERTIFICATE-----\n"),
        ] {
            let path = format!("/etc/pve/nodes/me/pve-ssl.{name}");
            if !self.has(&path) {
                self.write(&path, text);
            }
        }
        self.write("/etc/pve/priv/known_hosts", "|1|salt|hash ssh-rsa HOST\n");
    }

    /// The last steps of `pvecm create` and `pvecm add`.
    fn finish_pvecm(&self) {
        if self.ends_early.load(Ordering::SeqCst) {
            return;
        }
        self.update_certificates();
        let link = "/etc/ssh/ssh_known_hosts";
        self.remove(link);
        std::os::unix::fs::symlink("/etc/pve/priv/known_hosts", self.root.path(link)).unwrap();
    }

    fn stop_filesystem(&self) {
        self.remove("/etc/pve/local");
        self.update_members_file();
    }

    pub(super) fn start_cman(&self) {
        if self.has("/etc/cluster/cluster.conf") {
            self.write("/run/cman", "");
        }
        self.update_members_file();
    }

    fn stop_cman(&self) {
        self.remove("/run/cman");
        self.update_members_file();
    }

    /// What create and add have in common.
    fn configure(&self, nodes: &[&str]) {
        let own = self.root.path("/root/.ssh/authorized_keys");
        if !own.is_symlink() {
            fs::remove_file(&own).unwrap();
            // The worst case: the keys that were in it are not imported.
            std::os::unix::fs::symlink(self.root.path("/etc/pve/priv/authorized_keys"), own)
                .unwrap();
        }
        self.write("/var/lib/pve-cluster/corosync.authkey", "k");
        self.write("/etc/cluster/cluster.conf", &conf(nodes));
    }

    fn create(&self) {
        if self.has("/etc/pve/cluster.conf") || self.has("/var/lib/pve-cluster/corosync.authkey") {
            return;
        }
        self.configure(&["me"]);
        self.write("/etc/pve/cluster.conf", &conf(&["me"]));
        self.finish_pvecm();
        self.start_cman();
    }

    fn add(&self) {
        if [
            "/etc/pve/cluster.conf",
            "/var/lib/pve-cluster/corosync.authkey",
            "/run/cman",
        ]
        .iter()
        .any(|path| self.has(path))
        {
            return;
        }
        self.configure(&["m", "me"]);
        self.stop_filesystem();
        self.remove("/var/lib/pve-cluster/config.db");
        self.start_filesystem();
        self.start_cman();
        if self.has_others.load(Ordering::SeqCst) {
            self.finish_pvecm();
        }
    }

    /// Simulates a reboot after a power cut.
    pub(super) fn boot(&self) {
        self.stop_cman();
        self.stop_filesystem();
        self.start_filesystem();
        self.start_cman();
    }
}

pub(super) struct TestNode {
    tree: Tree,
    pub(super) cluster: SimulatedCluster,
    pub(super) site: Site,
    pub(super) identity: NodeIdentity,
}

impl TestNode {
    pub(super) fn new() -> Self {
        let tree = Tree::from_text(&format!(
            "/etc/hosts = 127.0.0.1 localhost\\n10.254.1.1 me.example.com me pvelocalhost\n\
             /root/.ssh/authorized_keys = {ADMIN_KEY}\n\
             /var/lib/pve-cluster/config.db = x\n/etc/pve/priv/authorized_keys = ssh-rsa OWN me\n\
             /etc/ssh/ssh_host_rsa_key.pub = ssh-rsa HOST root@me\n\
             /sys/class/net/eth0/device -> ../../../devices/pci0000:00/0000:00:03.0/virtio0\n\
             /sys/class/net/eth0/type = 1\n/sys/class/net/eth0/address = 52:54:00:00:00:01\n"
        ));
        let world = SimulatedCluster {
            root: tree.root(),
            has_others: Arc::new(AtomicBool::new(true)),
            ends_early: Arc::default(),
        };
        world.boot();
        let identity = NodeIdentity {
            address: [10, 254, 1, 1].into(),
            name: "me".into(),
            fqdn: "me.example.com".into(),
        };
        Self {
            tree,
            cluster: world,
            site: example_site(),
            identity,
        }
    }

    pub(super) fn root(&self) -> Sysroot {
        self.tree.root()
    }

    /// The node's commands, which change its [`SimulatedCluster`].
    pub(super) fn commands(&self) -> Fake {
        let does = |world: &SimulatedCluster, action: fn(&SimulatedCluster)| {
            let world = world.clone();
            move || action(&world)
        };
        let key = self.root().path("/root/.ssh/.id_rsa.cias-new");
        Fake::default()
            .fails("ethtool", 71, "no")
            .does(
                "pvecm create",
                does(&self.cluster, SimulatedCluster::create),
            )
            .does(
                "pvecm add 10.254.0.1",
                does(&self.cluster, SimulatedCluster::add),
            )
            .does(
                "pvecm updatecerts",
                does(&self.cluster, SimulatedCluster::update_certificates),
            )
            .does(
                "service pve-cluster start",
                does(&self.cluster, SimulatedCluster::start_filesystem),
            )
            .does(
                "service pve-cluster stop",
                does(&self.cluster, SimulatedCluster::stop_filesystem),
            )
            .does(
                "service pve-cluster restart",
                does(&self.cluster, |world| {
                    world.stop_filesystem();
                    world.start_filesystem();
                }),
            )
            .does(
                "service cman start",
                does(&self.cluster, SimulatedCluster::start_cman),
            )
            .does(
                "service cman stop remove",
                does(&self.cluster, SimulatedCluster::stop_cman),
            )
            .does("ssh-keygen -q", move || {
                fs::write(&key, "private").unwrap();
                fs::write(
                    key.with_file_name(".id_rsa.cias-new.pub"),
                    "ssh-rsa OWN me\n",
                )
                .unwrap();
            })
    }

    /// Runs a step once with those commands, as the engine does.
    pub(super) fn run(&self, step: &dyn Step, commands: &Fake) -> anyhow::Result<()> {
        run_step_to_completion(step, &commands.on(self.root()))?;
        Ok(())
    }

    /// Asserts that the node is a complete member.
    pub(super) fn assert_member(&self, context: &str) {
        let root = self.root();
        let found = super::membership::classify(
            &super::membership::ClusterObservation::read(&root),
            CLUSTER_NAME,
        );
        assert_eq!(
            found,
            super::membership::MembershipState::Complete,
            "{context}"
        );
        let keys = root.read_text("/etc/pve/priv/authorized_keys").unwrap();
        assert!(
            keys.lines().any(|line| line == ADMIN_KEY),
            "{context}: {keys}"
        );
        assert_eq!(
            super::last_cluster::read(&root).as_deref(),
            Some(CLUSTER_NAME),
            "{context}"
        );
    }

    /// Cuts the power before and after each command of `step` in turn. The next boot must make the
    /// node a member.
    pub(super) fn assert_survives_power_cuts(
        step: impl Fn(&Self) -> Box<dyn Step>,
        commands: impl Fn(&Self) -> Fake,
    ) {
        let whole = Self::new();
        let undisturbed = commands(&whole);
        whole.run(step(&whole).as_ref(), &undisturbed).unwrap();
        whole.assert_member("undisturbed");
        let count = undisturbed.lines().len();
        assert!(count >= 1);
        for at in 0..2 * count {
            let node = Self::new();
            let cut = node.run(step(&node).as_ref(), &commands(&node).cut_at(at));
            let context = format!("cut at {at} of {:?}", undisturbed.lines());
            assert!(cut.is_err(), "{context}");
            node.cluster.boot();
            let next = commands(&node);
            node.run(step(&node).as_ref(), &next)
                .unwrap_or_else(|error| panic!("{context}: {error:#}; {:?}", next.lines()));
            node.assert_member(&context);
        }
    }
}

/// A founder that is Master.
pub(crate) fn founding_master() -> (Tree, Site) {
    let tree = Tree::from_text(
        "/sys/class/net/eth0/device -> ../../../devices/pci0000:00/0000:00:03.0/virtio0\n\
         /sys/class/net/eth0/type = 1\n/sys/class/net/eth0/address = 52:54:00:00:00:01\n",
    );
    let site = example_site();
    write_members(&tree, 1);
    let identity = site.founder_identity(None);
    Journal::open(&tree.root())
        .unwrap()
        .update(|state| {
            state.role = Some(NodeRole::Founder);
            state.identity = Some(identity.clone());
        })
        .unwrap();
    add_to_ledger(&tree, identity, 1, LedgerState::Member);
    (tree, site)
}

/// Writes `.members` for a cluster of one node.
pub(crate) fn write_members(tree: &Tree, quorate: u8) {
    cluster::join(tree.path(), "me", quorate, &[("me", 1)]);
}

/// Enters a server into the ledger. Its MAC address ends in `last_octet`.
pub(crate) fn add_to_ledger(
    tree: &Tree,
    identity: NodeIdentity,
    last_octet: u8,
    state: LedgerState,
) {
    std::fs::create_dir_all(tree.root().path("/run/cias")).unwrap();
    let machine = MachineId::from_macs(&[format!("52:54:00:00:00:{last_octet:02x}")]).unwrap();
    ledger_store::update(&tree.root(), |ledger| {
        ledger.insert(LedgerEntry {
            machine,
            state,
            identity,
            serial: None,
        })
    })
    .unwrap();
}
