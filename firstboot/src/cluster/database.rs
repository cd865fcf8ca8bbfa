//! Gives a node another database of the cluster's file system. The old one is kept.

use std::fs::File;
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use nix::fcntl::Flock;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use super::daemons::{self, AUTHKEY};
use super::members::{CONF, COPY};
use super::{MOUNT, cman, liveness};
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::host::wait::await_soon;
use crate::host::{files, mounts};
use crate::state::journal;

/// Where all goes that a repair or a removal has replaced. Nothing deletes it.
pub const SAVED: &str = "/var/lib/cias/saved";

/// The journal comes first: one that is left beside a new database would be replayed into it.
const FILES: [&str; 5] = [
    "/var/lib/pve-cluster/config.db-wal",
    "/var/lib/pve-cluster/config.db-shm",
    "/var/lib/pve-cluster/config.db",
    COPY,
    AUTHKEY,
];

/// Services that have the database open.
pub const READERS: [&str; 4] = ["pvedaemon", "pveproxy", "pvestatd", "spiceproxy"];

/// How long a daemon may take to end after a signal.
const END: Duration = Duration::from_secs(10);

/// What a member needs to fetch the database from the others.
#[derive(Clone, Serialize, Deserialize)]
pub struct Membership {
    conf: String,
    key: Vec<u8>,
}

impl Membership {
    /// This node's. The node that asks is about to give up its database for ours, so a frozen pmxcfs refuses.
    pub fn read(root: &Sysroot) -> Result<Self> {
        if cman::has_ended(root) {
            return Err(Class::TryLater.error(
                "its cman has ended, so it cannot pass its database on: `service cman start` there",
            ));
        }
        liveness::refuse_false_quorum(root)?;

        Ok(Self {
            conf: root.text(CONF)?,
            key: std::fs::read(root.path(AUTHKEY))?,
        })
    }
}

/// Makes a new folder below [`SAVED`].
pub fn new_folder(root: &Sysroot, occasion: &str) -> Result<String> {
    let time = humantime::format_rfc3339_millis(SystemTime::now())
        .to_string()
        .replace(':', "");
    let folder = format!("{SAVED}/{time}-{occasion}");
    files::make_folder(&root.path(&folder), 0o700).map(|()| folder)
}

/// Keeps `cias run` from starting what is being taken apart. One that is at work ends first.
pub fn turn(system: &System) -> Result<Flock<File>> {
    let lock = system.root.path(journal::LOCK);
    files::lock(&lock, String::new).or_else(|_| {
        system
            .log
            .say("waits until `cias run` has ended on this node");
        files::lock_in_turn(&lock)
    })
}

/// The processes of the programs with these names.
pub(super) fn running(root: &Sysroot, names: &[&str]) -> Vec<Pid> {
    root.processes(|words| {
        words[0]
            .rsplit('/')
            .next()
            .is_some_and(|program| names.contains(&program))
    })
}

/// Ends the programs of these names, also those that hang.
fn end(system: &System, names: &[&str]) -> Result<()> {
    let running = || running(&system.root, names);
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        for process in running() {
            // It may have ended just now.
            let _ = kill(process, signal);
        }
        await_soon(system.runner, END, || running().is_empty().then_some(()))?;
    }
    ensure!(
        running().is_empty(),
        "{} does not end: restart this machine",
        names[0]
    );
    Ok(())
}

/// Fails if cman cannot be ended here without harm to guests.
pub fn require_stoppable(root: &Sysroot) -> Result<()> {
    if running(root, &["rgmanager"]).is_empty() {
        return Ok(());
    }
    Err(Class::Refused.error(
        "rgmanager runs, which would have this node fenced when cman ends: `service rgmanager stop` moves or ends its guests first",
    ))
}

/// Ends cman and pmxcfs. Guests run on.
pub fn stop(system: &System) -> Result<()> {
    require_stoppable(&system.root)?;
    end(system, &["pmxcfs"])?;
    if mounts::all(&system.root)
        .iter()
        .any(|mount| mount.point == MOUNT)
    {
        system
            .runner
            .run(&Command::new("umount").args(["--no-canonicalize", "-l", MOUNT]))?;
    }
    clvm(system, "stop")?;
    daemons::service(system, &["cman", "stop"])?;
    // The script does nothing without cluster.conf, and gives up where a daemon hangs.
    end(system, &["corosync", "fenced", "dlm_controld"])
}

/// cman does not end while clvm uses it.
fn clvm(system: &System, word: &str) -> Result<()> {
    if system.root.has("/etc/init.d/clvm") {
        daemons::service(system, &["clvm", word])?;
    }
    Ok(())
}

/// Starts both anew with the database that is there.
pub fn restart(system: &System) -> Result<()> {
    let _turn = turn(system)?;
    stop(system)?;
    start(system)
}

/// Moves the database and what makes this node a member into `folder`, while pmxcfs does not run.
pub fn set_aside(root: &Sysroot, folder: &str) -> Result<()> {
    // All are copied before the first one goes, so that one folder has a database with its journal.
    for path in FILES {
        let name = path.rsplit('/').next().unwrap_or(path);
        files::copy(&root.path(path), &root.path(&format!("{folder}/{name}")))?;
    }
    // FUSE does not mount over files that a program wrote there meanwhile.
    for name in root.names(MOUNT) {
        files::rename(
            &root.path(&format!("{MOUNT}/{name}")),
            &root.path(&format!("{folder}/stray-{name}")),
        )?;
    }
    FILES
        .iter()
        .try_for_each(|path| files::remove(&root.path(path)))
}

/// Starts with an empty database: alone, or as a member, which then gets that of the others. Returns where the old one is.
pub fn renew(system: &System, occasion: &str, membership: Option<&Membership>) -> Result<String> {
    let root = &system.root;
    let _turn = turn(system)?;
    stop(system)?;
    let folder = new_folder(root, occasion)?;
    set_aside(root, &folder)?;
    if let Some(Membership { conf, key }) = membership {
        files::write(&root.path(AUTHKEY), key, 0o400)?;
        files::make_folder(&root.path("/etc/cluster"), 0o755)?;
        files::write(&root.path(COPY), files::encoded(conf), 0o640)?;
    }
    start(system).map(|()| folder)
}

/// Starts pmxcfs, and cman on a member.
pub fn start(system: &System) -> Result<()> {
    let said = daemons::service(system, &["pve-cluster", "start"])?;
    ensure!(
        !running(&system.root, &["pmxcfs"]).is_empty(),
        "pmxcfs does not start ({said})"
    );
    daemons::await_mount(system)?;
    daemons::service(system, &["cman", "start"])?;
    clvm(system, "start")?;
    daemons::restart(system, &READERS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::liveness::tests::{freeze, member};
    use crate::host::testing::assert_fails;

    #[test]
    fn only_a_live_node_offers_its_database() {
        let tree = member();
        let offer = || Membership::read(&tree.root()).map(drop);
        assert_fails(offer(), Class::TryLater, "cman has ended");

        crate::tree::cluster::put(&tree.root().path("/proc/7/cmdline"), "corosync\0-f\0");
        offer().unwrap();

        freeze(&tree.root());
        assert_fails(offer(), Class::TryLater, "takes no writes");
    }
}
