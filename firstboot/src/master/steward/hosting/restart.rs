//! Resets this node, and starts the guests again that a reset has ended.
//!
//! The watchdog gives no warning, so the list of running guests is always on the disk. After a boot its reset looks
//! like a power cut, and both are treated alike.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};

use crate::host::runner::{Command, Host, Runner};
use crate::host::system::{Sysroot, System};
use crate::host::wait::await_until;
use crate::host::{clock, files};
use crate::master::guard::view::View;
use crate::master::guests::config::{self, Config};
use crate::master::guests::moves::{self, Ownership};
use crate::master::guests::terms::Handling;
use crate::master::guests::{carry, superseded};
use crate::master::steward::{Steward, locked};
use crate::notify::{self, Event, event};
use crate::services::guests::own::{self, Kind};

const RECORD: &str = "/var/lib/cias/running-guests.json";

/// Exists once the record of the last boot has been acted on.
const RECORD_IS_CURRENT: &str = "/run/cias/guests-restarted";

/// How long a guest gets to shut down before a reset. Frozen guests wait meanwhile.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// How long after a boot the disks of a guest are waited for.
const MOUNT_TIMEOUT: Duration = Duration::from_mins(10);

/// Held while the record is read and written.
static RECORDING: Mutex<()> = Mutex::new(());

/// The guests to start if this boot ends without a clean shutdown.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    guests: BTreeSet<u32>,
    /// Why this node resets itself. Once that is set, `guests` no longer changes.
    reset_reason: Option<String>,
}

impl Record {
    fn read(root: &Sysroot) -> Self {
        root.json(RECORD).unwrap_or_default()
    }

    fn write(&self, root: &Sysroot) -> Result<()> {
        files::write(&root.path(RECORD), serde_json::to_vec(self)?, 0o644)
    }
}

/// The guests that run here, without those that only vzdump has started.
fn running(root: &Sysroot, view: &View) -> BTreeSet<u32> {
    let all = Kind::ALL
        .into_iter()
        .flat_map(|kind| own::alive(root, kind));
    all.filter(|id| view.guests.announced.handling(*id) != Handling::BackupOnly)
        .collect()
}

/// Once after a boot, starts what its end has stopped. From then on it keeps the record up to date.
pub(super) fn keep(steward: &Arc<Steward>, view: &View) -> Result<()> {
    let root = &steward.node.root;
    if !root.has(RECORD_IS_CURRENT) {
        let record = Record::read(root);
        if record != Record::default() {
            if !view.guests.pulse.has_life {
                return Ok(());
            }
            steward.proven_members()?;
            start_again(steward, &view.card.name, &record);
            Record::default().write(root)?;
        }
        files::write(&root.path(RECORD_IS_CURRENT), "", 0o644)?;
    }

    let _recording = locked(&RECORDING);
    let record = Record::read(root);
    // A clean shutdown disarms the watchdog.
    let guests = if view.guests.is_armed {
        running(root, view)
    } else {
        BTreeSet::new()
    };
    if record.reset_reason.is_some() || record.guests == guests {
        return Ok(());
    }
    Record {
        guests,
        reset_reason: None,
    }
    .write(root)
}

/// Resets this node because `taken` run elsewhere. Its mounts may hold writes of theirs, which a clean shutdown
/// would bring to disks that have changed since. It returns only with an error.
pub(super) fn reset(
    steward: &Steward,
    system: &System,
    view: &View,
    ownership: &Ownership,
    taken: &BTreeSet<u32>,
) -> Result<()> {
    let root = &system.root;
    let reason = format!("the guests {taken:?} run elsewhere by now");
    system
        .log
        .say(&format!("guests: {reason}: this machine restarts"));

    let guests = running(root, view);
    let recording = locked(&RECORDING);
    let mut record = Record::read(root);
    record.guests.extend(&guests);
    record.reset_reason = Some(reason);
    if let Err(error) = record.write(root) {
        system.log.note(&format!(
            "warning: the other guests will not be started again: {error:#}"
        ));
    }
    drop(recording);

    let containers = own::alive(root, Kind::Container);
    let old_copies = thaw_old_copies(steward, system, ownership);
    std::thread::scope(|scope| {
        for id in old_copies {
            // The reset ends one that does not shut down.
            scope.spawn(move || {
                drop(steward.logged(|system| superseded::shut_down_local_vm(system, id)))
            });
        }
        for id in guests
            .difference(taken)
            .copied()
            .filter(|id| !view.guests.frozen.contains(id))
        {
            if containers.contains(&id) {
                scope.spawn(move || shut_down(Kind::Container, id));
            } else if ownership.owned.contains(&id) {
                scope.spawn(move || shut_down(Kind::Machine, id));
            }
        }
    });

    let _ = steward.tell(|report| report.hosted.shutting_down.clear());
    system.log.sync();
    system
        .runner
        .run(&Command::new("reboot").args(["-f", "-n"]))?;
    bail!("this machine must be reset, and `reboot` has not done it")
}

