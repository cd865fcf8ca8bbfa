//! The one executor of moves. It finds a move's next step from the journal and from where the guest
//! is, so any step can be repeated after a crash.
//!
//! Each node's failover manager does the steps that are due there. A command asks the nodes for
//! them, so that it need not wait; if it is killed, the failover managers finish its move.

use std::fs::File;

use anyhow::{Context, Result, bail, ensure};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_platform::cluster::members::Members;
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::guests::volume::Volume;
use cias_platform::guests::{GuestKind, ha, local};
use cias_platform::pmxcfs;
use nix::fcntl::Flock;

use super::{MoveRecord, ReplacedCopy, guest_sync, hand_over, put_back, revert_steps};
use crate::local::control;
use crate::restore::archive::{RestoreTrigger, with_retries};
use crate::restore::{DISK_COPY_TIMEOUT, GuestRestore, placeholder};
use crate::{GuestMove, MoveMethod, moves, set_aside};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveStep<'m> {
    /// Migrate the guest.
    HandOver,
    /// See how far a migration has come whose command was killed. It is not begun again, because
    /// days may have passed.
    CheckHandOver,
    /// Shut the guest down, and keep its disks under new names.
    SetAside,
    /// Make the copy of this name the guest.
    Reinstate(&'m str),
    /// Rename the configuration, for a restore on the guest's own node.
    FreeId,
    /// Restore the guest from this archive, or from an older one if this one fails the checks.
    Restore(&'m str),
    /// Finish giving a restored guest back to its old node.
    Undo,
    /// Start the guest unless it stays off, and end the move.
    Start,
}

/// The next step of an open move, and the node that has to do it. `None` if the guest has not been
/// taken yet, or the administrator has moved or destroyed it.
pub fn next_step<'m>(
    root: &Sysroot,
    record: &'m MoveRecord,
) -> Result<Option<(&'m str, MoveStep<'m>)>> {
    let GuestMove {
        id,
        kind,
        from,
        to,
        method,
        ..
    } = &record.planned;
    let owner = record.owner(root)?;
    let is_on_old_node = owner.as_ref() == Some(from);
    let has_arrived = owner.as_ref() == Some(to);
    let awaits_old_node = record.is_commanded && !record.is_handed_over;
    let is_restored = record.notes.is_some();

    let (node, step) = match method {
        MoveMethod::Migrate
            if is_on_old_node
                && !record.is_handed_over
                && (!record.is_commanded || record.failure.is_some()) =>
        {
            (from, MoveStep::HandOver)
        }
        MoveMethod::Migrate | MoveMethod::MigrateLive
            if awaits_old_node && (is_on_old_node || has_arrived) =>
        {
            (from, MoveStep::CheckHandOver)
        }
        MoveMethod::Revert(_) if awaits_old_node => (from, MoveStep::SetAside),
        MoveMethod::Revert(copy) if owner.is_none() => (to, MoveStep::Reinstate(copy)),
        MoveMethod::Restore(archive) if owner.is_none() && !is_restored => {
            (to, MoveStep::Restore(archive))
        }
        MoveMethod::Restore(_) if from == to => {
            if !has_arrived {
                return Ok(None);
            }
            if is_restored || root.try_exists(&record.aside_file())? {
                (to, MoveStep::Start)
            } else {
                (to, MoveStep::FreeId)
            }
        }
        MoveMethod::Restore(_)
            if owner.is_none() && root.try_exists(&config::set_aside_file(*kind, to, *id))? =>
        {
            (to, MoveStep::Undo)
        }
        _ if has_arrived => (to, MoveStep::Start),
        _ => return Ok(None),
    };
    Ok(Some((node, step)))
}

/// Whether a guest has a move in which a step is left to do.
pub fn is_under_way(root: &Sysroot, id: u32) -> Result<bool> {
    match moves::find_open(root, id)? {
        Some(record) => Ok(next_step(root, &record)?.is_some()),
        None => Ok(false),
    }
}

/// Keeps a command and the failover manager from doing steps for the same guest on this node.
pub struct MoveLock {
    id: u32,
    _file: Flock<File>,
}

impl MoveLock {
    pub fn wait_for(root: &Sysroot, id: u32) -> Result<Self> {
        let file = files::lock_blocking(&root.path(&format!("/run/cias/move-{id}.lock")))?;
        Ok(Self { id, _file: file })
    }
}

/// Executes steps on one node. The caller has proven that `/etc/pve` is current.
pub struct MoveExecutor<'a> {
    pub system: &'a System<'a>,
    pub own_name: &'a str,
    /// The id of the gateway VM, if the cluster has one.
    pub gateway: Option<u32>,
}

