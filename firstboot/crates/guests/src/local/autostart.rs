//! Two steps that start this node's guests once after each boot. The first runs as soon as the
//! cluster has quorum. The second is the last of all steps, for guests with disks on `MooseFS`.
//!
//! Proxmox VE starts guests early in the boot. Without quorum, as after a power cut of the whole
//! site, it gives up after 10 s and starts none. Guests with disks on `MooseFS` fail while that is
//! not mounted. Nothing retries, and the init script exits with 0 in any case
//! (docs/dev/facts.md 8). So these steps check which guests are really running.

mod autostart_state;

use std::cell::Cell;
use std::time::Duration;

use anyhow::Result;
use cias_cluster::membership_steps;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_notify::event::Event;
use cias_platform::cluster::liveness;
use cias_platform::cluster::members::Members;
use cias_platform::guests::{commands, local};
use cias_platform::{capabilities, ceph, init, pmxcfs};
use cias_site::Site;
use cias_state::step::{EXPECTED_LONG_STEP_DURATION, Step, StepFinding};
use cias_storage::moosefs::detect;
use cias_storage::moosefs::mount_point::{MFS_MOUNT_POINT, is_moosefs_mounted};
use local::LocalGuest;

use self::autostart_state::AutostartState;

/// How long one guest may take to start.
const START_TIMEOUT: Duration = Duration::from_mins(5);

/// How many runs of `cias run` try to start a guest. With the agent's pauses they span about a
/// quarter of an hour, which is enough for a NAS to boot.
const MAX_START_ATTEMPTS: u32 = 7;

/// Trouble that Ceph still reports this long after the boot may be another pool's, so a start is then
/// worth a try.
const CEPH_START_TIME: Duration = Duration::from_mins(10);

/// Exists if the last attempt has left guests waiting for Ceph.
pub const CEPH_WAIT_MARKER: &str = "/run/cias/guests-wait-for-ceph";

/// The name of the last step, which is repeated for some time if a guest does not start.
pub const START_GUESTS_STEP: &str = "start the guests that do not run yet";

const START_GUESTS_TODO: &str =
    "start this node's guests that are to start at boot and do not run, if there are any";

/// The result of one attempt to start the guests.
#[derive(Debug, Default)]
struct StartAttempt {
    /// A message for each failure.
    failures: Vec<String>,
    /// Some guests can only start once `MooseFS` is mounted.
    needs_moosefs: bool,
    /// What is wrong with Ceph, if some guests wait for it.
    ceph_trouble: Option<String>,
}

/// Whether a guest is waiting to be started, or still has the lock of an interrupted backup.
fn has_work(root: &Sysroot) -> Result<bool> {
    let state = AutostartState::read(root);
    let guests = local::local_guests(root)?;
    Ok(guests
        .iter()
        .any(|guest| state.is_waiting(guest) || (guest.is_locked_by_backup && !state.is_unlocked)))
}

/// Fails without quorum, as Proxmox VE does when it starts guests.
fn require_quorum(root: &Sysroot, site: &Site) -> Result<()> {
    pmxcfs::require_mounted(root)?;
    let cluster = &site.site.cluster_name;
    if Members::read(root)?.is_some_and(|members| members.is_quorate_in(cluster)) {
        // A frozen /etc/pve may still list guests that have since moved to another node.
        return Ok(liveness::prove(root, liveness::MEMBERSHIP_CHANGE_TIMEOUT)?);
    }
    Err(ErrorClass::TryLater.error(format!(
        "the cluster {cluster} has no quorum: {}",
        membership_steps::NO_QUORUM_REMEDY
    )))
}

