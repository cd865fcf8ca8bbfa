//! What a member does at intervals: it renews its copies of `/etc/pve`, and runs the watchers. Each has its own
//! thread, because a file system may block it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;

use crate::cluster::snapshot::Snapshot;
use crate::cluster::{last_cluster, members, peers};
use crate::host::log::Log;
use crate::host::runner::{Command, Host, Runner};
use crate::host::system::Sysroot;
use crate::operations::watch::Watcher;
use crate::state::{journal, pause};

/// How often the list of members is renewed.
const PEERS: Duration = Duration::from_secs(15);

/// How often `/etc/pve` is copied.
const SNAPSHOT: Duration = Duration::from_mins(1);

/// Starts the threads, which end with the process.
pub fn start(root: &Sysroot, log: &Arc<Log>) {
    each(root, log, PEERS, |root| peers::refresh(root, &journal::place(root)?.name).map(drop));
    each(root, log, SNAPSHOT, |root| {
        if members::is_writable(root) { Snapshot::take(root)?.keep(root) } else { Ok(()) }
    });
    // They act on the machine, whatever folder stands for its files.
    for watcher in Watcher::ALL.into_iter().filter(|_| root.is_machine()) {
        let command =
            Command::new("cias-firstboot").args(["watch", watcher.name()]).limit(Duration::from_hours(24));
        each(root, log, watcher.interval(), move |_| Host::new(|_| ()).run(&command).map(drop));
    }
}

/// The same error is logged once.
fn each(
    root: &Sysroot,
    log: &Arc<Log>,
    interval: Duration,
    work: impl Fn(&Sysroot) -> Result<()> + Send + 'static,
) {
    let (root, log) = (root.clone(), log.clone());
    std::thread::spawn(move || {
        let mut last = None;
        loop {
            std::thread::sleep(interval);
            if last_cluster::read(&root).is_some() && pause::check(&root).is_ok() {
                let error = work(&root).err().map(|error| format!("warning: {error:#}"));
                error.iter().filter(|_| error != last).for_each(|new| log.note(new));
                last = error;
            }
        }
    });
}
