//! Runs this node's steps of guest moves, each in its own thread, so that a slow or stuck one
//! delays no other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;

use anyhow::Result;

use crate::master::guard::view::View;
use crate::master::guests::carry::{self, Part};
use crate::master::guests::moves::{self, Move};
use crate::master::steward::Steward;

/// More restores at once would only share the same disks and network. The gateway's is not counted.
const MAX_PARALLEL_RESTORES: usize = 3;

/// The running threads, by guest id.
#[derive(Default)]
pub(super) struct Workers(BTreeMap<u32, Worker>);

struct Worker {
    is_restore: bool,
    thread: JoinHandle<Result<()>>,
}

impl Workers {
    /// Starts a thread for each step that is due. Returns the first error of the threads that have
    /// finished; a failed step is repeated.
    pub fn keep(&mut self, manager: &Arc<Steward>, view: &View) -> Result<()> {
        let finished: Vec<_> = self
            .0
            .extract_if(.., |_, worker| worker.thread.is_finished())
            .collect();

        if view.guests.pulse.has_life && !view.card.is_leaving {
            self.start_due(manager, view)?;
        }

        for (_, worker) in finished {
            // A thread that has panicked has printed why.
            worker.thread.join().unwrap_or(Ok(()))?;
        }
        Ok(())
    }

    fn start_due(&mut self, manager: &Arc<Steward>, view: &View) -> Result<()> {
        let root = &manager.node.root;
        let own_name = &view.card.name;
        let gateway = manager.node.site.gateway_vm();

        for guest_move in moves::open(root) {
            // The other end of a live migration may have outlived the dead node.
            let runs_elsewhere = view
                .hosts()
                .any(|(host, heartbeat)| host.name != *own_name && heartbeat.runs(guest_move.id));
            if runs_elsewhere || self.0.contains_key(&guest_move.id) {
                continue;
            }
            let Some(step) = carry::part(root, own_name, &guest_move) else {
                continue;
            };

            let is_restore = matches!(step, Part::Restore(..)) && gateway != Some(guest_move.id);
            let restores = self.0.values().filter(|worker| worker.is_restore).count();
            if is_restore && restores >= MAX_PARALLEL_RESTORES {
                continue;
            }

            manager.proven_members()?;
            let id = guest_move.id;
            let manager = manager.clone();
            let own_name = own_name.clone();
            let thread = std::thread::spawn(move || work(&manager, &own_name, &guest_move));
            self.0.insert(id, Worker { is_restore, thread });
        }
        Ok(())
    }
}

fn work(manager: &Steward, own_name: &str, guest_move: &Move) -> Result<()> {
    // The move was read before `/etc/pve` was proven live, so it is checked again.
    let root = &manager.node.root;
    let Some(step) = carry::part(root, own_name, guest_move) else {
        return Ok(());
    };
    if !moves::open(root).contains(guest_move) {
        return Ok(());
    }

    manager.logged(|system| {
        let Move { id, from, to, .. } = guest_move;
        log::debug!("guests: {id} moves from {from} to {to}: {step:?}");
        carry::out(system, guest_move, step, manager.node.site.gateway_vm())
    })
}
