//! A node's periodic work: it refreshes its copies of `/etc/pve`, and runs the watchers. Each task
//! has its own thread, because a file system may block it.

use std::time::Duration;

use anyhow::Result;
use cias_gateway::serve;
use cias_host::runner::{CancelToken, Command, Runner};
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::liveness;
use cias_platform::cluster::snapshot::PmxcfsSnapshot;
use cias_platform::fencing;
use cias_platform::programs::quiet_runner;
use cias_site::Site;
use cias_site::gateway::GatewayKind;

use super::corosync_restart;
use crate::cluster::{last_cluster, peers};
use crate::converge::network;
use crate::master::guests::ha_resources;
use crate::operations::watch::Watcher;
use crate::services::backup;
use crate::services::gateway::{duties, expiry};
use crate::services::mismatch::ComparePackages;
use crate::state::repeated_error::RepeatedError;
use crate::state::step::Step;
use crate::state::{journal, pause};
use crate::status::{NodeStatus, OverallState};

const PEER_REFRESH_INTERVAL: Duration = Duration::from_secs(15);

/// How often this node's guests are compared with the resources of ha-manager.
const HA_CHECK_INTERVAL: Duration = Duration::from_secs(20);

/// How often a node without quorum compares the cluster's configuration with the other nodes'.
/// With an outdated one it disturbs them, so this is short.
const CONF_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How often `/etc/pve` is copied.
const SNAPSHOT_INTERVAL: Duration = Duration::from_mins(1);

/// How often a node whose packages differ from the cluster's compares them again.
const PACKAGE_CHECK_INTERVAL: Duration = Duration::from_mins(1);

/// How often the gateway VM's backup and its list of nodes are checked.
const GATEWAY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How often the Master looks for expired entries, for which it parses the whole `router.toml`.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_mins(10);

/// The pause before the gateway's listener is started, or started again.
const LISTENER_RESTART_DELAY: Duration = Duration::from_secs(2);

/// Starts the threads that every site has. All threads end with the process.
pub(crate) fn start(root: &Sysroot) {
    spawn_periodic(root, PEER_REFRESH_INTERVAL, |root| {
        peers::refresh(root, &journal::read_identity(root)?.name)?;
        Ok(())
    });
    spawn_periodic(root, SNAPSHOT_INTERVAL, |root| {
        if liveness::is_writable(root) {
            PmxcfsSnapshot::take(root)?.save(root)?;
        }
        Ok(())
    });
    spawn_periodic(root, CONF_CHECK_INTERVAL, |root| {
        let runner = cias_platform::programs::runner();
        let site = cias_site::installed::load(root)?;
        corosync_restart::update_outdated_conf(&System::new(root.clone(), &runner), &site)
    });
    spawn_periodic(root, PACKAGE_CHECK_INTERVAL, follow_package_changes);
    spawn_periodic(root, network::CHECK_INTERVAL, network::apply_due_settings);

    if !fencing::of(root).fences_guests() {
        spawn_periodic(root, HA_CHECK_INTERVAL, update_ha_resources);
    }

    // The watchers ignore `--root` and act on the real machine, so they do not run in tests.
    if root.is_real() {
        for watcher in Watcher::ALL {
            spawn_periodic(root, watcher.interval(), move |_| {
                run_subcommand(&["watch", watcher.name()])
            });
        }
    }
}

fn update_ha_resources(root: &Sysroot) -> Result<()> {
    if !liveness::is_writable(root) {
        return Ok(());
    }
    let runner = quiet_runner();
    ha_resources::update(
        &System::new(root.clone(), &runner),
        &cias_site::installed::load(root)?,
        &journal::read_identity(root)?.name,
    )
}

fn run_subcommand(args: &[&str]) -> Result<()> {
    let command = Command::new("cias-firstboot")
        .args(args.iter().copied())
        .timeout(Duration::from_hours(24));
    quiet_runner().run(&command)?;
    Ok(())
}

/// Starts `cias run` when a package mismatch has changed or ended. The agent repeats an unfinished
/// run anyway.
fn follow_package_changes(root: &Sysroot) -> Result<()> {
    let is_done = NodeStatus::from_journal(&journal::read(root)?.unwrap_or_default(), false).state
        == OverallState::Done;
    if !root.is_real() || !is_done || !liveness::is_writable(root) {
        return Ok(());
    }

    let runner = quiet_runner();
    let system = System::new(root.clone(), &runner);
    let _muted = cias_host::logging::mute();
    let comparison = ComparePackages::new(&journal::read_identity(root)?).check(&system)?;
    if comparison.todo.is_empty() {
        return Ok(());
    }
    run_subcommand(&["run", "--stage", journal::PROVISION_STAGE])
}

/// In a site with a gateway VM, each node keeps a copy of its newest backup, and answers the VM's
/// requests whenever the node holds the VIP.
pub(crate) fn start_for_gateway(root: &Sysroot, site: &Site, time_scale: u32) {
    let Some(gateway) = &site.gateway else {
        return;
    };

    spawn_periodic(root, GATEWAY_CHECK_INTERVAL, |root| {
        if root.is_real() && backup::is_local_copy_outdated(root) {
            run_subcommand(&["backup-gateway"])?;
        }
        Ok(())
    });
    if gateway.kind == GatewayKind::Appliance {
        let vip = site.network.vip;
        spawn_periodic(root, LISTENER_RESTART_DELAY, move |root| {
            serve::listen_and_serve(root, vip, &CancelToken::default())
        });

        let members_site = site.clone();
        spawn_periodic(root, GATEWAY_CHECK_INTERVAL, move |root| {
            duties::sync_router_members(root, &members_site)
        });

        let expiry_site = site.clone();
        spawn_periodic(root, EXPIRY_CHECK_INTERVAL / time_scale, move |root| {
            let runner = quiet_runner();
            expiry::mail_expired_entries(&System::new(root.clone(), &runner), &expiry_site)
        });
    }
}

/// Repeats `work` in a new thread, whenever this node is in a cluster and not paused.
fn spawn_periodic(
    root: &Sysroot,
    interval: Duration,
    work: impl Fn(&Sysroot) -> Result<()> + Send + 'static,
) {
    let root = root.clone();
    std::thread::spawn(move || {
        let mut errors = RepeatedError::default();
        loop {
            std::thread::sleep(interval);
            if last_cluster::read(&root).is_some() && pause::ensure_not_paused(&root).is_ok() {
                errors.observe(&work(&root));
            }
        }
    });
}