/// Starts the waiting guests that can start now, in Proxmox VE's own order.
fn start_waiting_guests(system: &System, site: &Site) -> Result<StartAttempt> {
    let root = &system.root;
    require_quorum(root, site)?;
    let guests = local::local_guests(root)?;
    let mut state = AutostartState::read(root);
    if !guests.iter().any(|guest| guest.is_locked_by_backup) {
        // Any lock that appears from now on is that of a running backup.
        state.is_unlocked = true;
    }
    state.record_due_guests(root, &guests)?;
    if local::are_guests_being_started(system)? {
        return Err(ErrorClass::TryLater.error(
            "Proxmox VE is still starting this node's guests, one after the other: those that \
             it leaves are started after that",
        ));
    }

    let mut failures = if state.is_unlocked {
        Vec::new()
    } else {
        unlock_interrupted_backups(system, &guests)?
    };
    state.is_unlocked = failures.is_empty();
    state.record_running_guests(system, &guests)?;

    let has_moosefs =
        is_moosefs_mounted(root) || matches!(detect::installed_dialect(root), Ok(None));
    let waiting = guests.iter().filter(|guest| state.is_waiting(guest));
    let (mut startable, blocked): (Vec<_>, Vec<_>) =
        waiting.partition(|guest| has_moosefs || !guest.is_on_moosefs);
    let ceph_trouble = hold_back_for_ceph(system, &mut startable)?;
    let attempts = start_in_order(system, site, &startable)?;

    // Only the list of running guests counts, whatever the start command reported.
    if !attempts.is_empty() {
        state.record_running_guests(system, &guests)?;
    }
    for (id, error) in attempts {
        if !state.seen_running.contains(&id) {
            let reason = error.as_deref().unwrap_or("it ended at once");
            failures.push(format!("the guest {id} does not run ({reason})"));
        }
    }
    let needs_ceph = guests
        .iter()
        .any(|guest| guest.is_on_ceph && state.is_waiting(guest));
    Ok(StartAttempt {
        failures,
        needs_moosefs: !blocked.is_empty(),
        ceph_trouble: ceph_trouble.filter(|_| needs_ceph),
    })
}

/// Starts `guests` one by one, with the delay that each asks for. Returns each guest's ID with
/// the error message of its start command, if any.
fn start_in_order(
    system: &System,
    site: &Site,
    guests: &[&LocalGuest],
) -> Result<Vec<(u32, Option<String>)>> {
    let mut attempts = Vec::new();
    let mut delay = Duration::ZERO;
    for guest in guests {
        system.runner.sleep(delay)?;
        require_quorum(&system.root, site)?;

        log::debug!("guests: starts {}", guest.id);
        let error = start_one(system, guest)?;
        delay = if error.is_none() {
            guest.startup_delay
        } else {
            Duration::ZERO
        };
        attempts.push((guest.id, error));
    }
    Ok(attempts)
}

/// Whether Proxmox VE starts guests on this node, and our steps have not finished since the boot.
pub fn is_autostart_pending(root: &Sysroot) -> bool {
    init::is_installed(root, capabilities::of(root).guests_service)
        && !root.exists(autostart_state::GUESTS_STARTED_MARKER)
}

/// Takes out the `guests` whose start would hang in Ceph. Returns what is wrong with that.
fn hold_back_for_ceph(system: &System, guests: &mut Vec<&LocalGuest>) -> Result<Option<String>> {
    if !guests.iter().any(|guest| guest.is_on_ceph) {
        return Ok(None);
    }
    let trouble = match ceph::availability_complaint(system) {
        Ok(Some(complaint)) if system.runner.now() < CEPH_START_TIME => complaint,
        Ok(complaint) => return Ok(complaint),
        Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => return Err(error),
        Err(error) => format!("{error:#}"),
    };
    guests.retain(|guest| !guest.is_on_ceph);
    Ok(Some(trouble))
}

/// Has Proxmox VE start a guest. Returns the error message if that fails.
fn start_one(system: &System, guest: &LocalGuest) -> Result<Option<String>> {
    let command = commands::start(guest.kind, guest.id).timeout(START_TIMEOUT);
    let message = match system.runner.output(&command) {
        Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => return Err(error),
        Err(error) => format!("{error:#}"),
        Ok(output) => command.failure(&output),
    };
    Ok((!message.is_empty()).then_some(message))
}

/// Removes the locks of backups that a power cut interrupted, because a locked guest can neither
/// start nor be backed up again. Holds vzdump's own lock meanwhile, so that no backup can be
/// running. Returns a message for each guest that stays locked.
fn unlock_interrupted_backups(system: &System, guests: &[LocalGuest]) -> Result<Vec<String>> {
    let locked: Vec<&LocalGuest> = guests
        .iter()
        .filter(|guest| guest.is_locked_by_backup)
        .collect();
    if locked.is_empty() {
        return Ok(Vec::new());
    }

    let vzdump_lock = files::try_lock(&system.root.path(local::VZDUMP_LOCK_FILE), || {
        "another backup is at work on this node".to_owned()
    });
    let mut failures = Vec::new();
    for &LocalGuest { id, kind, .. } in locked {
        let unlocked = match &vzdump_lock {
            Ok(_) => system.runner.run(&commands::unlock(kind, id)),
            Err(error) => Err(anyhow::anyhow!("{error:#}")),
        };
        match unlocked {
            Ok(_) => {
                log::info!("guest {id}: took off the lock of a backup that was cut short");
            }
            Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => return Err(error),
            Err(error) => {
                failures.push(format!(
                    "the guest {id} keeps the lock of a backup that was cut short ({error:#})"
                ));
            }
        }
    }
    Ok(failures)
}

