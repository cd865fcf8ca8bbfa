//! A node's periodic work: it refreshes its copies of `/etc/pve`, and runs the watchers. Each task
//! has its own thread, because a file system may block it.

use std::time::Duration;

use anyhow::Result;
use cias_platform::cluster::liveness;
use cias_platform::programs::quiet_runner;

use super::repeated_error::RepeatedError;
use crate::cluster::snapshot::Snapshot;
use crate::cluster::{last_cluster, peers};
use crate::converge::network;
use crate::gateway::serve;
use crate::host::runner::{Cancel, Command, Runner};
use crate::host::system::{Sysroot, System};
use crate::operations::watch::Watcher;
use crate::services::backup;
use crate::services::gateway::duties;
use crate::services::mismatch::ComparePackages;
use crate::site::gateway::Kind;
use crate::site::installed;
use crate::state::step::Step;
use crate::state::{journal, pause};
use crate::status::{Overall, Status};

const PEERS: Duration = Duration::from_secs(15);

/// How often `/etc/pve` is copied.
const SNAPSHOT: Duration = Duration::from_mins(1);

/// How often a node whose packages differ from the cluster's compares them again.
const PACKAGES: Duration = Duration::from_mins(1);

/// How often the gateway VM's backup and its list of nodes are checked.
const GATEWAY: Duration = Duration::from_secs(10);

/// The pause before the gateway's listener is started, or started again.
const SERVE: Duration = Duration::from_secs(2);

/// Starts the threads, which end with the process.
pub fn start(root: &Sysroot) {
    each(root, PEERS, |root| {
        peers::refresh(root, &journal::place(root)?.name)?;
        Ok(())
    });
    each(root, SNAPSHOT, |root| {
        if liveness::is_writable(root) {
            Snapshot::take(root)?.keep(root)?;
        }
        Ok(())
    });
    each(root, PACKAGES, follow_package_changes);
    each(root, network::INTERVAL, network::maintain);
    start_for_gateway(root);

    // The watchers ignore `--root` and act on the real machine, so they do not run in tests.
    if root.is_machine() {
        for watcher in Watcher::ALL {
            each(root, watcher.interval(), move |_| {
                run_subcommand(&["watch", watcher.name()])
            });
        }
    }
}

fn run_subcommand(args: &[&str]) -> Result<()> {
    let command = Command::new("cias-firstboot")
        .args(args.iter().copied())
        .limit(Duration::from_hours(24));
    quiet_runner().run(&command)?;
    Ok(())
}

/// Starts `cias run` when a package mismatch has changed or ended. The agent repeats an unfinished
/// run anyway.
fn follow_package_changes(root: &Sysroot) -> Result<()> {
    let is_done =
        Status::of(&journal::read(root)?.unwrap_or_default(), false).state == Overall::Done;
    if !root.is_machine() || !is_done || !liveness::is_writable(root) {
        return Ok(());
    }

    let runner = quiet_runner();
    let system = System::new(root.clone(), &runner);
    let _muted = cias_host::logging::mute();
    let comparison = ComparePackages::new(&journal::place(root)?).check(&system)?;
    if comparison.todo.is_empty() {
        return Ok(());
    }
    run_subcommand(&["run", "--stage", journal::PROVISION])
}

/// In a site with a gateway VM, each node keeps a copy of its newest backup, and answers the VM's
/// requests whenever the node holds the VIP.
fn start_for_gateway(root: &Sysroot) {
    // The agent's main loop reports a site file that cannot be loaded.
    let Ok(site) = installed::load(root) else {
        return;
    };
    let Some(gateway) = &site.gateway else {
        return;
    };

    each(root, GATEWAY, |root| {
        if root.is_machine() && backup::is_behind(root) {
            run_subcommand(&["backup-gateway"])?;
        }
        Ok(())
    });
    if gateway.kind == Kind::Appliance {
        let vip = site.network.vip;
        each(root, SERVE, move |root| {
            serve::listen_and_serve(root, vip, &Cancel::default())
        });
        each(root, GATEWAY, move |root| duties::enlist(root, &site));
    }
}

/// Repeats `work` in a new thread, whenever this node is in a cluster and not paused.
fn each(
    root: &Sysroot,
    interval: Duration,
    work: impl Fn(&Sysroot) -> Result<()> + Send + 'static,
) {
    let root = root.clone();
    std::thread::spawn(move || {
        let mut errors = RepeatedError::default();
        loop {
            std::thread::sleep(interval);
            if last_cluster::read(&root).is_some() && pause::check(&root).is_ok() {
                errors.observe(&work(&root));
            }
        }
    });
}
