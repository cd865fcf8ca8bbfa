//! Two steps that start this node's guests once after each boot: one as soon as the cluster has quorum, and
//! the last of all steps, for guests with disks on `MooseFS`.
//!
//! Proxmox VE starts guests early in the boot. Without quorum, as after a power cut of the whole site, it
//! gives up after 10 s and starts none. Guests with disks on `MooseFS` fail while that is not mounted.
//! Nothing tries again, and the boot script exits with 0 in any case (docs/facts.md 8). So these steps look
//! at what really runs.

mod memory;
pub use cias_platform::guests::own; // shim

use std::cell::Cell;
use std::time::Duration;

use anyhow::Result;

use super::moosefs::detect;
use super::moosefs::steps::{Mounted, POINT, mounted};
use crate::cluster::daemons;
use crate::cluster::liveness;
use crate::cluster::members::{self, Members};
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::system::{Sysroot, System};
use crate::notify;
use crate::notify::event::Event;
use crate::site::Site;
use crate::state::step::{Finding, Step};

use memory::Memory;
use own::{Guest, Kind};

const SCRIPT: &str = "/etc/init.d/pve-manager";

/// vzdump holds the lock on this file while it works on this node.
const VZDUMP: &str = "/var/run/vzdump.lock";

/// How long one guest may take to start.
const START: Duration = Duration::from_mins(5);

/// How many runs of `cias run` try to start a guest. With the agent's pauses they take about a quarter of an
/// hour, in which a NAS has booted.
const TRIES: u32 = 7;

/// The name of the last step, which is repeated for some time if a guest does not start.
pub const LAST: &str = "start the guests that do not run yet";

const TODO: &str =
    "start this node's guests that are to start at boot and do not run, if there are any";

/// The result of a try.
#[derive(Debug, Default)]
struct Tried {
    /// A sentence for each failure.
    failed: Vec<String>,
    /// Some guests can only start once `MooseFS` is mounted.
    needs_moosefs: bool,
}

/// What both steps share.
struct Starter {
    site: Site,
}

impl Starter {
    /// Is there a guest that was not seen running since the boot, or one with the lock of a backup?
    fn is_due(root: &Sysroot) -> Result<bool> {
        let memory = Memory::read(root);
        let guests = own::all(root)?;
        Ok(guests
            .iter()
            .any(|guest| memory.waits(guest) || guest.is_in_backup && !memory.is_unlocked))
    }

    /// Proxmox VE does not start guests without quorum either.
    fn require_quorum(&self, root: &Sysroot) -> Result<()> {
        members::needs_mounted(root)?;
        let cluster = &self.site.site.cluster_name;
        if Members::read(root)?.is_some_and(|members| members.is_quorate_in(cluster)) {
            // A frozen /etc/pve may list guests that run on another node by now.
            return Ok(liveness::prove(root, liveness::MEMBERSHIP_CHANGE)?);
        }
        Err(Class::TryLater.error(format!(
            "the cluster {cluster} has no quorum: {}",
            daemons::NO_QUORUM
        )))
    }

    /// Starts all that can start now and were not seen running since the boot, in Proxmox VE's own order.
    fn start(&self, system: &System) -> Result<Tried> {
        let root = &system.root;
        self.require_quorum(root)?;
        let guests = own::all(root)?;
        let mut memory = Memory::read(root);
        memory.note_due(root, &guests)?;
        if own::are_being_started(root) {
            return Err(Class::TryLater.error(
                "Proxmox VE is still starting this node's guests, one after the other: those that it leaves are started after that",
            ));
        }
        let mut failed = if memory.is_unlocked {
            Vec::new()
        } else {
            unlock(system, &guests)?
        };
        memory.is_unlocked = failed.is_empty();
        memory.look(system, &guests)?;
        let has_moosefs =
            mounted(root) == Mounted::MooseFs || matches!(detect::dialect(root), Ok(None));
        let waiting = guests.iter().filter(|guest| memory.waits(guest));
        let (due, left): (Vec<_>, Vec<_>) =
            waiting.partition(|guest| has_moosefs || !guest.is_on_moosefs);
        let mut said = Vec::new();
        let mut pause = Duration::ZERO;
        for guest in due {
            system.runner.sleep(pause)?;
            self.require_quorum(root)?;
            system.log.note(&format!("guests: starts {}", guest.id));
            let complaint = start_one(system, guest)?;
            pause = if complaint.is_empty() {
                guest.pause
            } else {
                Duration::ZERO
            };
            said.push((guest.id, complaint));
        }
        let needs_moosefs = !left.is_empty();
        if !said.is_empty() {
            memory.look(system, &guests)?;
        }
        let does_not_run = said.into_iter().filter(|(id, _)| !memory.ran.contains(id));
        failed.extend(does_not_run.map(|(id, said)| {
            let said = if said.is_empty() {
                "it ended at once"
            } else {
                &said
            };
            format!("the guest {id} does not run ({said})")
        }));
        Ok(Tried {
            failed,
            needs_moosefs,
        })
    }
}

