//! Starts this node's HA guests once their storage is back, if ha-manager has run out of attempts.
//!
//! Holding ha-manager back instead would also hold up the guests that do not need that storage.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, outcome};
use cias_notify::Event;
use cias_notify::event::EventKind;
use cias_platform::cluster::{ha_fencing, liveness};
use cias_platform::guests::GuestKind;
use cias_platform::guests::config::GuestConfig;
use cias_platform::guests::ha::{self, HaResource, StartAttempts};
use cias_platform::guests::ha_status::HaStatus;
use cias_platform::guests::local::{self, LocalGuest};
use cias_platform::guests::volume::VolumeRole;
use cias_platform::json_file::{JsonFile, Strict};
use cias_platform::{init, programs};
use cias_state::journal;
use cias_status_page::problem::{STORAGES_PROBLEM, WRITE_PROBLEM, storage_problem_id};
use cias_status_page::promises::{HealthReading, problems_in};
use cias_status_page::readings::Reading;
use cias_storage::ceph::health::{ACCESS_PROBE, WRITES_PROBLEM};

/// The guests that CIAS has given the state `ignored`, in which ha-manager forgets their `error`.
/// `disabled` would do so too, but could not be told from an administrator's.
static RESTART_RECORD: JsonFile<BTreeSet<u32>, Strict> =
    JsonFile::local("/var/lib/cias/ceph-restarts.json", 0o644);

/// The guests that had failed while their storage worked, and stay as they are. An outage may span a reboot.
static EARLIER_FAILURES: JsonFile<BTreeSet<u32>, Strict> =
    JsonFile::local("/var/lib/cias/ceph-failed-guests.json", 0o644);

/// ha-manager's last attempt may end this long after the storage's return.
const AFTERMATH: Duration = Duration::from_mins(2);

/// A guest may fail this long before the probes notice the outage.
const DETECTION_TIME: Duration = Duration::from_mins(2);

/// A restart takes seconds. If it is held up for longer than this, the administrator may have seen
/// the stopped guest, and count on it staying down.
const RESTART_DEADLINE: Duration = Duration::from_mins(5);

/// A trouble of every guest: ha-manager is disarmed, or the probes say nothing about the storages.
const NO_RESTARTS: &str = "no-restarts";

/// A trouble that has always just ended, until the node has been up for [`BOOT_TIME`]. After a power
/// cut a guest may need what no probe sees, such as a hook script on a NAS that boots slowly.
const BOOTING: &str = "booting";
const BOOT_TIME: Duration = Duration::from_mins(20);

/// The troubles despite which a start may work, and which may last: a full `MooseFS` is one.
const MILD_TROUBLES: [&str; 2] = [WRITE_PROBLEM, STORAGES_PROBLEM];

/// A trouble is the id of a problem that this node's probes see, even if it is too new to count.
#[derive(Default)]
pub(crate) struct HaRestarter {
    /// The agent's first look, before which any storage may have been away.
    began_at: Option<Duration>,
    /// When each trouble was last seen.
    troubled_at: BTreeMap<String, Duration>,
    /// When each guest was first seen in the state `error`.
    failed_since: BTreeMap<u32, Duration>,
    /// A guest gets another restart only after one of its troubles has ended since. After a start of
    /// the site, Ceph first repeats its last state, so a restart may come too early.
    restarted_at: BTreeMap<u32, Duration>,
}

/// The troubles after which `guest` is restarted. Ceph takes longer to come up than any number of
/// attempts that an administrator can choose, so its outages count for every resource.
fn troubles_of(
    root: &Sysroot,
    guest: &LocalGuest,
    resource: Option<&HaResource>,
) -> Result<BTreeSet<String>> {
    let mut troubles = BTreeSet::new();
    if guest.is_on_ceph {
        troubles.extend([NO_RESTARTS, WRITES_PROBLEM, ACCESS_PROBE].map(str::to_owned));
    }
    if resource.is_some_and(|it| it.start_attempts != StartAttempts::Administrators) {
        troubles.extend([NO_RESTARTS, BOOTING, STORAGES_PROBLEM].map(str::to_owned));
        troubles.extend(guest.is_on_moosefs.then(|| WRITE_PROBLEM.to_owned()));
        let config = GuestConfig::read(root, &guest.kind.local_config_file(guest.id))?;
        let used = config
            .volumes
            .iter()
            .filter(|it| it.role != VolumeRole::Unused);
        troubles.extend(used.filter_map(|it| it.storage.as_deref().map(storage_problem_id)));
    }
    Ok(troubles)
}

