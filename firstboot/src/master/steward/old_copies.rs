//! Each node sets aside its old copies of guests that were restored elsewhere, and tells the administrator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;

use anyhow::Result;

use super::Steward;
use crate::master::guard::view::View;
use crate::master::guests::returned::{self, Leftover};
use crate::master::guests::{config, set_aside};
use crate::notify::event::Kind;
use crate::notify::{self, Event};

/// The work on each old copy. A shutdown may take minutes, which must not delay that of another guest.
#[derive(Default)]
pub(super) struct OldCopies {
    workers: BTreeMap<u32, JoinHandle<Result<()>>>,
    /// The names that this server had before, once they are read. They do not change while it runs.
    former_names: Option<Vec<String>>,
}

impl OldCopies {
    /// Begins what is due, and returns an error of the work that has ended since the last call.
    pub fn poll(&mut self, steward: &Arc<Steward>, view: &View) -> Result<()> {
        let root = &steward.node.root;
        let me = &view.card.name;
        if !view.guests.pulse.has_life || view.card.is_leaving {
            return Ok(());
        }
        steward.quorate_members()?;
        if self.former_names.is_none() {
            let names = returned::former_names(root, me)?;
            names
                .iter()
                .try_for_each(|former| set_aside::follow_rejoin(root, former, me))?;
            self.former_names = Some(names);
        }
        set_aside::forget_deleted(root, me)?;

        let ended: Vec<_> = self
            .workers
            .extract_if(.., |_, worker| worker.is_finished())
            .collect();
        for leftover in
            returned::leftovers(root, me, self.former_names.as_deref().unwrap_or_default())
        {
            self.workers.entry(leftover.id).or_insert_with(|| {
                let steward = steward.clone();
                let me = me.clone();
                std::thread::spawn(move || settle(&steward, &me, &leftover))
            });
        }
        ended
            .into_iter()
            .try_for_each(|(_, worker)| worker.join().unwrap_or(Ok(())))
    }
}

fn settle(steward: &Steward, me: &str, leftover: &Leftover) -> Result<()> {
    let root = &steward.node.root;
    let site = &steward.node.site;
    steward.proven_members()?;

    steward.logged(|system| {
        let Some(copy) = returned::settle(system, me, leftover)? else { return Ok(()) };
        let current = match config::find(root, copy.id) {
            Some((owner, _)) => format!("guest {} belongs to {owner} now", copy.id),
            None => format!("no node has a guest {} now", copy.id),
        };
        let lines = [current, copy.describe(root)];
        system.log.say(&format!("guests: {}", lines.join("; ")));

        let subject = format!("{me} has set the disks of guest {} aside", copy.id);
        let remedy = format!(
            "these disks may have data that the guest lacks since its restore. To go back to them, run `{}` on any node; it \
             keeps the guest's present disks in the same way. If you need nothing from them, delete the files",
            copy.command()
        );
        notify::tell(system, site, Event::report(Kind::GuestsMoved, site, &notify::here(root), &subject, &remedy, &lines));
        Ok(())
    })
}
