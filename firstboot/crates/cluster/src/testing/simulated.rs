//! A stand-in for tests: a node whose `pvecm`, cman or corosync, and cluster file system are a few
//! files in a directory.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cias_host::runner::fake::{FakeRunner, ProgramTable};
use cias_host::system::Sysroot;
use cias_host::testing::Tree;
use cias_host::testing::cluster::{self, CLUSTER_NAME, conf, members};
use cias_platform::Platform;
use cias_platform::cluster::ClusterStack;
use cias_platform::cluster::testing::corosync_conf;
use cias_platform::programs::{Fake, Pve9Fake};
use cias_site::testing::example_site;
use cias_state::node::Node;
use cias_state::step::Step;
use cias_state::testing::run_step_to_completion;

/// Exists while cman or corosync runs.
pub(crate) const DAEMON_RUNS: &str = "/run/cman";

pub(crate) const ADMIN_KEY: &str = "ssh-rsa ADMIN admin";

/// What the node's commands act on: its files, and the rest of the cluster.
#[derive(Clone)]
pub(crate) struct SimulatedCluster {
    root: Sysroot,
    /// Do the others answer, so that there is quorum?
    has_others: Arc<AtomicBool>,
    /// Does `pvecm` end as soon as there is quorum, before its last files?
    ends_early: Arc<AtomicBool>,
}

impl SimulatedCluster {
    /// Makes the other nodes reachable or unreachable.
    pub(crate) fn set_others_reachable(&self, do_answer: bool) {
        self.has_others.store(do_answer, Ordering::SeqCst);
    }

    /// Makes `pvecm` end too early from now on.
    pub(crate) fn make_pvecm_end_early(&self) {
        self.ends_early.store(true, Ordering::SeqCst);
    }

    fn stack(&self) -> &'static ClusterStack {
        cias_platform::cluster::of(&self.root)
    }

    fn is_pve9(&self) -> bool {
        Platform::of(&self.root) == Platform::Pve9
    }

    fn conf(&self, nodes: &[&str]) -> String {
        if self.is_pve9() {
            corosync_conf(nodes)
        } else {
            conf(nodes)
        }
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
        let quorate = u8::from(self.has(DAEMON_RUNS) && self.has_others.load(Ordering::SeqCst));
        let shown = if self.has(self.stack().shared_conf) {
            members("me", quorate, &[("me", quorate), ("m", quorate)])
        } else {
            r#"{"nodename": "me"}"#.to_owned()
        };
        self.write("/etc/pve/.members", &shown);
    }

    pub(crate) fn start_filesystem(&self) {
        if !self.has("/var/lib/pve-cluster/config.db") {
            self.remove("/etc/pve");
            self.write("/var/lib/pve-cluster/config.db", "");
            if let Some(conf) = self.root.read_trimmed(self.stack().local_conf) {
                self.write(self.stack().shared_conf, &conf);
            }
            self.write("/etc/pve/priv/authorized_keys", "ssh-rsa OWN me\n");
        }
        if !self.has("/etc/pve/local") {
            std::os::unix::fs::symlink("nodes/me", self.root.path("/etc/pve/local")).unwrap();
        }
        if !self.has(self.stack().shared_conf) {
            // As its start script does where that needs no quorum. On Proxmox VE 9, a node whose
            // pveproxy has not started yet has none of these files.
            if !self.is_pve9() {
                self.update_certificates();
            }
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
        self.write(
            &self.stack().driver.known_hosts_file("me"),
            "|1|salt|hash ssh-rsa HOST\n",
        );
    }

    /// The last steps of `pvecm create` and `pvecm add`.
    fn finish_pvecm(&self) {
        if self.ends_early.load(Ordering::SeqCst) {
            return;
        }
        self.update_certificates();
        let Some(link) = self.stack().known_hosts_link else {
            return;
        };
        self.remove(link);
        std::os::unix::fs::symlink("/etc/pve/priv/known_hosts", self.root.path(link)).unwrap();
    }

    fn stop_filesystem(&self) {
        self.remove("/etc/pve/local");
        self.update_members_file();
    }

    pub(crate) fn start_daemon(&self) {
        if self.has(self.stack().local_conf) {
            self.write(DAEMON_RUNS, "");
        }
        self.update_members_file();
    }

    fn stop_daemon(&self) {
        self.remove(DAEMON_RUNS);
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
        self.write(self.stack().key_file, "k");
        self.write(self.stack().local_conf, &self.conf(nodes));
    }

    fn create(&self) {
        if self.has(self.stack().shared_conf) || self.has(self.stack().key_file) {
            return;
        }
        self.configure(&["me"]);
        self.write(self.stack().shared_conf, &self.conf(&["me"]));
        self.finish_pvecm();
        if self.is_pve9() {
            // Only `pvecm add` and `pvecm updatecerts` write this file.
            self.remove(&self.stack().driver.known_hosts_file("me"));
        }
        self.start_daemon();
    }

    fn add(&self) {
        if [self.stack().shared_conf, self.stack().key_file, DAEMON_RUNS]
            .iter()
            .any(|path| self.has(path))
        {
            return;
        }
        self.configure(&["m", "me"]);
        self.stop_filesystem();
        self.remove("/var/lib/pve-cluster/config.db");
        self.start_filesystem();
        self.start_daemon();
        if self.has_others.load(Ordering::SeqCst) {
            self.finish_pvecm();
        }
    }

    /// Simulates a reboot after a power cut.
    pub(crate) fn boot(&self) {
        self.stop_daemon();
        self.stop_filesystem();
        self.start_filesystem();
        self.start_daemon();
    }
}

