use std::io::Write;
use std::time::Duration;

use cias_host::clock;
use cias_host::runner::{Output, Runner};
use cias_host::system::Sysroot;
use cias_host::testing::Tree;
use cias_host::testing::cluster::{join, put};
use cias_platform::cluster::testing::corosync_conf;
use cias_platform::programs::Pve9Fake;
use cias_platform::testing::mark_as_pve9;
use cias_site::Site;
use cias_site::testing::example_with;

use super::{TEMPLATE_PROBLEMS, TemplateMaker, record};

const DISKS: &str = "/mnt/mfs/a/images/9000";
const DOWNLOAD: &str = "/var/lib/vz/import/cias-download-deb.qcow2";
const BEGUN: &str = "/var/lib/cias/template-import.json";
const FINISHED: &str = "name: deb\nscsi0: a_mfs:9000/base-9000-disk-0.qcow2\ntemplate: 1\n";

fn site_with(keys: &str) -> Site {
    example_with(&format!(
        "[[template]]\nname = 'deb'\nvmid = 9000\nurl = 'http://192.0.2.1/a.img'\nchecksum = '{}'\n{keys}\n",
        "0".repeat(64)
    ))
}

fn config(node: &str) -> String {
    format!("/etc/pve/nodes/{node}/qemu-server/9000.conf")
}

/// The nodes `a` and `b` share this tree. Its `MooseFS` has 100 MiB left.
struct Cluster(Tree, Site);

impl Cluster {
    fn new() -> Self {
        let cluster = Self(
            Tree::from_text("/run/cias/\n/var/lib/cias/\n/proc/\n"),
            site_with(""),
        );
        cluster.set_online(1);
        mark_as_pve9(&cluster.0.root());
        cluster.put("/etc/pve/corosync.conf", &corosync_conf(&["a", "b"]));
        cluster.put(
            "/etc/pve/storage.cfg",
            "dir: a_mfs\n\tpath /mnt/mfs/a\n\tshared 1\n",
        );
        let now = clock::unix_now();
        let reports = ["a/a_mfs", "a/local", "b/a_mfs", "b/local"]
            .map(|storage| format!("pve-storage-9.0/{storage}:{now}:104857600:0\n"));
        cluster.put("/etc/pve/.rrd", &reports.concat());
        cluster
    }

    fn set_online(&self, state_of_a: u8) {
        join(self.0.path(), "b", 1, &[("a", state_of_a), ("b", 1)]);
    }

    fn put(&self, path: &str, text: &str) {
        put(&self.0.root().path(path), text);
    }

    /// The programs of `node`, whose download has a disk of so many MiB.
    fn programs(&self, node: &'static str, mib: u64) -> Pve9Fake {
        let root = self.0.root();
        let (for_qm, for_list, for_free) = (root.clone(), root.clone(), root.clone());
        let image = [[0; 24].as_slice(), &(mib << 20).to_be_bytes()].concat();
        Pve9Fake::default()
            .does("prlimit", move || put(&root.path(DOWNLOAD), &image))
            .does("qm create", move || {
                let number = for_qm.list_dir(DISKS).len();
                put(
                    &for_qm.path(&format!("{DISKS}/base-9000-disk-{number}.qcow2")),
                    "",
                );
                put(&for_qm.path(&config(node)), FINISHED);
            })
            .speaks(|mut mfsfileinfo| {
                let chunk = "chunk 0: 000000000000001A_00000001 / (id:26 ver:1)";
                writeln!(mfsfileinfo, "{DISKS}/base-9000-disk-0.qcow2:\n{chunk}").unwrap();
            })
            .answers("pvesm list", move |_| list_disks(&for_list))
            .answers("pvesm free", move |line| {
                let name = line.rsplit('/').next().unwrap().trim_end_matches('\'');
                std::fs::remove_file(for_free.path(DISKS).join(name)).unwrap();
                Output::default()
            })
    }

    /// One round of a new agent on the Master. Returns the state and the reason of its problem.
    fn run(&self, fake: &Pve9Fake, master: &str) -> String {
        self.run_with(&mut TemplateMaker::default(), fake, master)
    }

    fn run_with(&self, maker: &mut TemplateMaker, fake: &Pve9Fake, master: &str) -> String {
        let root = self.0.root();
        let system = fake.on(root.clone());
        // The agent logs an error, and goes on with the next round.
        if maker.run_as_master(&system, &self.1, master).is_ok() {
            assert!(!root.exists(DOWNLOAD));
        }
        let problem = TEMPLATE_PROBLEMS.read_or_default(&root).pop();
        problem.map_or_default(|it| {
            format!("{:?}{}", it.state, it.message.split_once("yet").unwrap().1)
        })
    }

    fn run_as_other_node(&self, fake: &Pve9Fake) {
        let system = fake.on(self.0.root());
        TemplateMaker::default().run_as_other_node(&system).unwrap();
    }

