//! Makes several migrations at once. Most of a small guest's move is spent waiting for Proxmox VE,
//! whereas large copies would only share one link.
//!
//! ha-manager takes up to 20 s to begin a migration, and as long to report its end. So its moves are
//! requested ahead, and wait in its queue, from which they cannot be withdrawn.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::resume_unwind;
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use anyhow::Result;
use cias_cluster::voting::view::ElectorView;
use cias_election::master::guest_lease::GUEST_LEASE;
use cias_guests::obstacles::has_ha_rules;
use cias_guests::{GuestMove, moves};
use cias_host::clock;
use cias_host::logging::Destination;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_platform::cluster::liveness;
use cias_platform::guests::ha;
use cias_platform::network::migration::{self, MigrationLimits};

/// How much the migrations under way may copy together. A larger one runs alone.
pub(crate) const MAX_BYTES_AT_ONCE: u64 = 16 << 30;

/// A move of 5 s is open for up to 40 s, so this many keep one of ha-manager's workers busy.
const OPEN_MOVES_PER_WORKER: usize = 8;

/// How much the open moves may copy together. Neither a cluster in distress nor Ctrl-C stops them, and
/// a guest that ha-manager must restart on their node waits behind them.
const MAX_OPEN_BYTES: u64 = 2 * MAX_BYTES_AT_ONCE;

/// A write to `/etc/pve` takes milliseconds unless corosync is short of bandwidth or processor time.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(1);

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Calls `migrate` for each of the `planned` moves, which copy so many `bytes` by guest. The results
/// keep the plan's order. After a failure no further move begins, and those under way are awaited.
pub(crate) fn migrate_all<T: Send>(
    system: &System,
    planned: &[GuestMove],
    bytes: &BTreeMap<u32, u64>,
    migrate: impl Fn(&GuestMove) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let is_calm = || is_cluster_calm(&system.root);
    migrate_while(system, planned, bytes, is_calm, migrate)
}

/// Whether corosync and the Master answer promptly. The Master renews this node's lease every second.
fn is_cluster_calm(root: &Sysroot) -> bool {
    let soon = clock::monotonic() + GUEST_LEASE / 2;
    ElectorView::read_fresh(root).is_some_and(|view| view.fencing.lease.is_valid(soon))
        && liveness::prove(root, MAX_ROUND_TRIP).is_ok()
}

/// Whether the migrations stay within the `limits` while all these `moves` are open. ha-manager makes
/// those of the `ha_guests` in an order of its own, so each node's largest may run together.
fn is_within_limits(
    mut moves: Vec<&GuestMove>,
    bytes: &BTreeMap<u32, u64>,
    ha_guests: &BTreeSet<u32>,
    limits: MigrationLimits,
) -> bool {
    moves.sort_by_key(|it| Reverse(bytes[&it.id]));
    let mut requests = BTreeMap::<&str, usize>::new();
    let mut copies = Vec::new();
    for GuestMove { id, from, .. } in &moves {
        if ha_guests.contains(id) {
            let requests = requests.entry(from).or_default();
            *requests += 1;
            if *requests > limits.ha_workers {
                continue;
            }
        }
        copies.push(bytes[id]);
    }

    moves.len() <= limits.at_once.saturating_mul(OPEN_MOVES_PER_WORKER)
        && moves.iter().map(|it| bytes[&it.id]).sum::<u64>() <= MAX_OPEN_BYTES
        && copies.len() <= limits.at_once
        && copies.iter().sum::<u64>() <= MAX_BYTES_AT_ONCE
}

