//! The rules of docs/concepts/failover.md on the executor, with a power cut at each of its writes
//! and commands, and a failure of each command.
//!
//! Stand-in: [`Node`] imitates `pct` and LVM of Proxmox VE 9 on two nodes that share `/etc/pve`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use anyhow::Result;
use cias_host::failpoint;
use cias_host::runner::{Command, Output, Runner};
use cias_host::system::{Sysroot, System};
use cias_host::testing::Tree;
use cias_host::testing::cluster::join;
use cias_platform::guests::GuestKind::Lxc;
use cias_platform::guests::config;
use cias_platform::programs::Pve9Fake;
use cias_platform::testing::mark_as_pve9;

use super::executor::{self, MoveExecutor, MoveLock};
use super::{MoveRecord, revert_steps};
use crate::restore::restore_tests::{cluster, put};
use crate::{GuestMove, MoveMethod, moves};

const ID: u32 = 101;
const ARCHIVE: &str = "/mnt/mfs/a/dump/vzdump-lxc-101-2026_01_08-02_00_01.tar.zst";
const LOCAL_CONFIG: &str = "hostname: web\nrootfs: local-lvm:vm-101-disk-0\n";
const SHARED_CONFIG: &str = "hostname: web\nrootfs: a_mfs:101/vm-101-disk-0.raw\n";
const PLACEHOLDER: &str = "lock: create\nmeta: rtime=1,uid=a\n\n[PENDING]\nmeta: uid=b\n";
const DISK: &str = "pve/vm-101-disk-0";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    Migration,
    SharedFailover,
    RestoringFailover,
    Removal,
    Rebuild,
    Revert,
}

#[derive(Default)]
struct State {
    running_on: BTreeSet<String>,
    /// The content of each logical volume, by node and name.
    volumes: BTreeMap<(String, String), &'static str>,
    /// The commands that begin with this fail. It begins with the node.
    failing: Option<&'static str>,
}

struct Cluster {
    tree: Tree,
    state: Mutex<State>,
    clock: Pve9Fake,
}

struct Node<'a> {
    cluster: &'a Cluster,
    name: &'a str,
}

impl Node<'_> {
    /// Returns the command's output, or `None` if it fails.
    fn imitate(&self, line: &str) -> Option<String> {
        let root = self.cluster.root();
        let mut state = self.cluster.state.lock().unwrap();
        let here = |volume: &str| (self.name.to_owned(), volume.to_owned());
        let config = root.path(&Lxc.config_file(self.name, ID));
        let is_running = state.running_on.contains(self.name);
        if state
            .failing
            .is_some_and(|start| format!("{} {line}", self.name).starts_with(start))
        {
            return None;
        }

        match line.split(' ').collect::<Vec<_>>()[..] {
            ["pct", "list"] if is_running => return Some(format!("{ID} running web")),
            ["pct", "list"] => {}
            ["pct", "start", _] => {
                assert!(
                    config.exists() && state.running_on.is_empty(),
                    "it runs twice"
                );
                state.running_on.insert(self.name.to_owned());
            }
            ["pct", "shutdown", ..] => state.running_on.retain(|node| node != self.name),
            ["pct", "migrate", _, to] if !is_running => {
                let data = state.volumes.remove(&here(DISK)).unwrap();
                state.volumes.insert((to.to_owned(), DISK.to_owned()), data);
                std::fs::rename(config, root.path(&Lxc.config_file(to, ID))).unwrap();
            }
            ["pct", "restore", .., "-force", "1"] => {
                assert_eq!(std::fs::read_to_string(&config).unwrap(), "");
                std::fs::write(&config, PLACEHOLDER).unwrap();
                drop(state);
                failpoint::hit("during a restore");
                let mut state = self.cluster.state.lock().unwrap();
                assert_eq!(state.volumes.insert(here(DISK), "backup"), None);
                std::fs::write(config, LOCAL_CONFIG).unwrap();
            }
            ["tar", ..] => return Some(LOCAL_CONFIG.to_owned()),
            ["lvs", ..] => {
                let own = state.volumes.keys().filter(|(node, _)| node == self.name);
                return Some(
                    own.map(|(_, name)| name.as_str())
                        .collect::<Vec<_>>()
                        .join("\n"),
                );
            }
            ["lvrename", from, to] if !is_running => {
                let data = state.volumes.remove(&here(from)).unwrap();
                assert_eq!(state.volumes.insert(here(to), data), None);
            }
            _ => panic!("{} must not run `{line}` now", self.name),
        }
        Some(String::new())
    }
}