    fn assert_one_template(&self) {
        let root = self.0.root();
        let configs = ["a", "b"].map(|node| root.read_text(&config(node)).unwrap_or_default());
        assert_eq!(configs.concat(), FINISHED);
        assert_eq!(root.list_dir(DISKS), ["base-9000-disk-0.qcow2"]);
    }

    /// What a power cut leaves on `a` in the middle of `qm create`.
    fn interrupt_import(&self) {
        self.put(BEGUN, r#"{"node":"a","vmid":9000,"storage":"a_mfs"}"#);
        self.put(&format!("{DISKS}/vm-9000-disk-0.qcow2"), "");
        self.put(&config("a"), "lock: create\n");
    }
}

fn list_disks(root: &Sysroot) -> Output {
    let rows = root.list_dir(DISKS).into_iter();
    let rows: Vec<String> = rows
        .map(|name| format!("a_mfs:9000/{name} qcow2 images 1 9000\n"))
        .collect();
    Output {
        stdout: format!("Volid Format Type Size VMID\n{}", rows.concat()),
        ..Output::default()
    }
}

fn count(fake: &Pve9Fake, program: &str) -> usize {
    fake.lines()
        .iter()
        .filter(|line| line.starts_with(program))
        .count()
}

#[test]
fn a_template_is_made_once_and_stays_deleted() {
    let cluster = Cluster::new();
    assert_eq!(cluster.run(&cluster.programs("a", 50), "a"), "");
    cluster.assert_one_template();

    std::fs::remove_file(cluster.0.root().path(&config("a"))).unwrap();
    let fake = cluster.programs("b", 50);
    assert_eq!(cluster.run(&fake, "b"), "");
    assert_eq!(count(&fake, ""), 0);
}

#[test]
fn the_same_or_the_next_master_finishes_after_a_cut_at_each_command() {
    for point in 0..8 {
        for (next, is_first_online) in [("a", 1), ("b", 0)] {
            let cluster = Cluster::new();
            cluster.run(&cluster.programs("a", 1).cut_at(point), "a");
            cluster.set_online(is_first_online);
            assert_eq!(cluster.run(&cluster.programs(next, 1), next), "");
            cluster.assert_one_template();
        }
    }
}

#[test]
fn an_import_is_recorded_before_it_begins_and_forgotten_afterwards() {
    let cluster = Cluster::new();
    let root = cluster.0.root();
    let fake = Pve9Fake::default().does("qm create", move || assert!(root.exists(BEGUN)));
    let image = cluster.0.root().path(DOWNLOAD);
    let fake = fake.does("prlimit", move || put(&image, [0; 32]));
    cluster.run(&fake, "a");
    assert_eq!(count(&fake, "qm create"), 1);
    assert!(!cluster.0.root().exists(BEGUN));
}

#[test]
fn half_an_import_is_removed_only_when_nothing_writes_to_it() {
    let cluster = Cluster::new();
    cluster.interrupt_import();
    for writer in [
        "task UPID:a:1:2:3:qmcreate:9000:root@pam:\0".to_owned(),
        format!("/usr/bin/qemu-img\0convert\0{DOWNLOAD}\0/dev/san/vm-9000-disk-0\0"),
    ] {
        cluster.put("/proc/7/cmdline", &writer);
        let fake = cluster.programs("a", 1);
        assert_eq!(
            cluster.run(&fake, "a"),
            "Pending: an import is still running"
        );
        assert_eq!(count(&fake, ""), 0);
    }

    cluster.put("/proc/7/cmdline", "");
    assert_eq!(cluster.run(&cluster.programs("a", 1), "a"), "");
    cluster.assert_one_template();
}

#[test]
fn only_the_node_of_an_import_removes_it_even_if_that_is_offline() {
    let cluster = Cluster::new();
    cluster.interrupt_import();
    let (begun, on_a) = (cluster.0.root().path(BEGUN), cluster.0.path().join("on-a"));
    std::fs::rename(&begun, &on_a).unwrap();
    cluster.set_online(0);

    let fake = cluster.programs("b", 1);
    let wanted = format!("Pending: it waits for the node of {}", config("a"));
    assert!(cluster.run(&fake, "b").starts_with(&wanted));
    assert_eq!(count(&fake, ""), 0);

    std::fs::rename(&on_a, &begun).unwrap();
    cluster.run_as_other_node(&cluster.programs("a", 1));
    assert_eq!(cluster.run(&fake, "b"), "");
    cluster.assert_one_template();
}

#[test]
fn lvm_gets_the_image_as_a_volume_because_it_has_no_base_images() {
    let cluster = Cluster::new();
    cluster.put(
        "/etc/pve/storage.cfg",
        "lvm: a_mfs\n\tvgname san\n\tshared 1\n",
    );
    let fake = cluster.programs("a", 1);
    assert_eq!(cluster.run(&fake, "a"), "");
    let disk = "a_mfs:0,import-from=local:import/cias-download-deb.qcow2,discard=on ";
    assert!(fake.lines().join("\n").replace('\'', "").contains(disk));
}

#[test]
fn a_storage_that_nothing_defines_is_a_warning_at_once() {
    let mut cluster = Cluster::new();
    cluster.put("/etc/pve/storage.cfg", "");
    let declared = "storage = 'san'\n[[storage]]\nname = 'san'\ntype = 'lvm'\nvgname = 'san'";
    for (keys, wanted) in [
        ("", "Pending: it waits for the storage a_mfs"),
        (declared, "Pending: it waits for the storage san"),
        (
            "storage = 'amfs'",
            "Warning: the cluster has no storage amfs: correct template.storage",
        ),
    ] {
        cluster.1 = site_with(keys);
        assert_eq!(cluster.run(&cluster.programs("a", 1), "a"), wanted);
    }
}

#[test]
fn a_recovery_forgets_a_template_unless_it_was_changed() {
    for (text, is_kept) in [(FINISHED, false), ("name: deb\ntemplate: 1\n", true)] {
        let cluster = Cluster::new();
        let root = cluster.0.root();
        cluster.run(&cluster.programs("a", 1), "a");
        assert_eq!(record::untouched(&root).unwrap()[&config("a")].chunks, [26]);

        cluster.put(&config("a"), text);
        record::forget_untouched(&root).unwrap();
        assert_eq!(root.exists(&config("a")), is_kept);
        assert!(!record::is_made(&root, "deb").unwrap());
    }
}

#[test]
fn an_import_that_has_ended_unseen_counts() {
    let cluster = Cluster::new();
    cluster.interrupt_import();
    cluster.put(&config("a"), FINISHED);
    let fake = cluster.programs("a", 1);
    assert_eq!(cluster.run(&fake, "a"), "");
    assert_eq!(count(&fake, ""), 0);
    assert!(record::is_made(&cluster.0.root(), "deb").unwrap());
}

#[test]
fn a_guest_that_has_taken_the_vmid_of_an_import_keeps_its_disks() {
    for (node, text) in [
        ("a", "name: theirs\n"),
        ("a", "lock: clone\n"),
        ("b", "lock: create\n"),
    ] {
        let cluster = Cluster::new();
        cluster.interrupt_import();
        std::fs::remove_file(cluster.0.root().path(&config("a"))).unwrap();
        cluster.put(&config(node), text);

        let fake = cluster.programs("a", 1);
        assert_ne!(cluster.run(&fake, "a"), "");
        assert_eq!(count(&fake, ""), 0);
        assert_eq!(cluster.0.root().read_text(&config(node)).unwrap(), text);
    }
}

#[test]
fn each_obstacle_is_named_and_nothing_is_created() {
    let lone = corosync_conf(&["a"]);
    for (path, text, mib, reason) in [
        (
            "/etc/pve/nodes/b/lxc/9000.conf",
            "hostname: theirs\n",
            1,
            "another guest has",
        ),
        (
            "/etc/pve/nodes/b/qemu-server/9000.conf.dead",
            "",
            1,
            "another guest has",
        ),
        (
            "/mnt/mfs/a/images/9000/vm-9000-disk-0.raw",
            "",
            1,
            "the disk a_mfs:9000/",
        ),
        (
            "/etc/pve/storage.cfg",
            "dir: a_mfs\n\tpath /a\n",
            1,
            "a_mfs is not shared",
        ),
        ("/etc/pve/.rrd", "", 1, "it waits for the storage a_mfs"),
        (
            "/etc/pve/corosync.conf",
            &lone,
            1,
            "it waits for a second node",
        ),
        ("/var/lib/cias/recovering", "", 1, "`cias recover`"),
        (
            "/other",
            "",
            51,
            "it needs 102 MiB on a_mfs, which has 100 MiB",
        ),
    ] {
        let cluster = Cluster::new();
        cluster.put(path, text);
        let fake = cluster.programs("a", mib);
        let found = cluster.run(&fake, "a");
        assert!(found.contains(reason), "{path}: {found}");
        assert_eq!(count(&fake, "qm") + count(&fake, "pvesm free"), 0);
    }
}

#[test]
fn a_failed_download_is_repeated_seldom_although_pvesh_exits_with_0() {
    for (error, advice, attempts) in [
        ("download failed: exit code 8", "check template.url", 2),
        ("download failed: got signal 25", "only 50 MiB", 2),
        (
            "checksum mismatch: got 'a' != expect 'b'",
            "correct template.checksum",
            1,
        ),
    ] {
        let cluster = Cluster::new();
        let fake = Pve9Fake::default().fails("prlimit", 0, error);
        let mut maker = TemplateMaker::default();
        for minutes in [1, 60, 0] {
            let found = cluster.run_with(&mut maker, &fake, "a");
            assert!(found.contains(error) && found.contains(advice), "{found}");
            fake.sleep(Duration::from_mins(minutes)).unwrap();
        }
        assert_eq!(count(&fake, "prlimit"), attempts, "{error}");
        assert_eq!(count(&fake, "qm"), 0);
    }
}
