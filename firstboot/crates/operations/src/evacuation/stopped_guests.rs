//! The guests that cannot move, and that `--stop-guests` shuts down for their node's maintenance.
//!
//! Each is recorded before its shutdown. `cias maintenance off` starts it again, and the node's agent
//! does so wherever that command could not.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;

use anyhow::{Context, Result, bail, ensure};
use cias_cluster::peers;
use cias_guests::ha::{ha_manager, ha_resources};
use cias_guests::local::autostart::is_autostart_pending;
use cias_guests::local::control;
use cias_host::hex;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, files};
use cias_notify::Event;
use cias_notify::event::EventKind;
use cias_platform::cluster::{durability, liveness};
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::guests::settings::GuestSettings;
use cias_platform::guests::{ha, local, power_tasks};
use cias_platform::json_file::{JsonFile, Strict};
use cias_platform::pmxcfs;
use cias_state::update::UpdateRecord;
use cias_state::{journal, pause};
use nix::fcntl::Flock;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::common::node_lock;
use crate::common::report::OperationReport;

#[derive(Default, Serialize, Deserialize)]
struct StoppedGuests {
    /// The [`fingerprints`] of each guest.
    guests: BTreeMap<u32, BTreeSet<String>>,
    /// The shutdowns that have ended.
    #[serde(default)]
    shutdowns: BTreeMap<u32, Shutdown>,
}

#[derive(Serialize, Deserialize)]
struct Shutdown {
    /// A Unix time. Any later task is the owner's.
    ended_at: u64,
    /// The guest's option at that time.
    starts_at_boot: bool,
}

impl StoppedGuests {
    fn file(node: &str) -> JsonFile<Self, Strict> {
        let path = format!("{}/cias-stopped-guests.json", pmxcfs::node_dir(node));
        JsonFile::shared_at(path)
    }

    fn read(root: &Sysroot, node: &str) -> Result<Self> {
        Self::file(node).read_or_default(root).context(
            "it is unknown which guests were shut down for the maintenance; start them by hand, and remove the record",
        )
    }

    fn write(&self, root: &Sysroot, node: &str) -> Result<()> {
        if self.guests.is_empty() {
            Self::file(node).remove(root)?;
        } else {
            Self::file(node).write(root, self)?;
        }
        durability::sync_pmxcfs(root)
    }

    fn forget(&mut self, root: &Sysroot, node: &str, id: u32) -> Result<()> {
        self.guests.remove(&id);
        self.shutdowns.remove(&id);
        self.write(root, node)
    }

    /// Whether a task has stopped, restored or created the guest `id` since its shutdown.
    fn has_later_stop(&self, root: &Sysroot, id: u32) -> Result<bool> {
        let Some(shutdown) = self.shutdowns.get(&id) else {
            return Ok(false);
        };
        let last = power_tasks::last_tasks(root)?.remove(&id);
        Ok(last.is_some_and(|task| !task.is_start && task.started_at > shutdown.ended_at))
    }

    /// What the owner has done since the shutdown to keep the guest off.
    fn reason_to_stay_off(
        &self,
        root: &Sysroot,
        guest: &GuestConfig,
    ) -> Result<Option<&'static str>> {
        let started_at_boot = self
            .shutdowns
            .get(&guest.id)
            .is_some_and(|it| it.starts_at_boot);
        Ok(if ha::is_disabled(root, guest.id)? {
            Some("its HA resource was disabled")
        } else if started_at_boot && !guest.starts_at_boot {
            Some("\"Start at boot\" was turned off")
        } else if self.has_later_stop(root, guest.id)? {
            Some("it was stopped or replaced")
        } else {
            None
        })
    }
}

/// A guest's MAC addresses, SMBIOS values and the checksum of its settings. A later guest with its id
/// shares none of them, whereas an edit leaves one, unless the guest has only the checksum.
fn fingerprints(root: &Sysroot, me: &str, guest: &GuestConfig) -> Result<BTreeSet<String>> {
    let settings = GuestSettings::read(root, guest.kind, &guest.kind.config_file(me, guest.id))?;
    // A backup locks the guest, and Proxmox VE sorts the lines when it writes them.
    let mut sorted: BTreeMap<&str, &str> = settings.entries().collect();
    sorted.remove("lock");

    let mut found = guest.macs.clone();
    found.extend(settings.get("smbios1").map(str::to_owned));
    found.insert(hex::encode(Sha256::digest(serde_json::to_vec(&sorted)?)));
    Ok(found)
}

/// The guests that wait for the end of the maintenance of `node`.
pub(crate) fn of_node(root: &Sysroot, node: &str) -> Result<BTreeSet<u32>> {
    let record = StoppedGuests::read(root, node)?;
    Ok(record.guests.into_keys().collect())
}