pub(crate) struct TestNode {
    tree: Tree,
    pub(crate) cluster: SimulatedCluster,
    pub(crate) context: Node,
}

impl TestNode {
    pub(crate) fn new() -> Self {
        Self::on(Platform::Pve3)
    }

    pub(crate) fn on(platform: Platform) -> Self {
        let tree = Tree::from_text(&format!(
            "/etc/hosts = 127.0.0.1 localhost\\n10.254.1.1 me.example.com me pvelocalhost\n\
             /root/.ssh/authorized_keys = {ADMIN_KEY}\n\
             /var/lib/pve-cluster/config.db = x\n/etc/pve/priv/authorized_keys = ssh-rsa OWN me\n\
             /etc/ssh/ssh_host_rsa_key.pub = ssh-rsa HOST root@me\n\
             /sys/class/net/eth0/device -> ../../../devices/pci0000:00/0000:00:03.0/virtio0\n\
             /sys/class/net/eth0/type = 1\n/sys/class/net/eth0/address = 52:54:00:00:00:01\n"
        ));
        if platform == Platform::Pve9 {
            cias_platform::testing::mark_as_pve9(&tree.root());
        }
        let world = SimulatedCluster {
            root: tree.root(),
            has_others: Arc::new(AtomicBool::new(true)),
            ends_early: Arc::default(),
        };
        world.boot();
        let node = Node::example(example_site()).named("me", [10, 254, 1, 1]);
        Self {
            context: node.on(tree.root()),
            tree,
            cluster: world,
        }
    }

    pub(crate) fn root(&self) -> Sysroot {
        self.tree.root()
    }

    /// The node's commands, which change its [`SimulatedCluster`].
    pub(crate) fn commands(&self) -> Fake {
        self.common_commands(Fake::default(), "pvecm add 10.254.0.1")
            .does(
                "service pve-cluster start",
                self.effect(SimulatedCluster::start_filesystem),
            )
            .does(
                "service pve-cluster stop",
                self.effect(SimulatedCluster::stop_filesystem),
            )
            .does(
                "service pve-cluster restart",
                self.effect(|world| {
                    world.stop_filesystem();
                    world.start_filesystem();
                }),
            )
            .does(
                "service cman start",
                self.effect(SimulatedCluster::start_daemon),
            )
            .does(
                "service cman stop remove",
                self.effect(SimulatedCluster::stop_daemon),
            )
    }

    /// As [`TestNode::commands`] on Proxmox VE 9, where the unit of pmxcfs wants that of corosync.
    pub(crate) fn pve9_commands(&self) -> Pve9Fake {
        let start = |world: &SimulatedCluster| {
            world.start_filesystem();
            world.start_daemon();
        };
        self.common_commands(Pve9Fake::default(), "pvecm add 10.254.0.1 --use_ssh 1")
            .does("systemctl start pve-cluster", self.effect(start))
            .does("systemctl restart pve-cluster", self.effect(start))
            .does(
                "systemctl stop pve-cluster",
                self.effect(SimulatedCluster::stop_filesystem),
            )
            .does(
                "systemctl start corosync",
                self.effect(SimulatedCluster::start_daemon),
            )
            .does(
                "systemctl stop corosync",
                self.effect(SimulatedCluster::stop_daemon),
            )
    }

    fn effect(&self, action: fn(&SimulatedCluster)) -> impl Fn() + Send + Sync + 'static {
        let world = self.cluster.clone();
        move || action(&world)
    }

    fn common_commands<T: ProgramTable>(&self, fake: FakeRunner<T>, join: &str) -> FakeRunner<T> {
        let key = self.root().path("/root/.ssh/.id_rsa.cias-new");
        fake.fails("ethtool", 71, "no")
            .does("pvecm create", self.effect(SimulatedCluster::create))
            .does(join, self.effect(SimulatedCluster::add))
            .does(
                "pvecm updatecerts",
                self.effect(SimulatedCluster::update_certificates),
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
    pub(crate) fn run(
        &self,
        step: &dyn Step,
        commands: &FakeRunner<impl ProgramTable>,
    ) -> anyhow::Result<()> {
        run_step_to_completion(step, &commands.on(self.root()))?;
        Ok(())
    }

    /// Asserts that the node is a complete member.
    pub(crate) fn assert_member(&self, context: &str) {
        let root = self.root();
        let found = crate::membership::classify(
            &crate::membership::ClusterObservation::read(&root),
            CLUSTER_NAME,
        );
        assert_eq!(
            found,
            crate::membership::MembershipState::Complete,
            "{context}"
        );
        let keys = root.read_text("/etc/pve/priv/authorized_keys").unwrap();
        assert!(
            keys.lines().any(|line| line == ADMIN_KEY),
            "{context}: {keys}"
        );
        assert_eq!(
            crate::last_cluster::read(&root).as_deref(),
            Some(CLUSTER_NAME),
            "{context}"
        );
    }

    /// Cuts the power before and after each command of `step` in turn. The next boot must make the
    /// node a member.
    pub(crate) fn assert_survives_power_cuts<T: ProgramTable>(
        platform: Platform,
        step: impl Fn(&Self) -> Box<dyn Step>,
        commands: impl Fn(&Self) -> FakeRunner<T>,
    ) {
        let whole = Self::on(platform);
        let undisturbed = commands(&whole);
        whole.run(step(&whole).as_ref(), &undisturbed).unwrap();
        whole.assert_member("undisturbed");
        let count = undisturbed.lines().len();
        assert!(count >= 1);
        for at in 0..2 * count {
            let node = Self::on(platform);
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
