//! What a member does at intervals: it renews its copies of `/etc/pve`, and runs the watchers. Each has its own
//! thread, because a file system may block it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;

use crate::cluster::snapshot::Snapshot;
use crate::cluster::{last_cluster, members, peers};
use crate::converge::network;
use crate::gateway::serve;
use crate::host::log::Log;
use crate::host::runner::{Cancel, Command, Host, Runner};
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

/// How often the list of members is renewed.
const PEERS: Duration = Duration::from_secs(15);

/// How often `/etc/pve` is copied.
const SNAPSHOT: Duration = Duration::from_mins(1);

/// How often a node whose packages differ from the cluster's compares them again.
const PACKAGES: Duration = Duration::from_mins(1);

/// How often the gateway's backup and its list of nodes are looked at.
const GATEWAY: Duration = Duration::from_secs(10);

/// The pause before the gateway's listener is started, or started again.
const SERVE: Duration = Duration::from_secs(2);

/// Starts the threads, which end with the process.
pub fn start(root: &Sysroot, log: &Arc<Log>) {
    each(root, log, PEERS, |root| {
        peers::refresh(root, &journal::place(root)?.name).map(drop)
    });
    each(root, log, SNAPSHOT, |root| {
        if members::is_writable(root) {
            Snapshot::take(root)?.keep(root)
        } else {
            Ok(())
        }
    });
    each(root, log, PACKAGES, follow_package_changes);
    each(root, log, network::INTERVAL, network::maintain);
    start_for_gateway(root, log);
    // They act on the machine, whatever folder stands for its files.
    for watcher in Watcher::ALL.into_iter().filter(|_| root.is_machine()) {
        let command = Command::new("cias-firstboot")
            .args(["watch", watcher.name()])
            .limit(Duration::from_hours(24));
        each(root, log, watcher.interval(), move |_| {
            Host::new(|_| ()).run(&command).map(drop)
        });
    }
}

/// Starts `cias run` when a package mismatch has changed or ended. The agent repeats an unfinished run anyway.
fn follow_package_changes(root: &Sysroot) -> Result<()> {
    let is_done =
        Status::of(&journal::read(root)?.unwrap_or_default(), false).state == Overall::Done;
    if !root.is_machine() || !is_done || !members::is_writable(root) {
        return Ok(());
    }

    let host = Host::new(|_| ());
    let log = Log::silent();
    let system = System {
        root: root.clone(),
        runner: &host,
        log: &log,
    };
    if ComparePackages::new(&journal::place(root)?)
        .check(&system)?
        .todo
        .is_empty()
    {
        return Ok(());
    }

    let run = Command::new("cias-firstboot").args(["run", "--stage", journal::PROVISION]);
    host.run(&run.limit(Duration::from_hours(24))).map(drop)
}

/// In a site with a gateway each node keeps its newest backup, and answers it whenever it has the role address.
fn start_for_gateway(root: &Sysroot, log: &Arc<Log>) {
    let Some(site) = installed::load(root)
        .ok()
        .filter(|site| site.gateway.is_some())
    else {
        return;
    };
    let copy = Command::new("cias-firstboot")
        .arg("backup-gateway")
        .limit(Duration::from_hours(24));
    each(root, log, GATEWAY, move |root| {
        if root.is_machine() && backup::is_behind(root) {
            Host::new(|_| ()).run(&copy).map(drop)
        } else {
            Ok(())
        }
    });
    if site
        .gateway
        .as_ref()
        .is_some_and(|gateway| gateway.kind == Kind::Appliance)
    {
        let vip = site.network.vip;
        let own = log.clone();
        each(root, log, SERVE, move |root| {
            serve::run(root, vip, &own, &Cancel::default())
        });
        each(root, log, GATEWAY, move |root| duties::enlist(root, &site));
    }
}

/// The same error is logged once.
fn each(
    root: &Sysroot,
    log: &Arc<Log>,
    interval: Duration,
    work: impl Fn(&Sysroot) -> Result<()> + Send + 'static,
) {
    let root = root.clone();
    let log = log.clone();
    std::thread::spawn(move || {
        let mut last = None;
        loop {
            std::thread::sleep(interval);
            if last_cluster::read(&root).is_some() && pause::check(&root).is_ok() {
                let error = work(&root).err().map(|error| format!("warning: {error:#}"));
                error
                    .iter()
                    .filter(|_| error != last)
                    .for_each(|new| log.note(new));
                last = error;
            }
        }
    });
}
