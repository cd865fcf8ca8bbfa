//! `cias start-over`: a server that has never joined forgets its name and the clusters that it has
//! heard. Only an administrator knows that such a cluster is gone for good, so no timeout does this.

use anyhow::{Context, Result};
use cias_cluster::database;
use cias_cluster::last_cluster::MEMBER_OF_FILE;
use cias_host::logging;
use cias_host::outcome::refused;
use cias_host::runner::Command;
use cias_host::system::Sysroot;
use cias_platform::cluster::members;
use cias_platform::command;
use cias_platform::guests::list::GuestList;
use cias_platform::guests::{GuestKind, local};
use cias_platform::init::HELD_SERVICES_FILE;
use cias_site::installed::{self, NEVER_FOUNDER_MARKER};
use cias_state::pause::LEFT_MARKER;
use cias_state::{journal, role};

use crate::merge::examine::may_have_used_pmxcfs;
use crate::{adopt, rejoin};

/// Reboots, and that boot resets the server. Returns the sentence to print.
pub fn run(root: &Sysroot) -> Result<String> {
    command::logged(root, "cias start-over", logging::FIRSTBOOT_LOG, |system| {
        installed::load(root)?;
        // No join can run while this lock is held, and none begins once the server is marked.
        let journal_lock = database::lock_journal(system)?;
        if let Some(obstacle) = find_obstacle(root)? {
            return Err(refused(format!("this server {obstacle}")));
        }
        rejoin::mark_for_merge(root)?;
        drop(journal_lock);

        system.runner.run(&Command::new("reboot"))?;
        Ok("this server reboots, and then looks for a cluster as a new one".to_owned())
    })
}

/// Why this server must not start over. Completes "this server".
fn find_obstacle(root: &Sysroot) -> Result<Option<String>> {
    let state = journal::read(root)?.unwrap_or_default();
    // A join that was interrupted may count as complete on the other nodes.
    let mut was_node = state.has_founder_identity()
        || role::is_voting(root)
        || members::is_cluster_configured(root);
    for marker in [MEMBER_OF_FILE, NEVER_FOUNDER_MARKER, LEFT_MARKER] {
        was_node |= root.try_exists(marker)?;
    }
    if was_node {
        let advice = "take a node out with `cias leave`, or reinstall it if its cluster is gone";
        return Ok(Some(format!(
            "is or was in a cluster, or has begun to create or join one: {advice}"
        )));
    }

    if adopt::setup_required_reason(root, &state).is_some() {
        return Ok(Some("was installed by hand: run `cias setup`".to_owned()));
    }

    let mut guests = Vec::new();
    for kind in GuestKind::ALL {
        guests.extend(local::guests_with_processes(root, kind));
    }
    if may_have_used_pmxcfs(root)? || !root.try_exists(HELD_SERVICES_FILE)? {
        let list =
            GuestList::read(root).context("looking for guests, for which pve-cluster must run")?;
        guests.extend(list.ids.keys());
    }
    Ok(guests
        .first()
        .map(|id| format!("has the guest {id}: back it up and destroy it first")))
}
