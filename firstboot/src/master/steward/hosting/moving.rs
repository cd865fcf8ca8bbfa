//! Does this node's parts in moves, each in a thread of its own, so that a slow or stuck one delays no other.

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

/// The threads at work, by their guests.
#[derive(Default)]
pub(super) struct Workers(BTreeMap<u32, Worker>);

struct Worker {
    is_restore: bool,
    thread: JoinHandle<Result<()>>,
}

impl Workers {
    /// Starts a thread for each part that is due. An error of a finished one is returned, and its part is repeated.
    pub fn keep(&mut self, steward: &Arc<Steward>, view: &View) -> Result<()> {
        let finished: Vec<_> = self
            .0
            .extract_if(.., |_, worker| worker.thread.is_finished())
            .collect();
        if view.guests.pulse.has_life && !view.card.is_leaving {
            self.start_due(steward, view)?;
        }
        finished
            .into_iter()
            .filter_map(|(_, worker)| worker.thread.join().ok())
            .collect()
    }

    fn start_due(&mut self, steward: &Arc<Steward>, view: &View) -> Result<()> {
        let root = &steward.node.root;
        let me = &view.card.name;
        let gateway = steward.node.site.gateway_vm();

        for open in moves::open(root) {
            // The other end of a live migration may have outlived the dead node.
            let runs_elsewhere = view
                .hosts()
                .any(|(card, pulse)| card.name != *me && pulse.runs(open.id));
            if runs_elsewhere || self.0.contains_key(&open.id) {
                continue;
            }
            let Some(part) = carry::part(root, me, &open) else {
                continue;
            };

            let is_restore = matches!(part, Part::Restore(..)) && gateway != Some(open.id);
            let restores = self.0.values().filter(|worker| worker.is_restore).count();
            if is_restore && restores >= MAX_PARALLEL_RESTORES {
                continue;
            }

            steward.proven_members()?;
            let id = open.id;
            let steward = steward.clone();
            let me = me.clone();
            let thread = std::thread::spawn(move || work(&steward, &me, &open));
            self.0.insert(id, Worker { is_restore, thread });
        }
        Ok(())
    }
}

fn work(steward: &Steward, me: &str, open: &Move) -> Result<()> {
    // `/etc/pve` was only proven live after the move had been read.
    let root = &steward.node.root;
    let part = carry::part(root, me, open).filter(|_| moves::open(root).contains(open));
    let Some(part) = part else { return Ok(()) };

    steward.logged(|system| carry::out(system, open, part, steward.node.site.gateway_vm()))
}
