//! Resets this node, and after the boot restarts the guests that a reset has killed.
//!
//! The watchdog gives no warning, so the list of running guests is always kept on disk. After a
//! boot, a reset by the watchdog looks like a power cut, and both are treated alike.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Result, bail};
use cias_cluster::voting::view::ElectorView;
use cias_election::master::self_fencing::FencingClass;
use cias_host::runner::Runner;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_host::{clock, files};
use cias_notify::event::EventKind;
use cias_platform::capabilities;
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::guests::{GuestKind, commands, ha, local};
use cias_platform::json_file::{JsonFile, Replaceable};
use serde::{Deserialize, Serialize};

use crate::failover_context::{FailoverContext, lock};
use crate::local::control;
use crate::moves::{self, GuestOwnership, timeline_line};
use crate::set_aside::superseded;

/// A damaged record must not keep a new one from being written.
static RUNNING_GUESTS_FILE: JsonFile<RunningGuestsRecord, Replaceable> =
    JsonFile::local("/var/lib/cias/running-guests.json", 0o644);

/// Exists once the record from the previous boot has been acted on.
const RESTART_DONE_MARKER: &str = "/run/cias/guests-restarted";

/// How long a guest gets to shut down before a reset. Frozen guests wait meanwhile.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// How long after a boot the disks of a guest are waited for.
const MOUNT_TIMEOUT: Duration = Duration::from_mins(10);

/// Held while the record is read and written.
static RECORD_LOCK: Mutex<()> = Mutex::new(());

/// The guests to start if this boot ends without a clean shutdown.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RunningGuestsRecord {
    guests: BTreeSet<u32>,
    /// Why this node resets itself. Once that is set, `guests` no longer changes.
    reset_reason: Option<String>,
}

/// The guests that run here, without those that only vzdump has started.
fn running_guests(root: &Sysroot, view: &ElectorView) -> BTreeSet<u32> {
    let all = GuestKind::ALL
        .into_iter()
        .flat_map(|kind| local::guests_with_processes(root, kind));
    all.filter(|id| view.fencing.announced_policy.fencing_class(*id) != FencingClass::BackupOnly)
        .collect()
}

/// Once after each boot, restarts the guests that were running before it. From then on, keeps the
/// record up to date.
pub(super) fn poll(context: &Arc<FailoverContext>, view: &ElectorView) -> Result<()> {
    let root = &context.node.root;
    if !root.try_exists(RESTART_DONE_MARKER)? {
        let record = RUNNING_GUESTS_FILE.read_or_default(root)?;
        if record != RunningGuestsRecord::default() {
            if !view.fencing.heartbeat.has_lease {
                return Ok(());
            }

            context.proven_members()?;
            restart_recorded_guests(context, &view.status.name, &record)?;
            RUNNING_GUESTS_FILE.write(root, &RunningGuestsRecord::default())?;
        }
        files::write(&root.path(RESTART_DONE_MARKER), "", 0o644)?;
    }

    let _record_lock = lock(&RECORD_LOCK);
    let record = RUNNING_GUESTS_FILE.read_or_default(root)?;
    // A clean shutdown disarms the watchdog, and after it no guest is to be restarted.
    let guests = if view.fencing.is_watchdog_armed {
        running_guests(root, view)
    } else {
        BTreeSet::new()
    };
    if record.reset_reason.is_some() || record.guests == guests {
        return Ok(());
    }

    let updated = RunningGuestsRecord {
        guests,
        reset_reason: None,
    };
    RUNNING_GUESTS_FILE.write(root, &updated)
}

