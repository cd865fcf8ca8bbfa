//! Runs this node's steps of guest moves, each in its own thread, so that a slow or stuck one
//! delays no other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;

use anyhow::Result;

use crate::master::elector::view::ElectorView;
use crate::master::failover::FailoverManager;
use crate::master::guests::move_steps::{self, MoveStep};
use crate::master::guests::moves::{self, GuestMove};

/// More restores at once would only share the same disks and network. The gateway's is not counted.
const MAX_PARALLEL_RESTORES: usize = 3;

/// The running threads, by guest id.
#[derive(Default)]
pub(super) struct MoveWorkers(BTreeMap<u32, MoveWorker>);

struct MoveWorker {
    is_restore: bool,
    thread: JoinHandle<Result<()>>,
}

impl MoveWorkers {
    /// Starts a thread for each step that is due. Returns the first error of the threads that have
    /// finished; a failed step is repeated.
    pub(crate) fn poll(
        &mut self,
        manager: &Arc<FailoverManager>,
        view: &ElectorView,
    ) -> Result<()> {
        let finished: Vec<_> = self
            .0
            .extract_if(.., |_, worker| worker.thread.is_finished())
            .collect();

        if view.fencing.heartbeat.has_lease && !view.status.is_leaving {
            self.start_due_steps(manager, view)?;
        }

        for (_, worker) in finished {
            // A thread that has panicked has printed why.
            worker.thread.join().unwrap_or(Ok(()))?;
        }
        Ok(())
    }

    fn start_due_steps(
        &mut self,
        manager: &Arc<FailoverManager>,
        view: &ElectorView,
    ) -> Result<()> {
        let root = &manager.node.root;
        let own_name = &view.status.name;
        let gateway = manager.node.site.gateway_vm();

        for guest_move in moves::open(root) {
            // The other end of a live migration may have outlived the dead node.
            let runs_elsewhere = view
                .heartbeats()
                .any(|(host, heartbeat)| host.name != *own_name && heartbeat.runs(guest_move.id));
            if runs_elsewhere || self.0.contains_key(&guest_move.id) {
                continue;
            }
            let Some(step) = move_steps::next_step(root, own_name, &guest_move) else {
                continue;
            };

            let is_restore =
                matches!(step, MoveStep::Restore(..)) && gateway != Some(guest_move.id);
            let restores = self.0.values().filter(|worker| worker.is_restore).count();
            if is_restore && restores >= MAX_PARALLEL_RESTORES {
                continue;
            }

            manager.proven_members()?;
            let id = guest_move.id;
            let manager = manager.clone();
            let own_name = own_name.clone();
            let thread = std::thread::spawn(move || run_step(&manager, &own_name, &guest_move));
            self.0.insert(id, MoveWorker { is_restore, thread });
        }
        Ok(())
    }
}

fn run_step(manager: &FailoverManager, own_name: &str, guest_move: &GuestMove) -> Result<()> {
    // The move was read before `/etc/pve` was proven live, so it is checked again.
    let root = &manager.node.root;
    let Some(step) = move_steps::next_step(root, own_name, guest_move) else {
        return Ok(());
    };
    if !moves::open(root).contains(guest_move) {
        return Ok(());
    }

    manager.with_log(|system| {
        let GuestMove { id, from, to, .. } = guest_move;
        log::debug!("guests: {id} moves from {from} to {to}: {step:?}");
        move_steps::carry_out(system, guest_move, step, manager.node.site.gateway_vm())
    })
}