fn read_troubles(root: &Sysroot) -> BTreeSet<String> {
    let mut troubles = BTreeSet::new();
    let health = Reading::<HealthReading>::read_last(root).filter(Reading::is_fresh);
    if let Some(reading) = &health {
        for (_, problem) in problems_in(&reading.value.results) {
            let without_node = problem.id.split('@').next();
            troubles.extend(without_node.map(str::to_owned));
        }
    }
    if health.is_none()
        || ha_fencing::disarmed_by(root).is_some()
        || HaStatus::read(root).is_disarmed()
    {
        troubles.insert(NO_RESTARTS.to_owned());
    }
    troubles
}

impl HaRestarter {
    pub fn check(&mut self, root: &Sysroot) -> Result<()> {
        if !liveness::is_writable(root)
            || init::is_shutting_down(root)
            || root.try_exists(&peers::maintenance_marker(
                &journal::read_identity(root)?.name,
            ))?
        {
            return Ok(());
        }
        let runner = programs::quiet_runner();
        let system = System::new(root.clone(), &runner);
        abandon_overdue_restarts(root, |ids| report_abandoned(&system, ids))?;
        self.update(root, &read_troubles(root), clock::monotonic())
    }

    /// When one of these `troubles` was last seen.
    fn last_seen<'t>(&self, troubles: impl IntoIterator<Item = &'t String>) -> Option<Duration> {
        troubles
            .into_iter()
            .filter_map(|it| self.troubled_at.get(it))
            .max()
            .copied()
    }

    fn update(&mut self, root: &Sysroot, present: &BTreeSet<String>, now: Duration) -> Result<()> {
        let status = HaStatus::try_read(root)?.unwrap_or_default();
        let (failed, others): (Vec<_>, Vec<_>) = local::local_guests(root)?
            .into_iter()
            .partition(|it| status.has_failed(it.kind, it.id));
        let failed_ids: BTreeSet<u32> = failed.iter().map(|it| it.id).collect();

        let began_at = *self.began_at.get_or_insert(now);
        self.troubled_at
            .extend(present.iter().map(|it| (it.clone(), now)));
        if now < BOOT_TIME {
            self.troubled_at.insert(BOOTING.to_owned(), now);
        }
        self.failed_since.retain(|id, _| failed_ids.contains(id));

        let mut begun = RESTART_RECORD.read_or_default(root)?;
        let mut results = Vec::new();
        for guest in others.iter().filter(|it| begun.contains(&it.id)) {
            let started = ha::replace_state(root, guest.id, &["ignored"], "started");
            if matches!(started, Ok(true)) {
                log::info!("guests: starting {}, whose storage is back", guest.id);
            }
            results.push(started.map(drop));
        }
        if results.iter().all(Result::is_ok) {
            begun.retain(|id| failed_ids.contains(id));
        }

        let resources = ha::resources(root)?;
        let recorded = EARLIER_FAILURES.read(root)?;
        let mut failed_earlier = BTreeSet::new();
        let mut due = Vec::new();
        for guest in &failed {
            let id = guest.id;
            let troubles = troubles_of(root, guest, resources.get(&id))?;
            let is_outage = now <= self.last_seen(&troubles).unwrap_or(began_at) + AFTERMATH;
            let since = *self.failed_since.entry(id).or_insert(now);
            let has_other_cause = !is_outage && now > since + DETECTION_TIME;
            if has_other_cause || recorded.as_ref().is_none_or(|ids| ids.contains(&id)) {
                failed_earlier.insert(id);
            }

            let last_ended = self.last_seen(troubles.difference(present));
            let is_untried = self
                .restarted_at
                .get(&id)
                .is_none_or(|at| Some(*at) <= last_ended);
            let is_new = is_outage && is_untried && !failed_earlier.contains(&id);
            let is_wanted =
                !troubles.is_empty() && resources.get(&id).is_some_and(|it| it.is_to_run);
            let may_start = troubles
                .intersection(present)
                .all(|it| MILD_TROUBLES.contains(&it.as_str()));
            if is_wanted && may_start && (is_new || begun.contains(&id)) {
                due.push(id);
            }
        }
        EARLIER_FAILURES.write_if_changed(root, &failed_earlier)?;

        self.restarted_at.extend(due.iter().map(|id| (*id, now)));
        begun.extend(&due);
        RESTART_RECORD.write_if_changed(root, &begun)?;
        for id in due {
            let ignored = ha::replace_state(root, id, &["started", "enabled"], "ignored");
            results.push(ignored.map(drop));
        }
        outcome::join_errors(results)
    }
}