/// A move joins others only while the cluster `is_calm`.
fn migrate_while<T: Send>(
    system: &System,
    planned: &[GuestMove],
    bytes: &BTreeMap<u32, u64>,
    is_calm: impl Fn() -> bool,
    migrate: impl Fn(&GuestMove) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let root = &system.root;
    let limits = migration::limits(root)?;
    // ha-manager shows a move only seconds after the request, too late for the check of the next one.
    let mut must_be_alone = BTreeMap::new();
    for GuestMove { id, .. } in planned {
        must_be_alone.insert(*id, has_ha_rules(root, *id)?);
    }
    // A move that ha-manager does not make, or makes on another node, waits for the queue to drain.
    let ha_guests = ha::ha_manager_guests(root)?;
    let is_queued = |id| ha_guests.contains(id) && !must_be_alone[id];
    let mut order: Vec<&GuestMove> = planned.iter().collect();
    order.sort_by_key(|it| is_queued(&it.id).then_some(&it.from));

    // Each move has timeouts of its own.
    let wait = Wait::new(system.runner, Duration::MAX).every(POLL_INTERVAL);
    let mut ended = BTreeMap::new();

    thread::scope(|scope| {
        let mut running = BTreeMap::<u32, ScopedJoinHandle<Result<T>>>::new();
        let mut result = Ok(true);
        for next in order {
            result = wait.until(|| {
                let finished = running.extract_if(.., |_, it| it.is_finished());
                ended.extend(finished.map(|(id, thread)| (id, join(thread))));
                let is_open = |it: &&GuestMove| it.id == next.id || running.contains_key(&it.id);
                let open: Vec<_> = planned.iter().filter(is_open).collect();
                let may_join = open.iter().all(|it| !must_be_alone[&it.id]);
                // A guest may have left HA since the first move, and then waits in no queue.
                let has_room = ha::ha_manager_guests(root)
                    .is_ok_and(|ha_guests| is_within_limits(open, bytes, &ha_guests, limits));
                Ok(running.is_empty() || (has_room && may_join && is_calm()))
            });
            if result.is_err() || ended.values().any(Result::is_err) {
                break;
            }

            let (migrate, log) = (&migrate, Destination::current());
            let thread = scope.spawn(move || {
                let _log = log.enter();
                migrate(next)
            });
            // The check of the next move counts the memory of those that are in the journal.
            let is_in_journal = || matches!(moves::find_open(root, next.id), Ok(Some(_)));
            result = Wait::fast(system.runner, Duration::MAX)
                .until(|| Ok(thread.is_finished() || is_in_journal()));
            running.insert(next.id, thread);
            if result.is_err() {
                break;
            }
        }
        ended.extend(running.into_iter().map(|(id, thread)| (id, join(thread))));
        result
    })?;

    all_or_first_error(planned.iter().filter_map(|it| ended.remove(&it.id)))
}

pub(super) fn join<T>(thread: ScopedJoinHandle<T>) -> T {
    thread.join().unwrap_or_else(|panic| resume_unwind(panic))
}

/// The first error decides the exit code, and its message includes the others.
fn all_or_first_error<T>(results: impl Iterator<Item = Result<T>>) -> Result<Vec<T>> {
    let (done, failed): (Vec<_>, Vec<_>) = results.partition(Result::is_ok);
    let errors = failed.into_iter().filter_map(Result::err);
    let combined =
        errors.reduce(|first, later| ErrorClass::of(&first).error(format!("{first:#}; {later:#}")));
    combined.map_or_else(|| done.into_iter().collect(), Err)
}

#[cfg(test)]
mod tests {
    use std::sync::{Condvar, Mutex};

    use cias_cluster::testing::voting::single_voter_view;
    use cias_election::master::state::ElectorPhase;
    use cias_guests::MoveMethod;
    use cias_guests::moves::MoveRecord;
    use cias_host::testing::cluster::put;
    use cias_host::testing::{Tree, assert_fails};
    use cias_platform::programs::Pve9Fake;
    use cias_platform::testing::mark_as_pve9;
    use cias_state::role::ELECTOR_VIEW_FILE;

    use super::*;

    const GIB: u64 = 1 << 30;

    fn node(settings: &str) -> Tree {
        let tree = Tree::from_text(
            "/etc/pve/local -> nodes/a\n/etc/pve/nodes/a/\n/var/lib/pve-cluster/config.db = x\n",
        );
        mark_as_pve9(&tree.root());
        put(&tree.root().path(migration::DATACENTER_CFG), settings);
        tree
    }

    /// What the stand-in for a migration has seen.
    #[derive(Default)]
    struct Seen {
        begun: Vec<u32>,
        under_way: BTreeSet<u32>,
        most_at_once: usize,
    }

