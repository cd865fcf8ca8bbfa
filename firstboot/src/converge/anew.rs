//! A removed node that boots again: it starts no service of the cluster, and becomes a new node.

use std::time::Duration;

use anyhow::Result;

use super::adopt;
use crate::cluster::{database, last_cluster, members, peers};
use crate::host::system::{Sysroot, System};
use crate::host::wait::await_until;
use crate::host::{command, files, log};
use crate::master::guard::view::View;
use crate::services::{keepalived, moosefs};
use crate::site::installed;
use crate::state::journal::{Journal, State};
use crate::state::{agent, pause, port_delay, role, runtime};

/// How long a boot waits for a Master once it hears another node. After a site-wide power cut there is none.
const MASTER: Duration = Duration::from_secs(20);

/// How long the boot scripts are held back for the reboot of a removed node.
const RESTART: Duration = Duration::from_mins(2);

/// Holds the boot scripts back until it is known that this node is still a member, or nobody can tell.
pub fn await_verdict(root: &Sysroot) -> Result<()> {
    // Only nodes that vote are ever removed.
    let may_be_removed =
        role::is_voting(root) && peers::all(root).len() > 1 && pause::check(root).is_ok();
    if !may_be_removed || members::is_mounted(root) {
        return Ok(());
    }

    command::logged(root, "cias await-verdict", log::FILE, |system| {
        let is_told = || root.has(runtime::CONFIRMED) || root.has(pause::ANEW);
        let company = || View::read(root).filter(|view| view.living().count() > 1);
        // The port of the switch may pass nothing at first.
        let is_heard = || (is_told() || company().is_some()).then_some(());
        if await_until(system.runner, port_delay::LONGEST, is_heard)?.is_some() {
            let is_known =
                || (is_told() || company().is_some_and(|view| has_vote(&view))).then_some(());
            await_until(system.runner, MASTER, is_known)?;
        }
        await_until(system.runner, RESTART, || {
            (!root.has(pause::ANEW)).then_some(())
        })
        .map(drop)
    })
}

/// Is this node in the newest voter set? Every majority knows that set, and a removed node is not in it.
fn has_vote(view: &View) -> bool {
    let living = view.living().map(|(id, _)| id).collect();
    view.is_voter(view.me)
        && view
            .roster
            .as_ref()
            .is_some_and(|roster| roster.voters.is_majority(&living))
}

/// Sets aside everything that made this server the removed node; only its data disks stay. Runs at the
/// start of a boot, before anything uses those files.
pub(super) fn forget_the_past(system: &System, journal: &mut Journal) -> Result<()> {
    let root = &system.root;
    let Some(name) = root.attribute(pause::ANEW) else {
        return Ok(());
    };
    if root.has(runtime::FILE) {
        // The agent has already run in this boot, so the reboot is still to come.
        return Ok(());
    }

    files::write(&root.path(installed::NEVER_FOUNDS), "", 0o644)?;
    adopt::hold_services(system)?;

    let backup_dir = database::new_folder(root, "removed")?;
    database::set_aside(root, &backup_dir)?;
    let guest_disks_dir = format!("/var/lib/vz/removed-{name}");
    for kind in ["images", "private"] {
        move_all(
            root,
            &format!("/var/lib/vz/{kind}"),
            &format!("{guest_disks_dir}/{kind}"),
        )?;
    }
    move_all(root, moosefs::DATA, &format!("{backup_dir}/mfs"))?;

    peers::keep(root, &[])?;
    for path in [
        keepalived::conf::FILE,
        keepalived::step::SWITCHED,
        moosefs::conf::DRAINING,
        role::VOTES,
        last_cluster::FILE,
        agent::FILE,
    ] {
        files::remove(&root.path(path))?;
    }
    journal.update(|state| *state = State::default())?;
    system.log.say(&format!(
        "this server is no longer {name}: its guests' disks are in {guest_disks_dir}, its database in {backup_dir}"
    ));
    files::remove(&root.path(pause::ANEW))
}

fn move_all(root: &Sysroot, from: &str, to: &str) -> Result<()> {
    for name in root.names(from) {
        files::make_folder(&root.path(to), 0o700)?;
        files::rename(
            &root.path(&format!("{from}/{name}")),
            &root.path(&format!("{to}/{name}")),
        )?;
    }
    Ok(())
}
