//! Waits for the moves that ha-manager makes by itself when a node's maintenance begins or ends.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_platform::guests::ha_status::HaStatus;
use cias_platform::guests::{GuestKind, ha, local};

use super::ha_manager::{REQUEST_TIMEOUT, is_at_work, timed_out};
use crate::restore::DISK_COPY_TIMEOUT;

/// ha-manager repeats a migration that fails without end.
const MAX_ATTEMPTS: usize = 3;

/// Waits until ha-manager moves no guest to or from `node`, and none of the guests that are `leaving`
/// is still on this server.
pub fn wait_for_placements(system: &System, node: &str, leaving: &BTreeSet<u32>) -> Result<()> {
    if leaving.is_empty() && !is_at_work(system)? {
        return Ok(());
    }
    let root = &system.root;
    let mut attempts: BTreeMap<u32, BTreeSet<String>> = BTreeMap::new();
    let mut last_busy = system.runner.now();
    let have_ended = || {
        let moves = match HaStatus::try_read(root) {
            Ok(Some(status)) => status.moves_at(node),
            Ok(None) if leaving.is_empty() => BTreeMap::new(),
            _ if system.runner.now() <= last_busy + REQUEST_TIMEOUT => return Ok(false),
            _ => return Err(timed_out("write a readable status", REQUEST_TIMEOUT)),
        };
        for (id, attempt) in &moves {
            let seen = attempts.entry(*id).or_default();
            if seen.is_empty() {
                log::info!("ha-manager moves guest {id}");
            }
            seen.insert(attempt.clone());
            ensure!(
                seen.len() <= MAX_ATTEMPTS,
                "ha-manager has failed {MAX_ATTEMPTS} times to move guest {id}, and keeps trying: the tasks in the web interface show why"
            );
            last_busy = system.runner.now();
        }

        match first_still_here(root, node, leaving)? {
            Some(id) if system.runner.now() > last_busy + REQUEST_TIMEOUT => Err(timed_out(
                &format!("move guest {id} off {node}"),
                REQUEST_TIMEOUT,
            )),
            staying => Ok(staying.is_none() && moves.is_empty()),
        }
    };

    if Wait::new(system.runner, DISK_COPY_TIMEOUT).until(have_ended)? {
        return Ok(());
    }
    Err(timed_out(
        &format!("end its moves to and from {node}"),
        DISK_COPY_TIMEOUT,
    ))
}