impl Runner for Node<'_> {
    fn output(&self, command: &Command) -> Result<Output> {
        failpoint::hit("before a command");
        let stdout = self.imitate(&command.line());
        failpoint::hit("after a command");
        Ok(Output {
            code: if stdout.is_some() { 0 } else { 255 },
            stdout: stdout.unwrap_or_default(),
            stderr: String::new(),
        })
    }

    fn now(&self) -> Duration {
        self.cluster.clock.now()
    }

    fn sleep(&self, pause: Duration) -> Result<()> {
        self.cluster.clock.sleep(pause)
    }
}

impl Cluster {
    /// A cluster in which the node `a` has the guest, and the move of this `case`.
    fn new(case: Case, stays_off: bool) -> (Self, GuestMove) {
        let cluster = Self {
            tree: cluster(),
            state: Mutex::default(),
            clock: Pve9Fake::default(),
        };
        let root = cluster.root();
        join(cluster.tree.path(), "b", 1, &[("a", 1), ("b", 1)]);
        mark_as_pve9(&root);
        put(
            &root,
            "/etc/pve/storage.cfg",
            "dir: a_mfs\n\tpath /mnt/mfs/a\n\tshared\n\nlvmthin: local-lvm\n\tvgname pve\n",
        );
        put(&root, ARCHIVE, "");
        std::fs::create_dir_all(root.path(&Lxc.config_dir("b"))).unwrap();

        let method = match case {
            Case::Migration => MoveMethod::Migrate,
            Case::SharedFailover => MoveMethod::Shared,
            Case::RestoringFailover | Case::Removal | Case::Rebuild => {
                MoveMethod::Restore(ARCHIVE.to_owned())
            }
            Case::Revert => {
                cluster.create_guest("b", "earlier");
                let from_b = MoveRecord::automatic(GuestMove {
                    kind: Lxc,
                    ..GuestMove::new(ID, "b", "a", MoveMethod::Shared)
                });
                let copy = cluster.on("b", |executor| {
                    let name = "101-20260101T000000Z-b";
                    revert_steps::set_present_copy_aside(executor.system, &from_b, name)
                });
                MoveMethod::Revert(copy.unwrap().name)
            }
        };
        let mut planned = GuestMove {
            kind: Lxc,
            stays_off,
            ..GuestMove::new(ID, "a", "b", method)
        };

        match case {
            Case::SharedFailover => put(&root, &Lxc.config_file("a", ID), SHARED_CONFIG),
            Case::Rebuild => {
                put(&root, &Lxc.config_file("a", ID), LOCAL_CONFIG);
                "a".clone_into(&mut planned.to);
                planned.lost_disks = vec!["local-lvm:vm-101-disk-0".to_owned()];
            }
            _ => cluster.create_guest("a", "newest"),
        }
        if matches!(case, Case::Migration | Case::Revert) && !stays_off {
            cluster
                .state
                .lock()
                .unwrap()
                .running_on
                .insert("a".to_owned());
        }
        (cluster, planned)
    }

    fn root(&self) -> Sysroot {
        self.tree.root()
    }

    fn create_guest(&self, node: &str, data: &'static str) {
        put(&self.root(), &Lxc.config_file(node, ID), LOCAL_CONFIG);
        self.state
            .lock()
            .unwrap()
            .volumes
            .insert((node.to_owned(), DISK.to_owned()), data);
    }

    fn owner(&self) -> Option<String> {
        config::find_guest(&self.root(), ID)
            .unwrap()
            .map(|(node, _)| node)
    }