/// The step that waits only for quorum. A failure does not stop the run, because
/// [`StartRemainingGuests`] retries it.
pub struct StartLocalGuests {
    site: Site,
    /// The step tries only once in each run.
    has_tried: Cell<bool>,
}

impl StartLocalGuests {
    pub fn new(site: &Site) -> Self {
        Self {
            site: site.clone(),
            has_tried: Cell::new(false),
        }
    }
}

impl Step for StartLocalGuests {
    fn expected_duration(&self) -> Duration {
        EXPECTED_LONG_STEP_DURATION
    }

    fn name(&self) -> &'static str {
        "start guests that need no MooseFS"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let root = &system.root;
        let can_try = !self.has_tried.get()
            && is_autostart_pending(root)
            && pmxcfs::is_mounted(root)
            && !local::are_guests_being_started(system)?;
        if !can_try {
            return Ok(StepFinding::done());
        }

        // If the guests cannot be read, `apply` reports why.
        if has_work(root).unwrap_or(true) {
            return Ok(StepFinding::todo(START_GUESTS_TODO));
        }

        // Even with no guest to start, that fact must be recorded before new guests appear.
        if AutostartState::read(root).due.is_none() && require_quorum(root, &self.site).is_ok() {
            return Ok(StepFinding::todo(START_GUESTS_TODO));
        }
        Ok(StepFinding::done())
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        self.has_tried.set(true);
        match start_waiting_guests(system, &self.site) {
            Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => Err(error),
            Err(error) => Ok(vec![format!("guests did not start at first: {error:#}")]),
            Ok(attempt) => Ok(attempt
                .failures
                .iter()
                .map(|failure| format!("at the first try {failure}"))
                .collect()),
        }
    }
}

/// The step that starts the remaining guests, and reports those that do not start.
pub struct StartRemainingGuests(Site);

impl StartRemainingGuests {
    pub fn new(site: &Site) -> Self {
        Self(site.clone())
    }

    /// Has the agent retry later, or after the last try gives up and notifies the administrator.
    fn retry_or_give_up(&self, system: &System, failures: &[String]) -> Result<Vec<String>> {
        if failures.is_empty() {
            return Ok(Vec::new());
        }
        let reason = failures.join("; ");
        if AutostartState::count_failed_attempt(&system.root)? < MAX_START_ATTEMPTS {
            return Err(ErrorClass::TryLater.error(format!("{reason}: tried again by the agent")));
        }

        let remedy = "put right what the reasons name, and start them in the web interface \
                      or with `qm start ID`";
        let local_node = cias_notify::local_node(&system.root);
        let event = Event {
            next_try: Some("at the next boot".to_owned()),
            remedy: remedy.to_owned(),
            ..Event::step_failed(&self.0, &local_node, self.name(), &reason)
        };
        cias_notify::send_event_rate_limited(system, &self.0, event);
        Ok(vec![format!("{reason}: {remedy}")])
    }
}

impl Step for StartRemainingGuests {
    fn expected_duration(&self) -> Duration {
        EXPECTED_LONG_STEP_DURATION
    }

    fn name(&self) -> &'static str {
        START_GUESTS_STEP
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        Ok(if is_autostart_pending(&system.root) {
            StepFinding::todo(START_GUESTS_TODO)
        } else {
            StepFinding::done()
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        files::remove(&root.path(CEPH_WAIT_MARKER))?;
        // Without `/etc/pve` no guest is visible.
        pmxcfs::require_mounted(root)?;

        let mut warnings = Vec::new();
        if has_work(root)? {
            let attempt = start_waiting_guests(system, &self.0)?;
            if attempt.needs_moosefs {
                return Err(ErrorClass::TryLater.error(format!(
                    "{MFS_MOUNT_POINT}: MooseFS is not mounted, so guests cannot start from it: \
                     `cias run` mounts it again"
                )));
            }
            if let Some(trouble) = attempt.ceph_trouble {
                files::write(&root.path(CEPH_WAIT_MARKER), "", 0o644)?;
                return Err(ErrorClass::TryLater.error(format!(
                    "guests wait for their pool in Ceph ({trouble}): `ceph status` shows more"
                )));
            }
            warnings = self.retry_or_give_up(system, &attempt.failures)?;
        }

        // This comes last, so that an interrupted run is repeated. It then skips the guests that
        // have run.
        AutostartState::mark_finished(root)?;
        Ok(warnings)
    }
}

#[cfg(test)]
mod tests;