    /// Migrates the guests 0, 1 and so on, which have these `sizes`. No move ends before `together`
    /// have begun, and the guests in `failing` fail.
    fn run(
        tree: &Tree,
        sizes: &[u64],
        is_calm: bool,
        together: usize,
        failing: &[u32],
    ) -> (Result<Vec<u32>>, Seen) {
        let root = tree.root();
        let bytes: BTreeMap<u32, u64> = (0..).zip(sizes.iter().copied()).collect();
        let move_of = |id: &u32| GuestMove::new(*id, "a", "b", MoveMethod::MigrateLive);
        let planned: Vec<_> = bytes.keys().map(move_of).collect();
        let (seen, changed) = (Mutex::new(Seen::default()), Condvar::new());

        let migrate = |planned: &GuestMove| {
            let id = planned.id;
            let mut state = seen.lock().unwrap();
            assert_eq!(moves::open(&root).unwrap().len(), state.begun.len());
            state.begun.push(id);
            state.under_way.insert(id);
            state.most_at_once = state.most_at_once.max(state.under_way.len());
            drop(state);
            MoveRecord::commanded(planned.clone()).write(&root).unwrap();
            changed.notify_all();

            let is_too_early = |state: &mut Seen| state.begun.len() < together;
            let timeout = Duration::from_mins(1);
            let waited = changed.wait_timeout_while(seen.lock().unwrap(), timeout, is_too_early);
            waited.unwrap().0.under_way.remove(&id);
            if failing.contains(&id) {
                return Err(ErrorClass::TryLater.error(format!("guest {id} has failed")));
            }
            Ok(id)
        };
        let fake = Pve9Fake::default();
        let result = migrate_while(&fake.on(tree.root()), &planned, &bytes, || is_calm, migrate);
        (result, seen.into_inner().unwrap())
    }

    #[test]
    fn moves_begin_in_order_and_reach_but_never_exceed_each_limit() {
        for (settings, size, is_calm, wanted) in [
            ("", GIB, true, 4),
            ("max_workers: 6\n", GIB, true, 6),
            ("max_workers: 1\n", GIB, true, 1),
            ("bwlimit: restore=1,migration=50000\n", GIB, true, 1),
            ("bwlimit: restore=1\n", GIB, true, 4),
            ("bwlimit: default=50000\nmax_workers: 2\n", GIB, true, 2),
            ("", 8 * GIB, true, 2),
            ("", 99 * GIB, true, 1),
            ("", GIB, false, 1),
        ] {
            let (result, seen) = run(&node(settings), &[size; 10], is_calm, wanted, &[]);
            assert_eq!(result.unwrap(), (0..10).collect::<Vec<_>>());
            assert_eq!(seen.begun, (0..10).collect::<Vec<_>>());
            assert_eq!(seen.most_at_once, wanted, "{settings} {size} {is_calm}");
        }
    }

    fn node_with_ha_guests(settings: &str, ids: impl Iterator<Item = u32>) -> Tree {
        let tree = node(settings);
        let resources: Vec<_> = ids.map(|id| format!("vm: {id}\n")).collect();
        let file = tree.root().path("/etc/pve/ha/resources.cfg");
        put(&file, resources.join("\n"));
        tree
    }

    #[test]
    fn the_moves_of_ha_guests_are_requested_ahead_unless_too_many_would_run() {
        for (settings, size, is_calm, wanted) in [
            ("", GIB / 2, true, 32),
            ("", 4 * GIB, true, 8),
            ("max_workers: 1\n", GIB, true, 8),
            ("max_workers: 1\n", 16 * GIB, true, 2),
            ("", 5 * GIB, true, 3),
            ("bwlimit: migration=50000\n", GIB, true, 1),
            ("", GIB, false, 1),
        ] {
            let tree = node_with_ha_guests(settings, 0..34);
            let (result, seen) = run(&tree, &[size; 34], is_calm, wanted, &[]);
            assert_eq!(result.unwrap(), (0..34).collect::<Vec<_>>());
            assert_eq!(seen.most_at_once, wanted, "{settings} {size} {is_calm}");
        }
    }

    #[test]
    fn guests_outside_ha_move_first_and_the_results_keep_the_plans_order() {
        let tree = node_with_ha_guests("", [0, 2, 3].into_iter());
        let (result, seen) = run(&tree, &[GIB; 5], true, 1, &[]);
        assert_eq!(seen.begun, [1, 4, 0, 2, 3]);
        assert_eq!(result.unwrap(), [0, 1, 2, 3, 4]);
    }

