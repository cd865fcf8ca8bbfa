//! The life cycle of the election daemon and the failover manager. init starts them on every node.
//! They wait until the node can vote, and exit when their program or the site file is replaced.

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::cluster::mismatch;
use crate::election::MachineId;
use crate::host::system::Sysroot;
use crate::host::{files, startup};
use crate::services::keepalived;
use crate::services::moosefs::daemon::Daemon;
use crate::services::moosefs::metadata;
use crate::site::{NodeAddress, Site, installed};
use crate::state::{journal, pause, role, runtime};

/// How often a daemon checks whether it can start, or must exit.
const LOOK: Duration = Duration::from_secs(2);

/// When a shutdown kills all processes, it spares those whose ids are in this directory. init would
/// only start our daemons again.
const SPARED: &str = "/run/sendsigs.omit.d";

/// A node that can vote.
#[derive(Clone)]
pub struct Node {
    pub root: Sysroot,
    pub site: Site,
    pub place: NodeAddress,
    pub id: MachineId,
    /// The program or the site file was replaced, or the node has left its cluster.
    is_outdated: Arc<AtomicBool>,
    /// The process has received SIGTERM.
    is_ended: Arc<AtomicBool>,
}

impl Node {
    /// An error says why this node cannot vote yet.
    fn read(root: &Sysroot, is_ended: Arc<AtomicBool>) -> Result<Self> {
        ensure!(!root.has(pause::LEFT), "this node has left its cluster");
        ensure!(
            !mismatch::excludes_failover(root),
            "its MooseFS or keepalived differs from the cluster's"
        );
        let has_packages =
            root.has(keepalived::service::DAEMON) && Daemon::Master.is_installed(root);
        ensure!(has_packages, "keepalived or MooseFS is not installed");
        let has_metadata = role::is_voting(root)
            || metadata::is_a_base(metadata::version_of(root, metadata::FETCHED)?);
        ensure!(has_metadata, "this node has no metadata yet");

        let state = journal::read(root)?.unwrap_or_default();
        let (id, place) = state
            .id(&[])
            .zip(state.place)
            .context("this node has no address yet")?;
        Ok(Self {
            root: root.clone(),
            site: installed::load(root)?,
            place,
            id,
            is_outdated: Arc::default(),
            is_ended,
        })
    }

    /// Must the process exit, because init says so or in order to be restarted?
    pub fn is_outdated(&self) -> bool {
        self.is_outdated.load(Ordering::Relaxed) || self.is_ended.load(Ordering::Relaxed)
    }

    /// Keeps `is_outdated` current until the last clone of this value is dropped. That takes a
    /// thread, because it reads the disk. An invalid site file may be in the middle of an edit, and
    /// is ignored.
    fn watch(&self, loaded_version: Option<SiteFileVersion>) {
        let root = self.root.clone();
        let flag = Arc::downgrade(&self.is_outdated);
        std::thread::spawn(move || {
            while let Some(flag) = flag.upgrade() {
                let has_changed = stamp(&root) != loaded_version && installed::load(&root).is_ok();
                flag.store(
                    has_changed || root.has(pause::LEFT) || startup::is_replaced(),
                    Ordering::Relaxed,
                );
                drop(flag);
                std::thread::sleep(LOOK);
            }
        });
    }
}

#[cfg(test)]
impl Node {
    /// The founder of the example's site.
    pub(super) fn example(root: Sysroot) -> Self {
        let place = NodeAddress {
            address: [10, 254, 0, 1].into(),
            name: "a".into(),
            fqdn: "a.example.com".into(),
        };
        let site = crate::site::testing::example_site();
        let id = MachineId([0; 16]);
        Self {
            root,
            site,
            place,
            id,
            is_outdated: Arc::default(),
            is_ended: Arc::default(),
        }
    }
}

/// Changes with each write of the site file.
#[derive(Clone, Copy, PartialEq, Eq)]
struct SiteFileVersion {
    inode: u64,
    modified: (i64, i64),
}

fn stamp(root: &Sysroot) -> Option<SiteFileVersion> {
    let file = std::fs::metadata(root.path(installed::FILE)).ok()?;
    Some(SiteFileVersion {
        inode: file.ino(),
        modified: (file.mtime(), file.mtime_nsec()),
    })
}

/// Runs the `work` of the daemon `name` as soon as the node can vote. After an error it retries in
/// the same process, because init suspends a process that exits too often for minutes.
/// `cias status` shows the error.
pub fn run(root: &Sysroot, name: &str, work: impl Fn(&Node) -> Result<()>) -> Result<()> {
    root.needs_root(&format!("cias {name}"))?;
    files::make_folder(&root.path(runtime::FOLDER), 0o755)?;
    let runtime_file = |suffix: &str| root.path(&format!("{}/{name}{suffix}", runtime::FOLDER));
    let busy = || format!("the {name} of this node runs already: `cias status` shows what it says");
    let _lock = files::lock(&runtime_file(".lock"), busy)?;

    files::make_folder(&root.path(SPARED), 0o755)?;
    files::write(
        &root.path(&format!("{SPARED}/cias-{name}")),
        format!("{}\n", std::process::id()),
        0o644,
    )?;

    // SIGTERM only sets a flag, because the election daemon must disarm the watchdog before it
    // exits.
    let is_ended = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(signal_hook::consts::SIGTERM, is_ended.clone())?;

    while !startup::is_replaced() && !is_ended.load(Ordering::Relaxed) {
        let site_version = stamp(root);
        let result = Node::read(root, is_ended.clone()).and_then(|node| {
            node.watch(site_version);
            work(&node)
        });
        let Err(error) = result else {
            break;
        };

        files::write_if_changed(&runtime_file("-trouble"), format!("{error:#}\n"), 0o644)?;
        std::thread::sleep(LOOK);
    }
    Ok(())
}