impl MoveExecutor<'_> {
    /// Puts a command's move into the journal. A migration must begin on the guest's own node.
    pub fn begin(&self, lock: &MoveLock, planned: &GuestMove) -> Result<()> {
        let root = &self.system.root;
        let record = MoveRecord::commanded(planned.clone());
        if let Some(earlier) = moves::find_open(root, lock.id)? {
            // A revert that waits for a lost node must not keep the guest from its other copies.
            let step = next_step(root, &earlier)?;
            if !matches!(step, None | Some((_, MoveStep::Reinstate(_)))) {
                let why = format!("guest {} is being moved just now", lock.id);
                return Err(ErrorClass::TryLater.error(why));
            }
        }

        match planned.method {
            MoveMethod::Migrate | MoveMethod::MigrateLive => {
                record.write(root)?;
                self.carry_out(&record, MoveStep::HandOver)
            }
            MoveMethod::Shared | MoveMethod::Restore(_) if !planned.is_in_place() => {
                let guest =
                    GuestConfig::read(root, &planned.kind.config_file(&planned.from, lock.id))?;
                record.take_guest(root, guest.disk_sharing)
            }
            MoveMethod::Restore(_) => {
                revert_steps::require_no_earlier_copy(root, &record.aside_file())?;
                record.write(root)
            }
            MoveMethod::Shared | MoveMethod::Revert(_) => record.write(root),
        }
    }

    /// Does the next step of a guest's move, if that is due on this node.
    pub fn advance(&self, lock: &MoveLock) -> Result<()> {
        let root = &self.system.root;
        let Some(record) = moves::find_open(root, lock.id)? else {
            return Ok(());
        };
        let Some((_, step)) = next_step(root, &record)?.filter(|(node, _)| *node == self.own_name)
        else {
            return Ok(());
        };

        if local::is_being_moved(root, lock.id) {
            // The program of a step that was killed is still at work, and changes what is due.
            let has_ended = || Ok(!local::is_being_moved(root, lock.id));
            ensure!(
                Wait::new(self.system.runner, DISK_COPY_TIMEOUT).until(has_ended)?,
                "a task of Proxmox VE for guest {} does not end",
                lock.id
            );
            return Ok(());
        }
        self.carry_out(&record, step)
    }

    fn carry_out(&self, record: &MoveRecord, step: MoveStep) -> Result<()> {
        let root = &self.system.root;
        let GuestMove { id, from, to, .. } = &record.planned;
        log::debug!("guests: {id} moves from {from} to {to}: {step:?}");
        let result = self.run_step(record, step);

        // The guest may have gone back to its old node meanwhile, or on to yet another one.
        if moves::find(root, *id)?.as_ref() != Some(record) {
            return Ok(());
        }
        let updated = match result {
            Ok(updated) => updated,
            Err(error) => self.handle_failure(record, step, &error)?,
        };
        if updated == *record {
            return Ok(());
        }
        updated.write(root)
    }

    /// Returns the move's new record.
    fn run_step(&self, record: &MoveRecord, step: MoveStep) -> Result<MoveRecord> {
        let system = self.system;
        let root = &system.root;
        let planned = &record.planned;
        let GuestMove { id, kind, .. } = *planned;
        let mut updated = record.clone();

        match step {
            MoveStep::HandOver => {
                // The administrator may have repaired a guest that was to go back.
                let is_going_back = record.failure.is_some();
                ensure!(
                    !(is_going_back && control::is_running(system, kind, id)?),
                    "it has been started meanwhile"
                );
                hand_over::migrate(system, planned)?;
                // The new node of an automatic move does not wait for this, and may have ended it.
                updated.is_handed_over = record.is_commanded;
            }
            MoveStep::CheckHandOver => {
                hand_over::check_interrupted(system, planned)?;
                updated.is_handed_over = true;
            }
            MoveStep::SetAside => match (record.owner(root)?, &record.replaced_copy) {
                (Some(owner), _) if owner != self.own_name => {
                    bail!("it has moved to {owner} meanwhile")
                }
                (None, None) => updated.is_handed_over = true,
                // The way back is recorded before anything changes.
                (Some(_), None) => {
                    updated.replaced_copy = Some(ReplacedCopy {
                        name: set_aside::name_for_copy(root, self.own_name, id)?,
                        was_running: control::is_running(system, kind, id)?,
                    });
                }
                (owner, Some(ReplacedCopy { name, .. })) => {
                    if owner.is_some() {
                        record.require_recent()?;
                    }
                    let is_offline = |members: Members| !members.is_online(&planned.to);
                    ensure!(
                        !Members::read(root)?.is_some_and(is_offline),
                        "that node is offline"
                    );
                    let copy = revert_steps::set_present_copy_aside(system, record, name)?;
                    updated.notes = Some(vec![copy.describe(root)]);
                    updated.is_handed_over = true;
                }
            },
            MoveStep::Reinstate(copy) => revert_steps::reinstate(system, copy)?,
            MoveStep::FreeId => {
                ensure!(
                    !control::is_running(system, kind, id)?,
                    "it has been started meanwhile"
                );
                let file = kind.config_file(self.own_name, id);
                files::rename(&root.path(&file), &root.path(&record.aside_file()))?;
            }
            MoveStep::Restore(archive) => return self.restore(record, archive),
            MoveStep::Undo => bail!("that node has failed while it gave the guest back"),
            MoveStep::Start => return self.finish(record),
        }
        Ok(updated)
    }

    fn handle_failure(
        &self,
        record: &MoveRecord,
        step: MoveStep,
        error: &anyhow::Error,
    ) -> Result<MoveRecord> {
        let system = self.system;
        let GuestMove { id, kind, .. } = record.planned;
        match step {
            MoveStep::HandOver | MoveStep::CheckHandOver | MoveStep::SetAside => {
                put_back::on_old_node(system, record, error)
            }
            MoveStep::Reinstate(copy) => put_back::after_reinstating(system, record, copy, error),
            MoveStep::FreeId | MoveStep::Restore(_) | MoveStep::Undo => {
                put_back::after_restoring(&system.root, record, error)
            }
            MoveStep::Start => {
                let may_run = control::is_running(system, kind, id)?;
                put_back::after_starting(&system.root, record, may_run, error)
            }
        }
    }

    /// Returns the record with the archive that was used.
    pub fn restore(&self, record: &MoveRecord, archive: &str) -> Result<MoveRecord> {
        let restored = self.with_restore(record, |restore| restore.run(archive))?;
        let mut updated = record.clone();
        updated.planned.method = MoveMethod::Restore(restored.path);
        updated.notes = Some(restored.notes);
        Ok(updated)
    }

    fn with_restore<T>(&self, record: &MoveRecord, work: impl FnOnce(&GuestRestore) -> T) -> T {
        let planned = &record.planned;
        let is_lost = |volume: &Volume| {
            if planned.is_in_place() {
                planned.lost_disks.contains(&volume.name)
            } else {
                volume.is_local()
            }
        };
        work(&GuestRestore {
            system: self.system,
            node_name: self.own_name,
            previous_config: &record.aside_file(),
            is_lost: &is_lost,
            gateway: self.gateway,
            trigger: if record.is_requested {
                RestoreTrigger::Requested
            } else {
                RestoreTrigger::Automatic
            },
        })
    }

    /// The last step, on the new node. Returns the record with its outcome.
    pub fn finish(&self, record: &MoveRecord) -> Result<MoveRecord> {
        let system = self.system;
        let root = &system.root;
        let planned = &record.planned;
        let GuestMove { id, kind, .. } = *planned;
        let mut ended = record.clone();
        let mut notes = record.notes.clone().unwrap_or_default();

        // A failed sync is reported, but must not keep the guest down.
        if planned.method.is_migration()
            && let Err(error) =
                guest_sync::sync_local_disks(root, &kind.config_file(self.own_name, id))
        {
            let why = format!(
                "is on {}, but its disks may be incomplete: {error:#}",
                self.own_name
            );
            ended.failure.get_or_insert(why);
        }

        // A restore without notes was interrupted after its disks had been written.
        let is_restore_unfinished = planned.method.is_restore() && record.notes.is_none();
        if is_restore_unfinished && self.with_restore(record, |it| it.has_other_guest(id))? {
            return put_back::after_restoring(root, record, &placeholder::id_is_taken(id));
        }
        if !control::is_running(system, kind, id)? {
            if is_restore_unfinished {
                notes = self.with_restore(record, |restore| {
                    restore.finish().context("finishing its restore")
                })?;
            }
            if !ha::ha_manager_guests(root)?.contains(&id) {
                notes.extend(self.start(planned)?);
            }
        } else if is_restore_unfinished {
            let settings = "it was started before its restore was finished, and may have THE \
                            ARCHIVE'S SETTINGS: check them";
            notes.push(settings.to_owned());
            if kind == GuestKind::Vm {
                let disks = "it may run on the archive's copies of its shared disks: look for \
                             its current disks among the unused ones";
                notes.push(disks.to_owned());
            }
        }

        ended.notes = Some(notes);
        Ok(ended.arrived(root))
    }

    /// Starts the guest unless it stays off, and returns a note for each CD that it has lost.
    fn start(&self, planned: &GuestMove) -> Result<Vec<String>> {
        let system = self.system;
        let root = &system.root;
        let file = planned.kind.config_file(self.own_name, planned.id);
        let with_media = root.read_text(&file)?;
        let notes = if planned.is_in_place() && planned.method == MoveMethod::Shared {
            Vec::new()
        } else {
            control::eject_missing_media(root, &file)?
        };
        if planned.stays_off {
            return Ok(notes);
        }

        let without_media = root.try_read_text(&file)?;
        let started = with_retries(system, || control::start(system, self.own_name, planned.id));
        // The administrator may have changed or moved the guest during the attempts.
        if started.is_err() && !notes.is_empty() && root.try_read_text(&file)? == without_media {
            pmxcfs::write_text(root, &file, &with_media).context("putting its CDs back")?;
        }
        started.map(|()| notes)
    }
}
