//! Runs this node's steps of guest moves, each in its own thread, so that a slow or stuck one
//! delays no other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;

use anyhow::Result;
use cias_cluster::voting::view::ElectorView;

use crate::failover_context::FailoverContext;
use crate::gateway;
use crate::moves::executor::{self, MoveExecutor, MoveLock, MoveStep};
use crate::moves::{self, MoveRecord};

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
        context: &Arc<FailoverContext>,
        view: &ElectorView,
    ) -> Result<()> {
        let finished: Vec<_> = self
            .0
            .extract_if(.., |_, worker| worker.thread.is_finished())
            .collect();

        if view.fencing.heartbeat.has_lease && !view.status.is_leaving {
            self.start_due_steps(context, view)?;
        }

        for (_, worker) in finished {
            // A thread that has panicked has printed why.
            worker.thread.join().unwrap_or(Ok(()))?;
        }
        Ok(())
    }

    fn start_due_steps(
        &mut self,
        context: &Arc<FailoverContext>,
        view: &ElectorView,
    ) -> Result<()> {
        let root = &context.node.root;
        let own_name = &view.status.name;

        for record in moves::open(root)? {
            let id = record.planned.id;
            // The other end of a live migration may have outlived the dead node.
            let runs_elsewhere = view
                .other_heartbeats()
                .any(|(_, heartbeat)| heartbeat.runs(id));
            let Some((node, step)) = executor::next_step(root, &record)? else {
                continue;
            };
            if self.0.contains_key(&id) || (runs_elsewhere && step != MoveStep::CheckHandOver) {
                continue;
            }
            if node != own_name {
                if step == MoveStep::CheckHandOver && !view.is_reachable(node) {
                    accept_from_lost_node(context, own_name, &record)?;
                }
                continue;
            }

            let gateway = gateway::recorded_vm(root, &context.node.site)?;
            let is_restore = matches!(step, MoveStep::Restore(..)) && gateway != Some(id);
            let restores = self.0.values().filter(|worker| worker.is_restore).count();
            if is_restore && restores >= MAX_PARALLEL_RESTORES {
                continue;
            }

            let context = context.clone();
            let own_name = own_name.clone();
            let thread =
                std::thread::spawn(move || run_step(&context, &own_name, &record, gateway));
            self.0.insert(id, MoveWorker { is_restore, thread });
        }
        Ok(())
    }
}

/// Lets a migration go on whose old node was lost after the guest had arrived here.
fn accept_from_lost_node(
    context: &FailoverContext,
    own_name: &str,
    record: &MoveRecord,
) -> Result<()> {
    let root = &context.node.root;
    if record.planned.to != own_name || record.owner(root)?.as_deref() != Some(own_name) {
        return Ok(());
    }
    let is_online = context.proven_members()?.is_online(&record.planned.from);
    if is_online || moves::find(root, record.planned.id)?.as_ref() != Some(record) {
        return Ok(());
    }
    MoveRecord {
        is_handed_over: true,
        ..record.clone()
    }
    .write(root)
}

fn run_step(
    context: &FailoverContext,
    own_name: &str,
    record: &MoveRecord,
    gateway: Option<u32>,
) -> Result<()> {
    let root = &context.node.root;
    let lock = MoveLock::wait_for(root, record.planned.id)?;
    // The record was read before `/etc/pve` was proven live, so it is checked again.
    context.proven_members()?;
    if moves::find(root, record.planned.id)?.as_ref() != Some(record) {
        return Ok(());
    }
    context.with_log(|system| {
        MoveExecutor {
            system,
            own_name,
            gateway,
        }
        .advance(&lock)
    })
}