/// Resets this node because the guests in `taken` run elsewhere. Its mounts may hold writes of
/// those guests, and a clean shutdown would flush them to disks that have changed since. Returns
/// only on failure.
pub fn reset_node(
    context: &FailoverContext,
    system: &System,
    view: &ElectorView,
    ownership: &GuestOwnership,
    taken: &BTreeSet<u32>,
) -> Result<()> {
    let root = &system.root;
    let reason = format!("the guests {taken:?} run elsewhere by now");
    log::info!("guests: {reason}: this machine restarts");

    let guests = running_guests(root, view);
    if let Err(error) = record_reset(root, &guests, reason) {
        log::warn!("the other guests will not be started again: {error:#}");
    }

    let container_kind = capabilities::of(root).container_kind;
    let containers = local::containers_with_processes(root);
    // A shutdown would tell ha-manager to keep its guest stopped after the boot.
    let ha_guests = if capabilities::of(root).has_ha_manager {
        ha::ha_manager_guests(root).unwrap_or_default()
    } else {
        BTreeSet::new()
    };
    let old_copies = thaw_old_copies(context, system, ownership);
    std::thread::scope(|scope| {
        for id in old_copies {
            scope.spawn(move || {
                // The error is logged, and the reset kills a guest that has not shut down.
                let _ = context.with_log(|system| superseded::shut_down_local_vm(system, id));
            });
        }

        for &id in guests.difference(taken) {
            if view.fencing.frozen.contains(&id) || ha_guests.contains(&id) {
                continue;
            }
            if containers.contains(&id) {
                scope.spawn(move || shut_down(container_kind, id));
            } else if ownership.owned.contains(&id) {
                scope.spawn(move || shut_down(GuestKind::Vm, id));
            }
        }
    });

    if let Err(error) = context.update_report(|report| report.hosted.shutting_down.clear()) {
        log::warn!("the report is not updated before the reset: {error:#}");
    }
    cias_platform::reboot::without_sync(system)?;
    bail!("this machine must be reset, and `reboot` has not done it")
}

fn record_reset(root: &Sysroot, guests: &BTreeSet<u32>, reason: String) -> Result<()> {
    let _record_lock = lock(&RECORD_LOCK);
    let mut record = RUNNING_GUESTS_FILE.read_or_default(root)?;
    record.guests.extend(guests);
    record.reset_reason = Some(reason);
    RUNNING_GUESTS_FILE.write(root, &record)
}

/// Prepares the old copies of restored VMs with only local disks for a clean shutdown, because
/// those disks have the newest data: takes them off the network, and asks the election daemon to
/// let them run. Returns the VMs for which that has succeeded.
fn thaw_old_copies(
    context: &FailoverContext,
    system: &System,
    ownership: &GuestOwnership,
) -> BTreeSet<u32> {
    let mut old_copies = BTreeSet::new();
    for id in local::guests_with_processes(&system.root, GuestKind::Vm) {
        if !ownership.superseded.contains(&id) || ownership.taken.contains(&id) {
            continue;
        }
        match superseded::disconnect(system, id) {
            Ok(()) => {
                old_copies.insert(id);
            }
            Err(error) => {
                log::warn!("the old copy of guest {id} is not thawed: {error:#}");
            }
        }
    }

    if let Err(error) =
        context.update_report(|report| report.hosted.shutting_down.clone_from(&old_copies))
    {
        log::warn!("no old copy is thawed: {error:#}");
        return BTreeSet::new();
    }
    old_copies
}

fn shut_down(kind: GuestKind, id: u32) {
    let command =
        commands::shut_down_within(kind, id, SHUTDOWN_TIMEOUT).timeout(SHUTDOWN_TIMEOUT * 3 / 2);
    // A failure needs no handling, because the reset kills a guest that has not shut down.
    let _ = cias_platform::programs::quiet_runner().output(&command);
}

/// Starts the recorded guests that still belong to this node, and sends a mail about them.
fn restart_recorded_guests(
    context: &Arc<FailoverContext>,
    own_name: &str,
    record: &RunningGuestsRecord,
) -> Result<()> {
    let deadline = clock::monotonic() + MOUNT_TIMEOUT;
    let guests = guests_to_restart(&context.node.root, own_name, record)?;
    if record.reset_reason.is_none() && guests.iter().all(|guest| guest.starts_at_boot) {
        return Ok(());
    }

    let lines: Vec<String> = std::thread::scope(|scope| {
        let threads: Vec<_> = guests
            .iter()
            .map(|guest| scope.spawn(move || restart_guest(context, own_name, guest, deadline)))
            .collect();
        threads
            .into_iter()
            .filter_map(|thread| thread.join().ok())
            .collect()
    });
    for line in &lines {
        context.log_line(&format!("guests: {line}"));
    }

    notify_of_reset(context, own_name, record, &lines);
    Ok(())
}