    fn on<T>(&self, name: &str, work: impl FnOnce(&MoveExecutor) -> T) -> T {
        let node = Node {
            cluster: self,
            name,
        };
        work(&MoveExecutor {
            system: &System::new(self.root(), &node),
            own_name: name,
            gateway: None,
        })
    }

    fn begin(&self, case: Case, planned: &GuestMove) {
        let root = self.root();
        if matches!(case, Case::SharedFailover | Case::RestoringFailover) {
            let guest = config::GuestConfig::read(&root, &Lxc.config_file("a", ID)).unwrap();
            return MoveRecord::automatic(planned.clone())
                .take_guest(&root, guest.disk_sharing)
                .unwrap();
        }
        let lock = MoveLock::wait_for(&root, ID).unwrap();
        self.on("a", |executor| executor.begin(&lock, planned))
            .unwrap();
    }

    /// Does the next step, and returns whether there was one.
    fn step(&self) -> bool {
        let root = self.root();
        let Some(record) = moves::find_open(&root, ID).unwrap() else {
            return false;
        };
        let Some((node, _)) = executor::next_step(&root, &record).unwrap() else {
            return false;
        };
        let lock = MoveLock::wait_for(&root, ID).unwrap();
        self.on(node, |executor| executor.advance(&lock)).unwrap();
        true
    }

    fn run_to_end(&self) {
        assert!((0..20).any(|_| !self.step()), "the move does not end");
    }
}

/// Makes a move with a cut at `point`, and with a second one, which `seed` places, while it recovers.
/// Returns whether the first was reached.
fn check_rules(
    case: Case,
    stays_off: bool,
    failing: Option<&'static str>,
    point: usize,
    seed: u64,
) -> bool {
    let label =
        format!("{case:?}, stays off: {stays_off}, {failing:?} fails, point {point}, seed {seed}");
    let (cluster, planned) = Cluster::new(case, stays_off);
    let mut state = cluster.state.lock().unwrap();
    state.failing = failing;
    let data_before: BTreeSet<&str> = state.volumes.values().copied().collect();
    let was_running = !state.running_on.is_empty();
    drop(state);

    let was_cut = failpoint::cut_at(point, || {
        cluster.begin(case, &planned);
        cluster.run_to_end();
    });
    // Either the process was killed, or the power went and took the guest along.
    let mut rng = fastrand::Rng::with_seed(seed);
    let is_open = moves::find_open(&cluster.root(), ID).unwrap().is_some();
    if is_open && case != Case::Revert && rng.bool() {
        cluster.state.lock().unwrap().running_on.clear();
    }
    failpoint::cut_at(rng.usize(..40), || cluster.run_to_end());
    cluster.run_to_end();

    let state = cluster.state.lock().unwrap();
    let owner = cluster
        .owner()
        .unwrap_or_else(|| panic!("{label}: no node has it"));
    let record = moves::find(&cluster.root(), ID).unwrap();
    let has_succeeded =
        record.is_some_and(|record| record.outcome.is_some() && record.failure.is_none());
    assert!(was_cut || has_succeeded == failing.is_none(), "{label}");
    assert_eq!(
        &owner,
        if has_succeeded {
            &planned.to
        } else {
            &planned.from
        },
        "{label}"
    );

    let data_after: BTreeSet<&str> = state.volumes.values().copied().collect();
    assert!(
        data_after.is_superset(&data_before),
        "{label}: {data_after:?}"
    );
    let wanted_data = match (case, has_succeeded) {
        (Case::SharedFailover, _) | (Case::Rebuild, false) => None,
        (Case::Migration, _) | (_, false) => Some("newest"),
        (Case::Revert, true) => Some("earlier"),
        (_, true) => Some("backup"),
    };
    assert_eq!(
        state
            .volumes
            .get(&(owner.clone(), DISK.to_owned()))
            .copied(),
        wanted_data,
        "{label}"
    );

    let should_run = if has_succeeded {
        !stays_off
    } else {
        was_running
    };
    assert_eq!(
        state.running_on,
        should_run.then_some(owner).into_iter().collect(),
        "{label}"
    );
    was_cut
}