/// Forgets the restarts that have missed their deadline, once `report` has the guests that stay down.
/// That of a `disabled` guest ends at once: an administrator may have set that state.
fn abandon_overdue_restarts(
    root: &Sysroot,
    report: impl FnOnce(&[u32]) -> Result<()>,
) -> Result<()> {
    let begun = RESTART_RECORD.read_or_default(root)?;
    if begun.is_empty() {
        return Ok(());
    }
    let record = root.path(RESTART_RECORD.path());
    let age = std::fs::metadata(&record)?.modified()?.elapsed();
    let is_overdue = age.unwrap_or_else(|ahead| ahead.duration()) >= RESTART_DEADLINE;

    let mut abandoned = BTreeSet::new();
    for &id in &begun {
        if is_overdue {
            stop_ignoring(root, id)?;
        }
        if is_overdue || ha::is_disabled(root, id)? {
            abandoned.insert(id);
        }
    }

    let resources = ha::resources(root)?;
    let stays_down = |id: &u32| resources.get(id).is_some_and(|it| !it.is_to_run);
    let down: Vec<u32> = abandoned.iter().copied().filter(stays_down).collect();
    if !down.is_empty() {
        report(&down)?;
    }
    RESTART_RECORD.write_if_changed(root, &(&begun - &abandoned))?;
    Ok(())
}

/// Gives a guest back to ha-manager as it is. One that has gone to another node may be running there.
fn stop_ignoring(root: &Sysroot, id: u32) -> Result<()> {
    for kind in GuestKind::ALL {
        if root.try_exists(&kind.local_config_file(id))? {
            let runs = local::guests_with_processes(root, kind).contains(&id);
            let state = if runs { "started" } else { "stopped" };
            ha::replace_state(root, id, &["ignored"], state)?;
        }
    }
    Ok(())
}