/// The recorded guests that this node still owns, and that are not being moved.
fn guests_to_restart(
    root: &Sysroot,
    own_name: &str,
    record: &RunningGuestsRecord,
) -> Result<Vec<GuestConfig>> {
    let moving: BTreeSet<u32> = moves::open(root)?
        .iter()
        .map(|open| open.planned.id)
        .collect();

    let mut guests = Vec::new();
    for &id in record.guests.difference(&moving) {
        if let Some((owner, kind)) = config::find_guest(root, id)?
            && owner == own_name
        {
            guests.push(GuestConfig::read(root, &kind.config_file(own_name, id))?);
        }
    }
    Ok(guests)
}

/// Starts a guest once its disks are there, or at the `deadline`. Returns its line for the mail.
fn restart_guest(
    context: &FailoverContext,
    own_name: &str,
    guest: &GuestConfig,
    deadline: Duration,
) -> String {
    let id = guest.id;
    if guest.starts_at_boot {
        return timeline_line(id, own_name, "starts with the boot");
    }

    let started = context.with_log(|system| {
        let has_disks = || Ok(guest.disk_paths.iter().all(|file| system.root.exists(file)));
        Wait::new(system.runner, deadline.saturating_sub(clock::monotonic())).until(has_disks)?;
        start_unless_kept_off(system, own_name, id)
    });
    match started {
        Ok(()) => timeline_line(id, own_name, "was started again"),
        Err(error) => timeline_line(id, own_name, &format!("DID NOT START again: {error:#}")),
    }
}

/// The start of an HA resource would replace the state that the administrator has asked for.
fn start_unless_kept_off(system: &System, own_name: &str, id: u32) -> Result<()> {
    let resource = ha::resources(&system.root)?.remove(&id);
    if resource.is_some_and(|it| !it.is_to_run && !it.is_ignored) {
        bail!("its HA resource is stopped or disabled");
    }
    control::start(system, own_name, id)
}

fn notify_of_reset(
    context: &Arc<FailoverContext>,
    own_name: &str,
    record: &RunningGuestsRecord,
    guest_lines: &[String],
) {
    let reason = match &record.reset_reason {
        Some(reason) => {
            format!("{own_name} has reset itself, because {reason} and its mounts held old writes.")
        }
        None => format!("{own_name} was reset by its watchdog, has crashed, or has lost power."),
    };
    let subject = format!("a reset of {own_name} has ended its guests");
    let lines = [&[reason][..], guest_lines].concat();
    let remedy = "check each guest that is named";
    let event = context.event(EventKind::GuestsMoved, &subject, remedy, &lines);
    context.notify(cias_notify::send_event, event);
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn a_guest_that_the_administrator_has_disabled_is_not_started_after_a_reset() {
        for (state, starts) in [("started", true), ("stopped", false), ("disabled", false)] {
            let tree = crate::restore::restore_tests::cluster();
            let put = |file, text| crate::restore::restore_tests::put(&tree.root(), file, text);
            let resources = format!("vm: 101\n\tstate {state}\n");
            put("/etc/pve/ha/resources.cfg", &resources);
            put("/etc/pve/nodes/b/qemu-server/101.conf", "name: web");
            let fake = cias_platform::programs::Fake::default();

            let result = start_unless_kept_off(&fake.on(tree.root()), "b", 101);

            assert_eq!(result.is_ok(), starts, "{state}");
            assert_eq!(fake.lines().len(), usize::from(starts), "{state}");
        }
    }

    #[test]
    fn a_damaged_record_is_replaced_but_not_an_unreadable_one() {
        for (entry, is_replaced) in [("= {", true), ("-> running-guests.json", false)] {
            let tree = Tree::from_text(&format!("{RUNNING_GUESTS_FILE} {entry}\n"));
            assert_eq!(
                RUNNING_GUESTS_FILE.read_or_default(&tree.root()).is_ok(),
                is_replaced
            );
            let recorded = record_reset(&tree.root(), &[101].into(), String::new());
            assert_eq!(recorded.is_ok(), is_replaced);
        }
    }
}
