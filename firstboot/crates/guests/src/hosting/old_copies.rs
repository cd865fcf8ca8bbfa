//! Each node sets aside its old copies of guests that were restored elsewhere, and notifies the
//! administrator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;

use anyhow::Result;
use cias_cluster::voting::view::ElectorView;
use cias_host::system::System;
use cias_notify::event::EventKind;
use cias_platform::guests::config;
use cias_platform::programs::quiet_runner;

use crate::failover_context::FailoverContext;
use crate::set_aside::returned::{self, LeftoverConfig};
use crate::set_aside::{self, SetAsideCopy};

/// One thread for each old copy: a shutdown may take minutes, and must not delay that of another
/// guest.
#[derive(Default)]
pub(super) struct OldCopyWorkers {
    workers: BTreeMap<u32, JoinHandle<Result<()>>>,
    /// The names that this server had before, once they have been read. They do not change while it
    /// runs.
    former_names: Option<Vec<String>>,
}

impl OldCopyWorkers {
    /// Starts the work that is due. Returns the first error of the threads that have finished since
    /// the last call.
    pub(crate) fn poll(
        &mut self,
        context: &Arc<FailoverContext>,
        view: &ElectorView,
    ) -> Result<()> {
        let root = &context.node.root;
        let own_name = &view.status.name;
        if !view.fencing.heartbeat.has_lease || view.status.is_leaving {
            return Ok(());
        }
        context.recent_quorate_members()?;

        if self.former_names.is_none() {
            let names = returned::former_names(root, own_name)?;
            for former in &names {
                set_aside::follow_rejoin(root, former, own_name)?;
            }
            self.former_names = Some(names);
        }
        set_aside::forget_deleted(&System::new(root.clone(), &quiet_runner()), own_name)?;

        let finished: Vec<_> = self
            .workers
            .extract_if(.., |_, worker| worker.is_finished())
            .collect();

        let former_names = self.former_names.as_deref().unwrap_or_default();
        for leftover in returned::leftovers(root, own_name, former_names)? {
            self.workers.entry(leftover.id).or_insert_with(|| {
                let context = context.clone();
                let own_name = own_name.clone();
                std::thread::spawn(move || set_copy_aside(&context, &own_name, &leftover))
            });
        }

        for (_, worker) in finished {
            // A thread that has panicked has printed why.
            worker.join().unwrap_or(Ok(()))?;
        }
        Ok(())
    }
}

fn set_copy_aside(
    context: &FailoverContext,
    own_name: &str,
    leftover: &LeftoverConfig,
) -> Result<()> {
    context.proven_members()?;
    context.with_log(|system| {
        if let Some(copy) = returned::retire_old_copy(system, own_name, leftover)? {
            notify_of_copy(context, system, own_name, &copy);
        }
        Ok(())
    })
}

fn notify_of_copy(context: &FailoverContext, system: &System, own_name: &str, copy: &SetAsideCopy) {
    let root = &context.node.root;
    let ownership = match config::find_guest(root, copy.id) {
        Ok(Some((owner, _))) => format!("guest {} belongs to {owner} now", copy.id),
        Ok(None) => format!("no node has a guest {} now", copy.id),
        Err(error) => format!("the node of guest {} is unknown: {error:#}", copy.id),
    };
    let lines = [ownership, copy.describe(root)];
    log::info!("guests: {}", lines.join("; "));

    let subject = format!("{own_name} has set the disks of guest {} aside", copy.id);
    let remedy = format!(
        "these disks may have data that the guest lacks since its restore. To go back to them, run \
         `{}` on any node; it keeps the guest's present disks in the same way. If you need nothing \
         from them, delete them",
        copy.revert_command()
    );
    let event = context.event(EventKind::GuestsMoved, &subject, &remedy, &lines);
    cias_notify::send_event(system, &context.node.site, event);
}
