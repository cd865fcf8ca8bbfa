//! A removed node that boots again: it starts no service of the cluster, and becomes a new node.

use std::time::Duration;

use anyhow::Result;
use cias_platform::{command, pmxcfs};

use super::adopt;
use crate::cluster::{database, last_cluster, peers};
use crate::host::system::{Sysroot, System};
use crate::host::wait::Wait;
use crate::host::{files, logging};
use crate::master::guard::view::View;
use crate::services::{keepalived, moosefs};
use crate::site::installed;
use crate::state::journal::{Journal, State};
use crate::state::{agent, pause, port_delay, role, runtime};

/// How long a boot waits for a Master once it hears another node. After a site-wide power cut there
/// is none.
const MASTER: Duration = Duration::from_secs(20);

/// How long the boot scripts are held back for the reboot of a removed node.
const RESTART: Duration = Duration::from_mins(2);

/// Holds the boot scripts back until it is known that this node is still a member, or nobody can
/// tell.
pub fn await_verdict(root: &Sysroot) -> Result<()> {
    // Only nodes that vote are ever removed.
    let may_be_removed =
        role::is_voting(root) && peers::all(root).len() > 1 && pause::check(root).is_ok();
    if !may_be_removed || pmxcfs::is_mounted(root) {
        return Ok(());
    }

    command::logged(
        root,
        "cias await-verdict",
        logging::FIRSTBOOT_LOG,
        |system| {
            let has_verdict = || root.has(runtime::CONFIRMED) || root.has(pause::ANEW);
            let view_with_peers = || View::read(root).filter(|view| view.living().count() > 1);

            // The switch port may block at first.
            let hears_cluster = Wait::new(system.runner, port_delay::LONGEST)
                .until(|| Ok(has_verdict() || view_with_peers().is_some()))?;
            if hears_cluster {
                Wait::new(system.runner, MASTER).until(|| {
                    Ok(has_verdict() || view_with_peers().is_some_and(|view| has_vote(&view)))
                })?;
            }

            // A removed node is about to reboot, and must not start the cluster's services first.
            Wait::new(system.runner, RESTART).until(|| Ok(!root.has(pause::ANEW)))?;
            Ok(())
        },
    )
}

/// Is this node in the newest voter set? Every majority knows that set, and a removed node is not
/// in it.
fn has_vote(view: &View) -> bool {
    let living = view.living().map(|(id, _)| id).collect();
    view.is_voter(view.me)
        && view
            .roster
            .as_ref()
            .is_some_and(|roster| roster.voters.is_majority(&living))
}

/// Sets aside everything that made this server the removed node; only its data disks stay. Runs at
/// the start of a boot, before anything uses those files.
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
    cias_platform::cluster::database::set_aside(root, &backup_dir)?;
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
    log::info!(
        "this server is no longer {name}: its guests' disks are in {guest_disks_dir}, its database in {backup_dir}"
    );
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