fn lock(root: &Sysroot) -> Result<Flock<File>> {
    files::lock_blocking(&root.path("/run/cias/stopped-guests.lock"))
}

/// Shuts these guests of this node down, against their start order. The node is marked as in
/// maintenance already, or its agent would start them again.
pub(super) fn stop(system: &System, me: &str, ids: &BTreeSet<u32>) -> Result<OperationReport> {
    let root = &system.root;
    let mut done = OperationReport::default();
    if ids.is_empty() {
        return Ok(done);
    }
    let _locks = [lock(root)?, ha_resources::lock(root)?];
    let mut record = StoppedGuests::read(root, me)?;

    for &local::LocalGuest { id, kind, .. } in local::local_guests(root)?.iter().rev() {
        // A guest that its owner has stopped since the plan stays off afterwards.
        if !ids.contains(&id) || !control::is_running(system, kind, id)? {
            continue;
        }
        let guest = GuestConfig::read(root, &kind.config_file(me, id))?;
        if !guest.lock.is_empty() {
            bail!(
                "guest {id} is locked by a {}: wait for its end, and repeat the command",
                guest.lock
            );
        }
        record.guests.insert(id, fingerprints(root, me, &guest)?);
        record.shutdowns.remove(&id);
        record.write(root, me)?;

        log::info!("guest {id} cannot move, and shuts down");
        if ha::ha_manager_guests(root)?.contains(&id) {
            ha_manager::shut_down(system, kind, id)?;
        } else {
            control::shut_down(system, kind, id)?;
        }
        let shutdown = Shutdown {
            ended_at: clock::unix_now(),
            starts_at_boot: guest.starts_at_boot,
        };
        record.shutdowns.insert(id, shutdown);
        record.write(root, me)?;
        done.steps
            .push(format!("guest {id} is off until the maintenance ends"));
    }
    Ok(done)
}

/// Starts the recorded guests of this node. The agent tries those that fail once more, because the
/// node may have only just booted.
pub(crate) fn start(system: &System, me: &str) -> Result<OperationReport> {
    let _lock = lock(&system.root)?;
    start_each(system, me, &of_node(&system.root, me)?, false)
}

/// For the agent: starts the recorded guests for which no command will come.
pub(crate) fn start_overdue(root: &Sysroot) -> Result<()> {
    if !liveness::is_writable(root) || pause::ensure_not_paused(root).is_err() {
        return Ok(());
    }
    let me = &journal::read_identity(root)?.name;
    if of_node(root, me)?.is_empty() || is_autostart_pending(root) {
        return Ok(());
    }

    let _lock = lock(root)?;
    forget_settled(root, me)?;
    let ids = overdue(root, me)?;
    if ids.is_empty() {
        return Ok(());
    }
    // apt may still be at work for a coordinator that has died.
    let Ok(_no_operation) = node_lock::for_background_task(root) else {
        return Ok(());
    };

    let runner = cias_platform::programs::runner();
    let system = System::new(root.clone(), &runner);
    let failures = start_each(&system, me, &ids, true)?.follow_ups;
    if !failures.is_empty() {
        let site = cias_site::installed::load(root)?;
        let event = Event::report(
            EventKind::Findings,
            &site,
            &cias_notify::local_node(root),
            &format!("a guest has not started after the maintenance of {me}"),
            "remove the cause, and start the guest in the web interface",
            &failures,
        );
        cias_notify::send_event(&system, &site, event);
    }
    Ok(())
}

/// A guest that a boot or its owner has started needs nothing more, even if it is stopped later. An
/// HA resource stays recorded, because its shutdown may still be queued. The owner's stop is recorded
/// at once, because tasks count only until the next boot.
fn forget_settled(root: &Sysroot, me: &str) -> Result<()> {
    let mut record = StoppedGuests::read(root, me)?;
    let managed = ha::ha_manager_guests(root)?;
    for local::LocalGuest { id, kind, .. } in local::local_guests(root)? {
        let was_started = record.guests.contains_key(&id)
            && !managed.contains(&id)
            && !has_task(root, &GuestConfig::read(root, &kind.config_file(me, id))?)
            && local::guests_with_processes(root, kind).contains(&id);
        if was_started || record.has_later_stop(root, id)? {
            record.forget(root, me, id)?;
        }
    }
    Ok(())
}

/// Whether a guest is being shut down, moved or backed up. Its process may end with that task.
fn has_task(root: &Sysroot, guest: &GuestConfig) -> bool {
    let is_vzdump_running =
        || files::try_lock(&root.path(local::VZDUMP_LOCK_FILE), String::new).is_err();
    local::is_being_moved(root, guest.id) || (guest.lock == "backup" && is_vzdump_running())
}