/// A container has no process while its disk is copied, and its configuration moves last. ha-manager
/// leaves a guest where it is once that is to be off.
fn first_still_here(root: &Sysroot, node: &str, leaving: &BTreeSet<u32>) -> Result<Option<u32>> {
    for &id in leaving {
        let is_to_run = ha::resources(root)?.get(&id).is_some_and(|it| it.is_to_run);
        for kind in GuestKind::ALL {
            if local::guests_with_processes(root, kind).contains(&id)
                || (is_to_run && root.try_exists(&kind.config_file(node, id))?)
            {
                return Ok(Some(id));
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cias_host::outcome::ErrorClass;
    use cias_host::runner::{Command, Output, Runner};
    use cias_host::testing::cluster::put;
    use cias_host::testing::{Tree, assert_fails};
    use cias_platform::programs::Pve9Fake;
    use cias_platform::testing::mark_as_pve9;
    use serde_json::json;

    use super::*;

    /// From this second on, container 110 has this state and uid, and runs on `a` or does not.
    /// Its configuration is on `a` while the uid is 1. The state `damaged` makes the status unreadable.
    type Stage = (u64, &'static str, &'static str, bool);

    struct ScriptedManager {
        root: Sysroot,
        stages: &'static [Stage],
        start: Duration,
        fake: Pve9Fake,
    }

    impl ScriptedManager {
        fn seconds(&self) -> u64 {
            self.fake.now().saturating_sub(self.start).as_secs()
        }

        fn act(&self) {
            let current = self.stages.iter().rfind(|it| it.0 <= self.seconds());
            let (_, state, uid, runs_here) = current.unwrap();
            let resource = json!({"node": "a", "target": "b", "state": state, "uid": uid});
            let mut status = json!({"service_status": {"ct:110": resource}}).to_string();
            if *state == "damaged" {
                status.pop();
            }
            let config = self.root.path(&GuestKind::Lxc.config_file("a", 110));
            put(&config, "");
            if *uid != "1" {
                std::fs::remove_file(config).unwrap();
            }
            put(&self.root.path("/etc/pve/ha/manager_status"), status);
            let events = format!("populated {}\n", u8::from(*runs_here));
            put(
                &self.root.path("/sys/fs/cgroup/lxc/110/cgroup.events"),
                events,
            );
        }
    }

    impl Runner for ScriptedManager {
        fn output(&self, command: &Command) -> Result<Output> {
            self.fake.output(command)
        }

        fn now(&self) -> Duration {
            self.fake.now()
        }

        fn sleep(&self, _: Duration) -> Result<()> {
            self.fake.sleep(Duration::from_secs(10))?;
            self.act();
            Ok(())
        }
    }

    /// Returns the seconds that the wait has taken.
    fn wait_on(node: &str, leaving: &[u32], stages: &'static [Stage]) -> Result<u64> {
        let tree = Tree::from_text(
            "/etc/pve/local -> nodes/a\n/etc/pve/nodes/a/\n\
             /etc/pve/ha/resources.cfg = ct: 110\n/sys/fs/cgroup/lxc/110/cgroup.procs = 7\n",
        );
        mark_as_pve9(&tree.root());
        let fake = Pve9Fake::default();
        let manager = ScriptedManager {
            root: tree.root(),
            stages,
            start: fake.now(),
            fake,
        };
        manager.act();

        let system = System::new(tree.root(), &manager);
        wait_for_placements(&system, node, &leaving.iter().copied().collect())?;
        Ok(manager.seconds())
    }

    #[test]
    fn a_slow_move_is_awaited_from_before_it_begins_until_after_the_guest_has_stopped_here() {
        let stages = &[
            (0, "started", "1", true),
            (30, "relocate", "2", true),
            (600, "relocate", "2", false),
            (900, "started", "3", false),
        ];
        assert_eq!(wait_on("a", &[110], stages).unwrap(), 900);
    }

    #[test]
    fn a_guest_without_a_process_has_not_left_while_its_configuration_is_here() {
        let stages = &[(0, "started", "1", false), (50, "started", "2", false)];
        assert_eq!(wait_on("a", &[110], stages).unwrap(), 50);
    }

    #[test]
    fn an_unreadable_status_does_not_count_as_one_without_moves() {
        let stages = &[(0, "damaged", "2", false), (50, "started", "2", false)];
        assert_eq!(wait_on("a", &[110], stages).unwrap(), 50);

        let for_good = wait_on("a", &[], &[(0, "damaged", "2", false)]);
        assert_fails(for_good, ErrorClass::TryLater, "write a readable status");
    }

    #[test]
    fn an_arrival_is_awaited_and_a_move_between_other_nodes_is_not() {
        let stages = &[(0, "migrate", "1", false), (50, "started", "2", false)];
        assert_eq!(wait_on("b", &[], stages).unwrap(), 50);
        assert_eq!(wait_on("c", &[], stages).unwrap(), 0);
    }

    #[test]
    fn a_guest_that_is_not_moved_or_whose_moves_fail_ends_the_wait() {
        let ignored = wait_on("a", &[110], &[(0, "started", "1", true)]);
        assert_fails(ignored, ErrorClass::TryLater, "move guest 110 off a");

        let attempts = &[
            (0, "migrate", "1", true),
            (20, "migrate", "2", true),
            (40, "migrate", "3", true),
            (60, "migrate", "4", true),
        ];
        assert_fails(
            wait_on("a", &[110], attempts),
            ErrorClass::Failed,
            "failed 3 times to move guest 110",
        );
    }
}
