//! The life cycle of the election daemon and the failover manager. init starts them on every node.
//! They wait until the node can vote, and restart when their program or the site file is replaced.

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_cluster::mismatch;
use cias_cluster::voting::node::VotingNode;
use cias_host::system::Sysroot;
use cias_host::{files, startup};
use cias_master::keepalived;
use cias_site::installed;
use cias_state::node::Node;
use cias_state::shared_storage::SharedStorage;
use cias_state::{journal, pause, role, runtime};
use cias_storage::moosefs::daemon::MfsDaemon;
use cias_storage::moosefs::metadata;
use nix::unistd::Pid;

/// How often a daemon checks whether it can start, or must exit.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// When a shutdown kills all processes, it spares those whose ids are in this directory. init would
/// only start our daemons again.
const SENDSIGS_OMIT_DIRECTORY: &str = "/run/sendsigs.omit.d";

/// The election daemon passes this when it executes another version of this program. Every release
/// must accept it, or the Master would lose its lease.
const IN_PLACE_OPTION: &str = "--in-place";

/// An error says why this node cannot vote yet.
fn read_voting_node(root: &Sysroot, is_terminated: Arc<AtomicBool>) -> Result<VotingNode> {
    ensure!(
        !root.exists(pause::LEFT_MARKER),
        "this node has left its cluster"
    );
    ensure!(
        !mismatch::excludes_failover(root),
        "its MooseFS or keepalived differs from the cluster's"
    );
    let needs_moosefs = SharedStorage::installed(root).has_moosefs();
    let has_packages = root.exists(keepalived::service::KEEPALIVED_PROGRAM)
        && (!needs_moosefs || MfsDaemon::Master.is_installed(root));
    ensure!(has_packages, "keepalived or MooseFS is not installed");

    let state = journal::read(root)?.unwrap_or_default();
    if needs_moosefs && !role::is_voting(root) {
        let version = metadata::file_version(root, metadata::METALOGGER_FILE)?;
        ensure!(
            metadata::is_restorable(version),
            "this node has no metadata yet"
        );
    } else if !role::is_voting(root) {
        let is_provisioned = state.is_stage_done(journal::PROVISION_STAGE);
        ensure!(is_provisioned, "this node is not set up yet");
    }

    let (id, identity) = state
        .effective_machine_id(&[])
        .zip(state.identity)
        .context("this node has no address yet")?;
    Ok(VotingNode {
        node: Node::new(root, installed::load(root)?, identity),
        id,
        is_outdated: Arc::default(),
        is_terminated,
    })
}

/// Keeps `is_outdated` current until the last clone of `node` is dropped. That takes a
/// thread, because it reads the disk. An invalid site file may be in the middle of an edit, and
/// is ignored.
fn spawn_change_watcher(node: &VotingNode, loaded_version: Option<SiteFileVersion>) {
    let root = node.root.clone();
    let flag = Arc::downgrade(&node.is_outdated);
    std::thread::spawn(move || {
        while let Some(flag) = flag.upgrade() {
            let has_changed =
                site_file_version(&root) != loaded_version && installed::load(&root).is_ok();
            flag.store(
                has_changed || root.exists(pause::LEFT_MARKER) || startup::is_executable_replaced(),
                Ordering::Relaxed,
            );
            drop(flag);
            std::thread::sleep(POLL_INTERVAL);
        }
    });
}

/// Changes with each write of the site file.
#[derive(Clone, Copy, PartialEq, Eq)]
struct SiteFileVersion {
    inode: u64,
    modified: (i64, i64),
}

fn site_file_version(root: &Sysroot) -> Option<SiteFileVersion> {
    let file = std::fs::metadata(root.path(installed::SITE_FILE)).ok()?;
    Some(SiteFileVersion {
        inode: file.ino(),
        modified: (file.mtime(), file.mtime_nsec()),
    })
}

fn pid_file(name: &str) -> String {
    format!("{SENDSIGS_OMIT_DIRECTORY}/cias-{name}")
}

/// The process of the daemon `name`, if it is running.
pub fn pid(root: &Sysroot, name: &str) -> Option<Pid> {
    let pid: i32 = root.read_trimmed(&pid_file(name))?.parse().ok()?;
    // Another process may have the number by now.
    let arguments = root.read_trimmed(&format!("/proc/{pid}/cmdline"))?;
    let is_daemon = arguments.split('\0').any(|argument| argument == name);
    (is_daemon && !root.is_in_container(pid)).then_some(Pid::from_raw(pid))
}

/// Runs the `work` of the daemon `name` as soon as the node can vote. After an error it retries in
/// the same process, because init suspends a process that exits too often for minutes.
/// `cias status` shows the error.
pub(crate) fn run(
    root: &Sysroot,
    name: &str,
    work: impl Fn(&VotingNode) -> Result<()>,
) -> Result<()> {
    root.require_root(&format!("cias {name}"))?;
    files::create_dir(&root.path(runtime::RUN_DIR), 0o755)?;
    let runtime_file = |suffix: &str| root.path(&format!("{}/{name}{suffix}", runtime::RUN_DIR));
    let busy = || format!("the {name} of this node runs already: `cias status` shows what it says");
    let _lock = files::try_lock(&runtime_file(".lock"), busy)?;

    files::create_dir(&root.path(SENDSIGS_OMIT_DIRECTORY), 0o755)?;
    files::write(
        &root.path(&pid_file(name)),
        format!("{}\n", std::process::id()),
        0o644,
    )?;

    // SIGTERM only sets a flag, because the election daemon must disarm the watchdog before it
    // exits.
    let is_terminated = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(signal_hook::consts::SIGTERM, is_terminated.clone())?;

    while !startup::is_executable_replaced() && !is_terminated.load(Ordering::Relaxed) {
        let site_version = site_file_version(root);
        let result = read_voting_node(root, is_terminated.clone()).and_then(|node| {
            spawn_change_watcher(&node, site_version);
            work(&node)
        });
        let Err(error) = result else {
            break;
        };

        files::write_if_changed(&runtime_file("-trouble"), format!("{error:#}\n"), 0o644)?;
        std::thread::sleep(POLL_INTERVAL);
    }

    if name == "guard"
        && startup::is_executable_replaced()
        && !is_terminated.load(Ordering::Relaxed)
    {
        return continue_with_new_program();
    }
    Ok(())
}

/// A Master loses its role unless its election daemon is back within a lease, and during an upgrade
/// systemd may be busy for longer than that. So the daemon does not wait for init.
fn continue_with_new_program() -> Result<()> {
    let mut arguments: Vec<_> = std::env::args_os().skip(1).collect();
    arguments.retain(|argument| argument != IN_PLACE_OPTION);
    arguments.push(IN_PLACE_OPTION.into());
    match startup::execute_replacement(&arguments)? {}
}