/// Has Proxmox VE start a guest, and returns its error message.
fn start_one(system: &System, guest: &Guest) -> Result<String> {
    let call = guest
        .kind
        .program()
        .args(["start", &guest.id.to_string()])
        .limit(START);
    match system.runner.output(&call) {
        Err(error) if Class::of(&error) == Class::Interrupted => Err(error),
        Err(error) => Ok(format!("{error:#}")),
        Ok(output) => Ok(call.failure(&output)),
    }
}

/// Removes the locks of backups that a power cut interrupted: such a guest can neither start nor be backed up
/// again. No backup runs meanwhile, because this holds the lock that each of them needs. Returns a sentence
/// for each guest that keeps its lock.
fn unlock(system: &System, guests: &[Guest]) -> Result<Vec<String>> {
    let locked: Vec<u32> = guests
        .iter()
        .filter(|guest| guest.is_in_backup)
        .map(|guest| guest.id)
        .collect();
    if locked.is_empty() {
        return Ok(Vec::new());
    }
    let held = files::lock(&system.root.path(VZDUMP), || {
        "another backup is at work on this node".to_owned()
    });
    let mut failed = Vec::new();
    for id in locked {
        let call = Kind::Machine.program().args(["unlock", &id.to_string()]);
        let unlocked = match &held {
            Ok(_) => system.runner.run(&call).map(drop),
            Err(error) => Err(anyhow::anyhow!("{error:#}")),
        };
        match unlocked {
            Ok(()) => {
                system.log.say(&format!(
                    "guest {id}: took off the lock of a backup that was cut short"
                ));
            }
            Err(error) if Class::of(&error) == Class::Interrupted => return Err(error),
            Err(error) => {
                failed.push(format!(
                    "the guest {id} keeps the lock of a backup that was cut short ({error:#})"
                ));
            }
        }
    }
    Ok(failed)
}

/// The step that waits only for quorum. It does not stop the run: [`Guests`] tries again what fails here.
pub struct Early {
    starter: Starter,
    /// It tries only once in each run.
    has_tried: Cell<bool>,
}

impl Early {
    /// For the cluster of the site.
    pub fn new(site: &Site) -> Self {
        Self {
            starter: Starter { site: site.clone() },
            has_tried: Cell::new(false),
        }
    }
}

impl Step for Early {
    fn name(&self) -> &'static str {
        "start guests that need no MooseFS"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let root = &system.root;
        let may_be = !self.has_tried.get() && root.has(SCRIPT) && !root.has(memory::DONE);
        let may_be = may_be && members::is_mounted(root) && !own::are_being_started(root);
        // The try itself reports what cannot be read. It is also needed if no guest is due: that must be
        // noted before new ones appear.
        let is_first =
            || Memory::read(root).due.is_none() && self.starter.require_quorum(root).is_ok();
        let is_due = may_be && (Starter::is_due(root).unwrap_or(true) || is_first());
        Ok(if is_due {
            Finding::todo(TODO)
        } else {
            Finding::done()
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        self.has_tried.set(true);
        match self.starter.start(system) {
            Err(error) if Class::of(&error) == Class::Interrupted => Err(error),
            Err(error) => Ok(vec![format!("guests did not start at first: {error:#}")]),
            Ok(tried) => Ok(tried
                .failed
                .iter()
                .map(|sentence| format!("at the first try {sentence}"))
                .collect()),
        }
    }
}

/// The step that starts the remaining guests, and reports those that do not start.
pub struct Guests(Starter);

impl Guests {
    /// For the cluster of the site.
    pub fn new(site: &Site) -> Self {
        Self(Starter { site: site.clone() })
    }

    /// Has the agent try again later, or gives up and reports the failure.
    fn judge(&self, system: &System, failed: &[String]) -> Result<Vec<String>> {
        if failed.is_empty() {
            return Ok(Vec::new());
        }
        let reason = failed.join("; ");
        if Memory::count_try(&system.root)? < TRIES {
            return Err(Class::TryLater.error(format!("{reason}: tried again by the agent")));
        }
        let way_out = "put right what the reasons name, and start them by hand: `qm start ID`, `pvectl start ID`";
        let here = notify::here(&system.root);
        let event = Event::step_failed(&self.0.site, &here, self.name(), &reason);
        let event = Event {
            next_try: Some("at the next boot".to_owned()),
            way_out: way_out.to_owned(),
            ..event
        };
        notify::tell_once(system, &self.0.site, event);
        Ok(vec![format!("{reason}: {way_out}")])
    }
}

impl Step for Guests {
    fn name(&self) -> &'static str {
        LAST
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let is_due = system.root.has(SCRIPT) && !system.root.has(memory::DONE);
        Ok(if is_due {
            Finding::todo(TODO)
        } else {
            Finding::done()
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let root = &system.root;
        // Without `/etc/pve` no guest is visible.
        members::needs_mounted(root)?;
        let mut warnings = Vec::new();
        if Starter::is_due(root)? {
            let tried = self.0.start(system)?;
            if tried.needs_moosefs {
                return Err(Class::TryLater.error(format!(
                    "{POINT}: found MooseFS not mounted, wanted it to be before guests start from it: `cias run` mounts it again"
                )));
            }
            warnings = self.judge(system, &tried.failed)?;
        }
        // Last of all: an interrupted run is repeated, and skips the guests that already ran.
        Memory::finish(root)?;
        Ok(warnings)
    }
}

#[cfg(test)]
mod tests;