/// Takes the VMs off the network that were restored elsewhere and have only local disks, and has the election daemon
/// let them run. Their disks have the newest data, so they get a clean shutdown. Returns those that are ready for it.
fn thaw_old_copies(steward: &Steward, system: &System, ownership: &Ownership) -> BTreeSet<u32> {
    let mut old_copies = own::alive(&system.root, Kind::Machine);
    old_copies.retain(|id| ownership.superseded.contains(id) && !ownership.taken.contains(id));
    old_copies.retain(|id| superseded::disconnect(system, *id).is_ok());

    let told = steward.tell(|report| report.hosted.shutting_down.clone_from(&old_copies));
    if told.is_ok() {
        old_copies
    } else {
        BTreeSet::new()
    }
}

fn shut_down(kind: Kind, id: u32) {
    let timeout = SHUTDOWN_TIMEOUT.as_secs().to_string();
    let command = kind
        .program()
        .args(["shutdown", &id.to_string(), "-timeout", &timeout]);
    // The reset ends a guest that does not shut down.
    let _ = Host::new(|_| ()).output(&command.limit(SHUTDOWN_TIMEOUT * 3 / 2));
}

/// Starts the recorded guests that still belong to this node, `me`, and sends a mail about them.
fn start_again(steward: &Arc<Steward>, me: &str, record: &Record) {
    let root = &steward.node.root;
    let deadline = clock::monotonic() + MOUNT_TIMEOUT;
    let moving: BTreeSet<u32> = moves::open(root).iter().map(|open| open.id).collect();

    let mut guests = Vec::new();
    for id in record.guests.difference(&moving) {
        let file = config::find(root, *id)
            .filter(|(owner, _)| owner == me)
            .map(|(_, kind)| kind.file(me, *id));
        guests.extend(
            file.and_then(|file| Config::read(root, &file).ok())
                .map(|guest| (*id, guest)),
        );
    }
    if record.reset_reason.is_none() && guests.iter().all(|(_, guest)| guest.starts_at_boot) {
        return;
    }

    let restart = &|id: u32, guest: &Config| {
        if guest.starts_at_boot {
            return carry::line(id, me, "starts with the boot");
        }
        let started = steward.logged(|system| {
            let has_disks = || guest.files.iter().all(|file| root.has(file)).then_some(());
            await_until(
                system.runner,
                deadline.saturating_sub(clock::monotonic()),
                has_disks,
            )?;
            carry::start(system, me, id)
        });
        match started {
            Ok(()) => carry::line(id, me, "was started again"),
            Err(error) => carry::line(id, me, &format!("DID NOT START again: {error:#}")),
        }
    };
    let lines: Vec<String> = std::thread::scope(|scope| {
        let threads: Vec<_> = guests
            .iter()
            .map(|(id, guest)| scope.spawn(move || restart(*id, guest)))
            .collect();
        threads
            .into_iter()
            .filter_map(|thread| thread.join().ok())
            .collect()
    });

    let reason = match &record.reset_reason {
        Some(reason) => {
            format!("{me} has reset itself, because {reason} and its mounts held old writes.")
        }
        None => format!("{me} was reset by its watchdog, has crashed, or has lost power."),
    };
    let subject = format!("a reset of {me} has ended its guests");
    let site = &steward.node.site;
    let here = notify::here(root);
    let lines = [&[reason][..], &lines].concat();
    let event = Event::report(
        event::Kind::GuestsMoved,
        site,
        &here,
        &subject,
        "check each guest that is named",
        &lines,
    );
    steward.notify(notify::tell, event);
}
