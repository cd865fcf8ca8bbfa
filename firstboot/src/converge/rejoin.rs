//! A removed node that boots again: it starts no service of the cluster, and becomes a new node.

use std::time::Duration;

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_host::{files, logging};
use cias_platform::{command, pmxcfs};
use cias_site::installed;

use super::adopt;
use crate::cluster::{database, last_cluster, peers};
use crate::master::elector::view::ElectorView;
use crate::services::{keepalived, moosefs};
use crate::state::journal::{Journal, JournalState};
use crate::state::{agent, pause, port_delay, role, runtime};

/// How long a boot waits for a Master once it hears another node. After a site-wide power cut there
/// is none.
const MASTER_TIMEOUT: Duration = Duration::from_secs(20);

/// How long the boot scripts are held back for the reboot of a removed node.
const REBOOT_TIMEOUT: Duration = Duration::from_mins(2);

/// Holds the boot scripts back until it is known that this node is still a member, or nobody can
/// tell.
pub(crate) fn wait_for_membership_verdict(root: &Sysroot) -> Result<()> {
    // Only nodes that vote are ever removed.
    let may_be_removed = role::is_voting(root)
        && peers::all(root).len() > 1
        && pause::ensure_not_paused(root).is_ok();
    if !may_be_removed || pmxcfs::is_mounted(root) {
        return Ok(());
    }

    command::logged(
        root,
        "cias await-verdict",
        logging::FIRSTBOOT_LOG,
        |system| {
            let has_verdict = || {
                root.exists(runtime::IDENTITY_CONFIRMED_MARKER) || root.exists(pause::REJOIN_MARKER)
            };
            let view_with_peers =
                || ElectorView::read_fresh(root).filter(|view| view.reachable().count() > 1);

            // The switch port may block at first.
            let hears_cluster = Wait::new(system.runner, port_delay::MAX_FORWARDING_DELAY)
                .until(|| Ok(has_verdict() || view_with_peers().is_some()))?;
            if hears_cluster {
                Wait::new(system.runner, MASTER_TIMEOUT).until(|| {
                    Ok(has_verdict()
                        || view_with_peers().is_some_and(|view| is_in_current_voter_set(&view)))
                })?;
            }

            // A removed node is about to reboot, and must not start the cluster's services first.
            Wait::new(system.runner, REBOOT_TIMEOUT)
                .until(|| Ok(!root.exists(pause::REJOIN_MARKER)))?;
            Ok(())
        },
    )
}

/// Is this node in the newest voter set? Every majority knows that set, and a removed node is not
/// in it.
fn is_in_current_voter_set(view: &ElectorView) -> bool {
    let reachable = view.reachable().map(|(id, _)| id).collect();
    view.is_voter(view.me)
        && view
            .voter_set
            .as_ref()
            .is_some_and(|voter_set| voter_set.voters.is_majority(&reachable))
}

/// Sets aside everything that made this server the removed node; only its data disks stay. Runs at
/// the start of a boot, before anything uses those files.
pub(super) fn reset_removed_node(system: &System, journal: &mut Journal) -> Result<()> {
    let root = &system.root;
    let Some(name) = root.read_trimmed(pause::REJOIN_MARKER) else {
        return Ok(());
    };
    if root.exists(runtime::AGENT_STATUS_FILE) {
        // The agent has already run in this boot, so the reboot is still to come.
        return Ok(());
    }

    files::write(&root.path(installed::NEVER_FOUNDER_MARKER), "", 0o644)?;
    adopt::hold_services(system)?;

    let backup_dir = database::create_backup_dir(root, "removed")?;
    cias_platform::cluster::database::set_aside(root, &backup_dir)?;
    let guest_disks_dir = format!("/var/lib/vz/removed-{name}");
    for kind in ["images", "private"] {
        move_entries(
            root,
            &format!("/var/lib/vz/{kind}"),
            &format!("{guest_disks_dir}/{kind}"),
        )?;
    }
    move_entries(root, moosefs::MFS_DATA_DIR, &format!("{backup_dir}/mfs"))?;

    peers::save(root, &[])?;
    for path in [
        keepalived::conf::KEEPALIVED_CONF,
        keepalived::step::MANUAL_SWITCH_MARKER,
        moosefs::conf::DRAIN_MARKER,
        role::VOTES_FILE,
        last_cluster::MEMBER_OF_FILE,
        agent::AGENT_STATE_FILE,
    ] {
        files::remove(&root.path(path))?;
    }
    journal.update(|state| *state = JournalState::default())?;
    log::info!(
        "this server is no longer {name}: its guests' disks are in {guest_disks_dir}, its database in {backup_dir}"
    );
    files::remove(&root.path(pause::REJOIN_MARKER))
}

fn move_entries(root: &Sysroot, from: &str, to: &str) -> Result<()> {
    for name in root.list_dir(from) {
        files::create_dir(&root.path(to), 0o700)?;
        files::rename(
            &root.path(&format!("{from}/{name}")),
            &root.path(&format!("{to}/{name}")),
        )?;
    }
    Ok(())
}
