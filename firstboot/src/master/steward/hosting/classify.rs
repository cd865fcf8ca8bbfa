//! Tells the election daemon how each guest is to be handled when the lease expires. The daemon
//! itself must never read `/etc/pve`, which may hang.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;

use crate::cluster::{conf, members, peers};
use crate::host::clock;
use crate::master::guard::view::View;
use crate::master::guests::config::{self, Config};
use crate::master::guests::terms::{self, Handling, Terms};
use crate::master::guests::{opt_out, processes, site_maintenance};
use crate::master::steward::{Steward, locked};

/// How often the configurations are read while no guest starts or stops.
const REFRESH: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Classifier {
    /// The guests that were running at the last classification.
    running: BTreeSet<u32>,
    next_refresh: Duration,
}

impl Classifier {
    /// Brings the report up to date. If `/etc/pve` cannot be read, the last classification stays.
    pub fn keep(&mut self, manager: &Steward, view: &View) -> Result<()> {
        let root = &manager.node.root;
        let is_in_maintenance = site_maintenance::is_on(root);
        let was_in_maintenance = locked(&manager.report).hosted.is_site_in_maintenance;
        if is_in_maintenance != was_in_maintenance {
            manager.tell(|report| report.hosted.is_site_in_maintenance = is_in_maintenance)?;
        }

        let now = clock::monotonic();
        if now < self.next_refresh && view.guests.pulse.guests == self.running {
            return Ok(());
        }

        // Without quorum the guests are still classified, but nothing can be written.
        let members = manager.proven_members().ok();
        if members.is_some() {
            opt_out::publish(root, &manager.node.site, &view.card.name)?;
        }

        // `pvecm expected 1` gives a node a quorum that proves nothing.
        let has_majority =
            members.is_some_and(|members| members.online().len() * 2 > members.nodes.len());
        let terms = read_terms(manager, &view.card.name)?;
        self.running.clone_from(&view.guests.pulse.guests);
        self.next_refresh = now + REFRESH;

        manager.tell(|report| {
            report.hosted.terms = terms;
            if has_majority {
                report.hosted.quorate_at = now;
            }
        })
    }
}

/// Classifies all VMs of this node. Stopped ones are included, so that they are known when they
/// start.
fn read_terms(manager: &Steward, own_name: &str) -> Result<Terms> {
    let root = &manager.node.root;
    let site = &manager.node.site;
    let previous = locked(&manager.report).hosted.terms.clone();

    let is_in_maintenance = root.has(&peers::maintenance(own_name));
    let restore_delay =
        terms::automatic_restore_delay(site, conf::nodes(root).len(), is_in_maintenance);
    // No Master automatically restores the guests of a node without a watchdog.
    let local_grace = if site.master.wants_watchdog() {
        restore_delay.map(terms::local_grace)
    } else {
        None
    };

    let rgmanager_guests = conf::managed_guests(root);
    let running = processes::running(root);
    let mut guests = BTreeMap::new();
    for id in config::owned(root, own_name)? {
        let handling = match Config::read(root, &config::file(own_name, id)) {
            // The configuration cannot be read just now.
            Err(_) => previous.handling(id),
            // rgmanager fences this node before it starts its guests elsewhere.
            Ok(_) if rgmanager_guests.contains(&id) => Handling::Pinned,
            Ok(guest) => {
                let was_started_paused =
                    |process: &_| processes::was_started_paused(root, *process);
                if guest.lock == "backup" && running.get(&id).is_some_and(was_started_paused) {
                    Handling::BackupOnly
                } else {
                    Handling::of(&guest, site.gateway_vm() == Some(id), local_grace)
                }
            }
        };
        if handling != Handling::Movable {
            guests.insert(id, handling);
        }
    }

    // If pmxcfs has stopped meanwhile, the guests above only seemed to be missing.
    members::needs_mounted(root)?;
    Ok(Terms {
        guests,
        local_grace: local_grace.unwrap_or_default(),
        ..Terms::default()
    })
}