fn report_abandoned(system: &System, ids: &[u32]) -> Result<()> {
    let site = cias_site::installed::load(&system.root)?;
    let lines: Vec<String> = ids
        .iter()
        .map(|id| format!("CIAS had begun to clear the error of the guest {id} in ha-manager."))
        .collect();
    let event = Event::report(
        EventKind::GuestsMoved,
        &site,
        &cias_notify::local_node(&system.root),
        "guests stay down, because their restart after a storage's outage was interrupted",
        "`ha-manager set ID --state started` starts a guest",
        &lines,
    );
    cias_notify::send_event(system, &site, event);
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_platform::testing::mark_as_pve9;
    use cias_status_page::promises::{ProbeResult, Problem, Promise, PromiseState};
    use serde_json::json;

    use super::*;

    fn ceph_troubles(is_blocked: bool) -> BTreeSet<String> {
        is_blocked
            .then(|| WRITES_PROBLEM.to_owned())
            .into_iter()
            .collect()
    }

    /// [`restart_minutes_since_boot`] from minute 11 of the node's second hour on, counted within that hour.
    fn restart_minutes(disk: &str, max_restart: u32, troubles_by_minute: &[&str]) -> Vec<u64> {
        let resource = format!("comment added by CIAS for failover\n\tmax_restart {max_restart}");
        let minutes = restart_minutes_since_boot(disk, &resource, 71, troubles_by_minute);
        minutes.iter().map(|minute| minute - 60).collect()
    }

    /// The minutes at which VM 101 is restarted. It has this `disk` and `resource`, and is found in
    /// the state `error` at each minute from `first` on, while the node has these troubles.
    fn restart_minutes_since_boot(
        disk: &str,
        resource: &str,
        first: u64,
        troubles_by_minute: &[&str],
    ) -> Vec<u64> {
        let tree = Tree::from_text(&format!(
            "/etc/pve/local -> nodes/a\n/etc/pve/qemu-server -> nodes/a/qemu-server\n/var/lib/cias/\n\
             /etc/pve/storage.cfg = dir: a_mfs\\n\\tpath /mnt/mfs/a\\n\\nnfs: nas\n\
             /etc/pve/nodes/a/qemu-server/101.conf = virtio0: {disk}:101/a.raw\\nunused0: old:101/b.raw\n"
        ));
        let root = tree.root();
        mark_as_pve9(&root);
        let resource = format!("vm: 101\n\t{resource}\n");
        put(&root.path("/etc/pve/ha/resources.cfg"), resource);

        let mut restarter = HaRestarter::default();
        let mut is_restarted_at = |minute, troubles: &str, state| {
            let status = json!({"service_status": {"vm:101": {"node": "a", "state": state}}});
            put(&root.path("/etc/pve/ha/manager_status"), status.to_string());
            let troubles = troubles.split_whitespace().map(str::to_owned).collect();
            restarter
                .update(&root, &troubles, Duration::from_mins(minute))
                .unwrap();
            ha::resources(&root).unwrap()[&101].is_ignored
        };
        assert!(!is_restarted_at(0, "", "started"));

        let mut minutes = Vec::new();
        for (minute, troubles) in (first..).zip(troubles_by_minute) {
            if is_restarted_at(minute, troubles, "error") {
                assert!(!is_restarted_at(minute, troubles, "stopped"));
                minutes.push(minute);
            }
        }
        minutes
    }

    #[test]
    fn a_guest_is_restarted_once_when_its_own_storage_is_back() {
        let unmounted = "write storage:a_mfs";
        for (disk, troubles, wanted) in [
            ("a_mfs", &[unmounted, unmounted, "", "", ""][..], &[13][..]),
            ("nas", &["storage:nas", "storage:nas", "", ""], &[13]),
            // The mount is there before the chunkservers are.
            ("a_mfs", &[unmounted, "write", "write", "", ""], &[12, 14]),
            // A full node keeps the probe from writing for good.
            ("a_mfs", &[unmounted, "write", "write", "write"], &[12]),
            ("a_mfs", &[unmounted, NO_RESTARTS, ""], &[13]),
            ("a_mfs", &[unmounted, "storage:old storage:nas"], &[12]),
            // The failure has another cause.
            ("a_mfs", &["storage:nas", "ceph-writes", ""], &[]),
            ("nas", &[unmounted, ""], &[]),
            ("a_mfs", &["", "", "", "", unmounted, ""], &[]),
        ] {
            assert_eq!(
                restart_minutes(disk, 10, troubles),
                wanted,
                "{disk}: {troubles:?}"
            );
        }
    }

    #[test]
    fn the_troubles_are_what_the_probes_see_and_whether_ha_manager_would_act() {
        let tree = Tree::from_text("/run/cias/status-page/\n");
        let root = tree.root();
        let troubles = || Vec::from_iter(read_troubles(&root));
        assert_eq!(troubles(), [NO_RESTARTS]);

        let problem = Problem::new(PromiseState::Pending, storage_problem_id("nas"), "").on("a");
        let results = vec![ProbeResult {
            promise: Promise::Writes,
            probe: STORAGES_PROBLEM.to_owned(),
            problems: vec![problem],
        }];
        Reading::now(HealthReading {
            results,
            ..HealthReading::default()
        })
        .publish(&root)
        .unwrap();
        assert_eq!(troubles(), ["storage:nas"]);

        put(
            &root.path("/etc/pve/ha/manager_status"),
            r#"{"disarm": {}}"#,
        );
        assert_eq!(troubles(), [NO_RESTARTS, "storage:nas"]);
    }

    #[test]
    fn soon_after_a_boot_a_guest_is_restarted_whatever_the_cause_and_the_comment() {
        for (resource, wanted) in [
            (
                "comment added by CIAS for failover\n\tmax_restart 10",
                &[18, 19, 20][..],
            ),
            ("comment mail server\n\tmax_restart 10", &[18, 19, 20]),
            ("comment mail server\n\tmax_restart 3", &[]),
        ] {
            let minutes = restart_minutes_since_boot("a_mfs", resource, 18, &[""; 8]);
            assert_eq!(minutes, wanted, "{resource}");
        }
    }

    #[test]
    fn attempts_that_the_administrator_has_chosen_are_not_added_to() {
        assert_eq!(
            restart_minutes("a_mfs", 3, &["write storage:a_mfs", ""]),
            [0; 0]
        );
    }

    #[test]
    fn a_restart_that_was_interrupted_long_ago_is_reported_instead_of_finished() {
        // Only 103 runs, and 105 has gone to another node.
        let tree = Tree::from_text(
            "/etc/pve/local -> nodes/a\n/etc/pve/nodes/a/lxc/\n\
             /sys/fs/cgroup/lxc/103/cgroup.procs = 7\n\
             /sys/fs/cgroup/lxc/103/cgroup.events = populated 1\n",
        );
        let root = tree.root();
        mark_as_pve9(&root);
        for id in 101..105 {
            put(&root.path(&GuestKind::Lxc.config_file("a", id)), "");
        }
        let resources = |states: [&str; 5]| {
            let section = |(id, state)| format!("ct: {id}\n\tstate {state}\n");
            let sections: Vec<String> = (101..).zip(states).map(section).collect();
            sections.join("\n")
        };
        let before = resources(["ignored", "disabled", "ignored", "started", "ignored"]);
        let after = resources(["stopped", "disabled", "started", "started", "ignored"]);
        put(&root.path("/etc/pve/ha/resources.cfg"), &before);
        let record = root.path(RESTART_RECORD.path());
        put(&record, "[101,102,103,104,105]");

        for (minutes, wanted, left, states) in [
            (4, vec![102], "[101,103,104,105]", before),
            (6, vec![101, 105], "[]", after),
        ] {
            let begun_at = clock::from_unix(clock::unix_now() - minutes * 60);
            let file = std::fs::File::open(&record).unwrap();
            file.set_modified(begun_at).unwrap();

            let mut reported = Vec::new();
            abandon_overdue_restarts(&root, |ids| {
                reported = ids.to_vec();
                Ok(())
            })
            .unwrap();
            assert_eq!(reported, wanted);
            assert_eq!(std::fs::read_to_string(&record).unwrap(), left);
            assert_eq!(root.read_text("/etc/pve/ha/resources.cfg").unwrap(), states);
        }
    }

    #[test]
    fn a_guest_that_the_administrator_disables_during_its_restart_stays_disabled() {
        let tree = Tree::from_text(
            "/etc/pve/local -> nodes/a\n/etc/pve/qemu-server -> nodes/a/qemu-server\n\
             /etc/pve/storage.cfg = rbd: guests\n/var/lib/cias/\n/etc/pve/ha/resources.cfg = vm: 101\n\
             /etc/pve/nodes/a/qemu-server/101.conf = virtio0: guests:vm-101-disk-0\n",
        );
        let root = tree.root();
        mark_as_pve9(&root);
        let mut restarter = HaRestarter::default();
        let mut update = |is_blocked, state| {
            let status = json!({"service_status": {"vm:101": {"node": "a", "state": state}}});
            put(&root.path("/etc/pve/ha/manager_status"), status.to_string());
            restarter
                .update(&root, &ceph_troubles(is_blocked), Duration::ZERO)
                .unwrap();
        };
        update(true, "started");
        update(false, "error");
        assert_eq!(RESTART_RECORD.read_or_default(&root).unwrap(), [101].into());

        let disabled = "vm: 101\n\tstate disabled\n";
        put(&root.path("/etc/pve/ha/resources.cfg"), disabled);
        update(false, "error");
        update(false, "stopped");

        assert!(ha::is_disabled(&root, 101).unwrap());
        assert_eq!(RESTART_RECORD.read_or_default(&root).unwrap(), [].into());
    }

    #[test]
    fn only_a_wanted_guest_that_has_failed_for_lack_of_ceph_is_restarted() {
        let tree = Tree::from_text(
            "/etc/pve/local -> nodes/a\n/etc/pve/qemu-server -> nodes/a/qemu-server\n\
             /etc/pve/storage.cfg = rbd: guests\n/var/lib/cias/\n\
             /etc/pve/nodes/a/qemu-server/101.conf = virtio0: guests:vm-101-disk-0\n\
             /etc/pve/nodes/a/qemu-server/102.conf = virtio0: nas:102/vm-102-disk-0.raw\n",
        );
        let root = tree.root();
        mark_as_pve9(&root);

        let mut restarter = HaRestarter::default();
        for (minute, is_blocked, requested, state, wanted) in [
            // The guest had failed before the outage.
            (0, true, "started", "error", ""),
            (1, false, "started", "error", ""),
            // The guest gets one restart.
            (10, false, "started", "started", ""),
            (11, true, "started", "error", ""),
            (12, false, "started", "error", "ignored"),
            (12, false, "ignored", "error", ""),
            (12, false, "ignored", "stopped", "started"),
            (12, false, "started", "error", ""),
            // Ceph had only seemed to be back.
            (13, true, "started", "error", ""),
            (14, false, "started", "error", "ignored"),
            (14, false, "ignored", "stopped", "started"),
            // The administrator disables the guest meanwhile.
            (20, false, "started", "started", ""),
            (21, true, "started", "error", ""),
            (22, false, "disabled", "error", ""),
            (22, false, "disabled", "stopped", ""),
            // The last attempt ends just after the outage, and then the administrator stops the guest.
            (30, true, "started", "started", ""),
            (31, false, "started", "error", "ignored"),
            (31, false, "stopped", "stopped", ""),
            // The failure has another reason.
            (40, false, "started", "started", ""),
            (41, false, "started", "error", ""),
            (44, false, "started", "error", ""),
            (45, true, "started", "error", ""),
            (46, false, "started", "error", ""),
            // The guest fails before the probes notice the outage.
            (50, false, "started", "started", ""),
            (51, false, "started", "error", ""),
            (52, true, "started", "error", ""),
            (60, true, "started", "error", ""),
            (61, false, "started", "error", "ignored"),
        ] {
            // The node reboots during this outage.
            if minute == 11 {
                restarter = HaRestarter::default();
            }
            let resources = |state| format!("vm: 101\n\tstate {state}\n\nvm: 102\n");
            put(
                &root.path("/etc/pve/ha/resources.cfg"),
                resources(requested),
            );
            let row = json!({"node": "a", "state": state});
            let status = json!({"service_status": {"vm:101": row, "vm:102": row}}).to_string();
            put(&root.path("/etc/pve/ha/manager_status"), &status);

            let now = Duration::from_mins(minute);
            restarter
                .update(&root, &ceph_troubles(is_blocked), now)
                .unwrap();
            assert_eq!(
                root.read_text("/etc/pve/ha/resources.cfg").unwrap(),
                resources(if wanted.is_empty() { requested } else { wanted }),
                "minute {minute}: {requested} {state}"
            );
        }
    }
}