    #[test]
    fn each_node_has_its_own_workers_and_may_run_its_largest_moves_together() {
        // A letter is a guest's node, and a capital one stands for a guest outside HA.
        for (nodes, gibibytes, wanted) in [
            ("aaaaaa", "111111", true),
            ("aabb", "1111", true),
            ("aaaab", "11111", false),
            ("aaaaA", "11111", false),
            ("aaaaaa", "111555", true),
            ("aaaaaa", "112555", false),
        ] {
            let sizes = gibibytes.bytes().map(|it| u64::from(it - b'0') * GIB);
            let bytes = (0..).zip(sizes).collect();
            let (mut moves, mut ha_guests) = (Vec::new(), BTreeSet::new());
            for (id, node) in (0..).zip(nodes.chars()) {
                let from = node.to_lowercase().to_string();
                moves.push(GuestMove::new(id, &from, "c", MoveMethod::Migrate));
                ha_guests.extend(node.is_lowercase().then_some(id));
            }
            let limits = MigrationLimits {
                ha_workers: 4,
                at_once: 4,
            };

            let found = is_within_limits(moves.iter().collect(), &bytes, &ha_guests, limits);
            assert_eq!(found, wanted, "{nodes} {gibibytes}");
        }
    }

    #[test]
    fn a_guest_with_ha_rules_moves_alone() {
        let tree = node("");
        let root = tree.root();
        put(&root.path("/etc/pve/ha/resources.cfg"), "vm: 101\n");
        let rule = "node-affinity: home\n\tnodes a\n\tresources vm:101\n";
        put(&root.path("/etc/pve/ha/rules.cfg"), rule);
        let ids = [100, 101, 102];
        let planned = ids.map(|id| GuestMove::new(id, "a", "b", MoveMethod::Migrate));
        let (begun, changed) = (Mutex::new(0_u32), Condvar::new());

        // Gives the next move time to begin, and returns how many have begun by its own end.
        let migrate = |planned: &GuestMove| {
            let mut count = begun.lock().unwrap();
            *count += 1;
            MoveRecord::commanded(planned.clone()).write(&root).unwrap();
            changed.notify_all();
            let waited = changed.wait_timeout(count, Duration::from_millis(200));
            Ok(*waited.unwrap().0)
        };
        let fake = Pve9Fake::default();
        let bytes = BTreeMap::from(ids.map(|id| (id, GIB)));
        let result = migrate_while(&fake.on(tree.root()), &planned, &bytes, || true, migrate);
        assert_eq!(result.unwrap(), [1, 2, 3]);
    }

    #[test]
    fn a_failure_lets_the_moves_under_way_end_and_begins_no_other() {
        let (result, seen) = run(&node(""), &[GIB; 10], true, 4, &[0, 1, 2, 3]);

        let all = "guest 0 has failed; guest 1 has failed; guest 2 has failed; guest 3 has failed";
        assert_fails(result, ErrorClass::TryLater, all);
        assert_eq!(seen.begun, [0, 1, 2, 3]);
        assert_eq!(seen.under_way, [].into());
    }

    #[test]
    fn the_cluster_is_calm_only_with_a_fresh_lease_and_a_writable_file_system() {
        let tree = node("");
        let root = tree.root();
        let renew_lease_at = |at| {
            let mut view = single_voter_view(ElectorPhase::Master);
            view.written_at += Duration::from_hours(1);
            view.fencing.lease.renew_from(at);
            put(
                &root.path(ELECTOR_VIEW_FILE),
                serde_json::to_vec(&view).unwrap(),
            );
        };
        assert!(!is_cluster_calm(&root));

        renew_lease_at(clock::monotonic().saturating_sub(GUEST_LEASE / 2));
        assert!(!is_cluster_calm(&root));
        renew_lease_at(clock::monotonic() + Duration::from_hours(1));
        assert!(is_cluster_calm(&root));

        std::fs::remove_file(root.path("/etc/pve/local")).unwrap();
        assert!(!is_cluster_calm(&root));
    }
}