fn overdue(root: &Sysroot, me: &str) -> Result<BTreeSet<u32>> {
    let ids = of_node(root, me)?;
    if !peers::is_in_maintenance(root, me)? {
        return Ok(ids);
    }
    if UpdateRecord::read(root)?.is_some_and(|update| update.has_abandoned(me)) {
        // ha-manager runs no guest on a node in maintenance.
        return Ok(&ids - &ha::ha_manager_guests(root)?);
    }
    Ok(BTreeSet::new())
}

/// The caller holds the lock. Each failure is a follow-up.
fn start_each(
    system: &System,
    me: &str,
    ids: &BTreeSet<u32>,
    is_last_attempt: bool,
) -> Result<OperationReport> {
    let root = &system.root;
    let mut record = StoppedGuests::read(root, me)?;
    let start_order = local::local_guests(root)?;
    let mut due: Vec<_> = record.guests.keys().copied().collect();
    due.retain(|id| ids.contains(id));
    due.sort_by_key(|id| start_order.iter().position(|guest| guest.id == *id));

    let mut done = OperationReport::default();
    for id in due {
        match start_one(system, me, id, &record) {
            Ok(StartOutcome::Runs) => done.steps.push(format!("guest {id} runs again")),
            Ok(StartOutcome::Gone) => done.steps.push(format!("guest {id} no longer exists")),
            Ok(StartOutcome::StaysOff(reason)) => {
                done.steps
                    .push(format!("guest {id} stays off: {reason} meanwhile"));
            }
            Ok(StartOutcome::Busy) => {
                done.steps.push(format!(
                    "guest {id} starts once its backup or other task has ended"
                ));
                continue;
            }
            Err(error) => {
                done.follow_ups
                    .push(format!("guest {id} has not started again: {error:#}"));
                if !is_last_attempt {
                    continue;
                }
            }
        }
        record.forget(root, me, id)?;
    }
    Ok(done)
}

enum StartOutcome {
    Runs,
    Gone,
    StaysOff(&'static str),
    Busy,
}

fn start_one(system: &System, me: &str, id: u32, record: &StoppedGuests) -> Result<StartOutcome> {
    let root = &system.root;
    let Some((owner, kind)) = config::find_guest(root, id)? else {
        return Ok(StartOutcome::Gone);
    };
    ensure!(
        owner == me,
        "it has moved to {owner}: start it there if it should run"
    );
    let guest = GuestConfig::read(root, &kind.config_file(me, id))?;
    if let Some(reason) = record.reason_to_stay_off(root, &guest)? {
        return Ok(StartOutcome::StaysOff(reason));
    }
    ensure!(
        !fingerprints(root, me, &guest)?.is_disjoint(&record.guests[&id]),
        "its settings have changed, so it may be another guest: start it if it should run"
    );
    if has_task(root, &guest) {
        return Ok(StartOutcome::Busy);
    }

    log::info!("guest {id} starts again after the maintenance");
    if ha::ha_manager_guests(root)?.contains(&id) {
        ha_manager::start(system, me, kind, id)?;
    } else {
        control::start(system, me, id)?;
    }
    Ok(StartOutcome::Runs)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_platform::pmxcfs::cias::UNFINISHED_UPDATE;

    use super::*;

    #[test]
    fn the_agent_starts_guests_only_after_the_maintenance_or_an_hour_without_a_coordinator() {
        let tree = Tree::from_text("/etc/pve/ha/resources.cfg = vm: 102\n");
        let root = tree.root();
        let record = r#"{"guests": {"101": [], "102": []}}"#;
        put(&root.path(StoppedGuests::file("a").path()), record);
        let due = || Vec::from_iter(overdue(&root, "a").unwrap());
        assert_eq!(due(), [101, 102]);

        put(&root.path(&peers::maintenance_marker("a")), "[]");
        assert_eq!(due(), [0_u32; 0]);

        for (current, age, failure, wanted) in [
            ("a", 4000, None, &[101][..]),
            ("a", 60, None, &[]),
            ("b", 4000, None, &[]),
            ("a", 4000, Some("apt has failed".to_owned()), &[]),
        ] {
            let update = UpdateRecord {
                current: Some(current.to_owned()),
                saved_at: clock::unix_now() - age,
                failure,
                ..UpdateRecord::default()
            };
            let text = serde_json::to_string(&update).unwrap();
            put(&root.path(UNFINISHED_UPDATE), &text);
            assert_eq!(due(), wanted, "{text}");
        }
    }
}