fn check_each_point(case: Case, stays_off: bool, failures: &[&'static str]) {
    let mut seeds = fastrand::Rng::with_seed(1);
    for failing in failures.iter().copied().map(Some).chain([None]) {
        let mut point = 0;
        while check_rules(case, stays_off, failing, point, seeds.u64(..)) {
            point += 1;
        }
        assert!(point > 5, "{case:?} has only {point} points");
    }
}

#[test]
fn a_migration_ends_with_the_guest_as_it_was_on_one_of_the_nodes() {
    check_each_point(
        Case::Migration,
        false,
        &["a pct shutdown", "a pct migrate", "b pct start"],
    );
    check_each_point(Case::Migration, true, &["a pct migrate"]);
}

#[test]
fn a_failover_starts_the_guest_once_or_gives_it_back() {
    check_each_point(Case::SharedFailover, false, &["b pct start"]);
    check_each_point(
        Case::RestoringFailover,
        false,
        &["b tar", "b pct restore", "b pct start"],
    );
}

#[test]
fn a_requested_restore_is_finished_or_leaves_the_guest_where_it_was() {
    for stays_off in [false, true] {
        check_each_point(Case::Removal, stays_off, &["b pct restore"]);
        check_each_point(Case::Rebuild, stays_off, &["a pct restore"]);
    }
}

#[test]
fn a_revert_keeps_both_copies_and_runs_one() {
    check_each_point(
        Case::Revert,
        false,
        &[
            "a pct shutdown",
            "a lvs",
            "a lvrename",
            "b lvs",
            "b lvrename",
        ],
    );
}

#[test]
fn a_guest_that_is_destroyed_after_its_restore_does_not_come_back() {
    for case in [Case::RestoringFailover, Case::Removal, Case::Rebuild] {
        let (cluster, planned) = Cluster::new(case, false);
        let root = cluster.root();
        cluster.begin(case, &planned);
        while moves::find(&root, ID).unwrap().unwrap().notes.is_none() {
            assert!(cluster.step());
        }

        std::fs::remove_file(root.path(&Lxc.config_file(&planned.to, ID))).unwrap();
        cluster.run_to_end();

        assert_eq!(cluster.owner(), None, "{case:?}");
    }
}

#[test]
fn a_damaged_record_is_an_error_for_its_guest_alone() {
    let tree = cluster();
    put(&tree.root(), "/etc/pve/priv/cias/moves/101", "{");
    assert_eq!(moves::open(&tree.root()).unwrap(), []);
    let error = moves::find(&tree.root(), ID).unwrap_err();
    assert!(
        error.to_string().contains("moves/101 is damaged"),
        "{error}"
    );
}

#[test]
fn a_migration_has_no_step_left_once_its_guest_is_on_a_third_node() {
    let tree = cluster();
    put(&tree.root(), &config::vm_config_file("c", ID), "name: web");
    let record = MoveRecord::commanded(GuestMove::new(ID, "a", "b", MoveMethod::MigrateLive));
    assert_eq!(executor::next_step(&tree.root(), &record).unwrap(), None);
}

#[test]
fn a_late_revert_goes_on_only_if_the_guest_is_set_aside_already() {
    for (steps, node) in [(0, "a"), (1, "a"), (2, "b")] {
        let (cluster, planned) = Cluster::new(Case::Revert, false);
        let root = cluster.root();
        cluster.begin(Case::Revert, &planned);
        for _ in 0..steps {
            assert!(cluster.step());
        }
        let mut record = moves::find(&root, ID).unwrap().unwrap();
        *record.requested_at.as_mut().unwrap() -= Duration::from_hours(1);
        record.write(&root).unwrap();

        cluster.run_to_end();

        assert_eq!(cluster.owner().unwrap(), node);
        assert!(cluster.state.lock().unwrap().running_on.contains(node));
        assert_eq!(moves::open(&root).unwrap(), []);
    }
}
