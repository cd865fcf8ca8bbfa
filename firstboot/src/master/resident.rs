//! How guard and steward live: init starts them on every node, they wait until the node can vote, and they end
//! when their program or their site file is replaced.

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

/// How often they look whether they can begin, or must end.
const LOOK: Duration = Duration::from_secs(2);

/// The processes in this folder's files are spared when a shutdown ends all others. init would start them again.
const SPARED: &str = "/run/sendsigs.omit.d";

/// A node that can vote.
#[derive(Clone)]
pub struct Node {
    /// Where its files are.
    pub root: Sysroot,
    /// Its site.
    pub site: Site,
    /// Its name and address.
    pub place: NodeAddress,
    /// Its machine.
    pub id: MachineId,
    is_outdated: Arc<AtomicBool>,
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

    /// Must the process end: because init says so, or to be started anew?
    pub fn is_outdated(&self) -> bool {
        self.is_outdated.load(Ordering::Relaxed) || self.is_ended.load(Ordering::Relaxed)
    }

    /// Watches in a thread, as it reads the disk. A site file that is wrong may still be edited, and ends nothing.
    fn watch(&self, before: Option<(u64, i64, i64)>) {
        let root = self.root.clone();
        let flag = Arc::downgrade(&self.is_outdated);
        std::thread::spawn(move || {
            while let Some(flag) = flag.upgrade() {
                let has_changed = stamp(&root) != before && installed::load(&root).is_ok();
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

/// What changes with each write of the site file.
fn stamp(root: &Sysroot) -> Option<(u64, i64, i64)> {
    std::fs::metadata(root.path(installed::FILE))
        .ok()
        .map(|file| (file.ino(), file.mtime(), file.mtime_nsec()))
}

/// Does the `work` of the process `name` as soon as the node can vote. After an error it tries again by itself,
/// because init pauses a process that ends too often for minutes; `cias status` shows the reason.
pub fn run(root: &Sysroot, name: &str, work: impl Fn(&Node) -> Result<()>) -> Result<()> {
    root.needs_root(&format!("cias {name}"))?;
    files::make_folder(&root.path(runtime::FOLDER), 0o755)?;
    let file = |end: &str| root.path(&format!("{}/{name}{end}", runtime::FOLDER));
    let busy = || format!("the {name} of this node runs already: `cias status` shows what it says");
    let _lock = files::lock(&file(".lock"), busy)?;
    files::make_folder(&root.path(SPARED), 0o755)?;
    files::write(
        &root.path(&format!("{SPARED}/cias-{name}")),
        format!("{}\n", std::process::id()),
        0o644,
    )?;
    // The guard must disarm the watchdog first.
    let is_ended = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(signal_hook::consts::SIGTERM, is_ended.clone())?;
    while !startup::is_replaced() && !is_ended.load(Ordering::Relaxed) {
        let before = stamp(root);
        let Err(error) = Node::read(root, is_ended.clone())
            .inspect(|node| node.watch(before))
            .and_then(|node| work(&node))
        else {
            break;
        };
        files::write_if_changed(&file("-trouble"), format!("{error:#}\n"), 0o644)?;
        std::thread::sleep(LOOK);
    }
    Ok(())
}
