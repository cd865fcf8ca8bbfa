//! What a node stops and waits for before it powers off, so that the cluster keeps its majority and
//! its newest metadata.

use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers;
use cias_cluster::voting::view::ElectorView;
use cias_host::failpoint::{Precaution, is_left_out};
use cias_host::files;
use cias_host::logging::FIRSTBOOT_LOG;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_master::services;
use cias_platform::{ceph, command};
use cias_storage::ceph::noout;
use cias_storage::moosefs;
use cias_storage::recovery::copier;

use crate::elector::shutdown::must_wait_before_power_off;
use crate::succession;

/// This file exists while `cias end-services` waits for the failover manager to fetch the final
/// metadata, or to hand it to the other nodes.
pub(crate) const FINAL_COPY_REQUEST: &str = "/run/cias/final-copy-wanted";

/// How long the last Master waits for the others to fetch. A battery may be running out.
pub(crate) const FINAL_COPY_TIMEOUT: Duration = Duration::from_secs(45);

/// How long a node that shuts down waits to be removed from the voter set.
const VOTER_REMOVAL_TIMEOUT: Duration = Duration::from_secs(45);

/// How much longer a node waits in a shutdown of the whole site, where another node may still be
/// shutting guests down.
const SITE_SHUTDOWN_TIMEOUT: Duration = Duration::from_mins(4);

/// `cias end-services`: the boot script calls it when the machine shuts down.
pub fn end_services(root: &Sysroot) -> Result<()> {
    command::logged(root, "cias end-services", FIRSTBOOT_LOG, stop_services)
}

/// Stops this node's services until the next boot.
pub fn stop_services(system: &System) -> Result<()> {
    services::run_stop_steps(
        system,
        &[
            set_ceph_noout,
            unmount_cephfs,
            succession::hand_over,
            moosefs::shutdown::stop_storage,
            give_vote_back,
            moosefs::shutdown::stop_metalogger,
            wait_for_final_copy,
            copier::write_at_shutdown,
        ],
    )
}

/// In a shutdown of the whole site, keeps Ceph from replacing the copies of a node that is slow to
/// start again. Each node does it for all, because the last one may find the monitors gone.
fn set_ceph_noout(system: &System) -> Result<()> {
    // The shutdown of a site without Ceph must not depend on `/etc/pve`.
    if !is_site_shutdown(system) || !ceph::has_local_osds(&system.root) {
        return Ok(());
    }
    let peers = peers::all(&system.root)?;
    let nodes: Vec<&str> = peers.iter().map(|peer| peer.name.as_str()).collect();
    noout::set(system, &nodes)
}

/// In a shutdown of the whole site, unmounts `CephFS` while Ceph still has its quorum. systemd would
/// do that later, and then wait for daemons that are off.
fn unmount_cephfs(system: &System) -> Result<()> {
    if !is_site_shutdown(system) {
        return Ok(());
    }
    ceph::cephfs::unmount_all(system)
}

/// Waits until this node is removed from the voter set, so that the others keep their majority
/// while it is off. The election daemon asks for that as soon as the node's services have stopped.
///
/// In a shutdown of the whole site the node keeps its vote, and waits until all nodes have stopped
/// their services.
fn give_vote_back(system: &System) -> Result<()> {
    if wait_until_no_longer_needed(system, VOTER_REMOVAL_TIMEOUT)? {
        return Ok(());
    }

    if !is_site_shutdown(system) {
        log::warn!(
            "no Master has taken this node's vote back, so it counts as unreachable while it is off"
        );
    } else if !wait_until_no_longer_needed(system, SITE_SHUTDOWN_TIMEOUT)? {
        log::warn!(
            "the site shuts down, and this node goes off before all others have ended their services"
        );
    }
    Ok(())
}

/// Returns whether the other nodes could do without this one within `timeout`.
fn wait_until_no_longer_needed(system: &System, timeout: Duration) -> Result<bool> {
    Wait::new(system.runner, timeout).until(|| {
        let view = ElectorView::read_fresh(&system.root);
        Ok(view.is_none_or(|view| !must_wait_before_power_off(&view)))
    })
}

/// In a shutdown of the whole site, waits until this node has the final metadata, or has handed it
/// to the others. This is the last step of `cias end-services`.
fn wait_for_final_copy(system: &System) -> Result<()> {
    let root = &system.root;
    if !is_site_shutdown(system) || is_left_out(Precaution::FinalCopy) {
        return Ok(());
    }

    files::write(&root.path(FINAL_COPY_REQUEST), "", 0o644)?;
    let timeout = FINAL_COPY_TIMEOUT + Duration::from_secs(15);
    if !Wait::new(system.runner, timeout).until(|| Ok(!root.exists(FINAL_COPY_REQUEST)))? {
        log::warn!("this node may lack the final metadata: power the last Master on, too");
    }
    files::remove(&root.path(FINAL_COPY_REQUEST))
}

fn is_site_shutdown(system: &System) -> bool {
    ElectorView::read_fresh(&system.root).is_some_and(|view| view.is_site_shutdown())
}
