//! The step *mount `MooseFS` at /mnt/mfs*. The folder below the mount is immutable, so that nothing can be
//! written to it while `MooseFS` is not mounted.

use std::time::Duration;

use anyhow::Result;

use super::super::dialect::Dialect;
use super::super::{MASTER, ask, direct_io, soft_mount};
use super::{Node, Part, point, require_master};
use crate::host::mounts;
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::host::wait::await_until;
use crate::services::moosefs::shutdown;
use crate::state::step::Finding;

/// Where it is mounted.
pub const POINT: &str = "/mnt/mfs";

/// How long the metadata server may take to answer, on a node that has just found its Master.
const ANSWER: Duration = Duration::from_secs(20);

/// How long it may then refuse mounts: 1.6.27 closes every connection for its first ten seconds
/// (docs/facts.md 18).
const ADMIT: Duration = Duration::from_secs(30);

pub(super) struct Mount;

/// What is mounted at [`POINT`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mounted {
    /// Nothing.
    Nothing,
    /// `MooseFS`.
    MooseFs,
    /// Another file system, of this type.
    Other(String),
}

/// What the kernel says is mounted at [`POINT`]. The last mount counts, because it hides the others.
pub fn mounted(root: &Sysroot) -> Mounted {
    let Some(mount) = mounts::all(root)
        .into_iter()
        .rfind(|mount| mount.point == POINT)
    else {
        return Mounted::Nothing;
    };
    // 3.0 and 4 put `mfs#` before the source. Kernel 2.6.32 shows it so, and current ones escape the `#`.
    let has_prefix = ["mfs#", "mfs\\043"]
        .iter()
        .any(|prefix| mount.source.starts_with(prefix));
    let is_ours = mount.kind == "fuse.mfs" || mount.kind == "fuse" && has_prefix;
    if is_ours {
        Mounted::MooseFs
    } else {
        Mounted::Other(mount.kind)
    }
}

/// Is this mount point read-only? The kernel remounts a file system so when it finds errors.
pub(super) fn is_read_only(root: &Sysroot, point: &str) -> bool {
    mounts::all(root)
        .iter()
        .rfind(|mount| mount.point == point)
        .is_some_and(|mount| mount.is_read_only)
}

/// Has the process behind the mount ended? Asked only while a metadata server answers: otherwise an intact
/// mount would block.
pub(super) fn is_dead(node: &Node, system: &System) -> bool {
    node.net.answers(node.site.network.vip, ask::PORT) && node.net.is_dead(&system.root.path(POINT))
}

/// Can a mount of an earlier release be replaced now? Without a metadata server there would be no new one.
fn can_harden(node: &Node, system: &System) -> bool {
    soft_mount::can_be_replaced(&system.root) && node.net.answers(node.site.network.vip, ask::PORT)
}

/// The error for another file system at the mount point: a person must decide about it.
pub(super) fn refuse_other(kind: &str) -> anyhow::Error {
    Class::Refused.error(format!("{POINT}: found a file system of type {kind} mounted there, wanted MooseFS or nothing: `umount {POINT}`"))
}

/// Waits until the metadata server answers.
pub(super) fn await_server(node: &Node, system: &System) -> Result<()> {
    let vip = node.site.network.vip;
    let look = || node.net.answers(vip, ask::PORT).then_some(());
    await_until(system.runner, ANSWER, look)?.ok_or_else(|| {
        Class::TryLater.error(format!(
            "the metadata server does not answer at {MASTER} ({vip}) port {}: switch the Master on, or see `cias status` there; it is tried again",
            ask::PORT
        ))
    })
}

fn mount(node: &Node, dialect: &dyn Dialect, system: &System) -> Result<()> {
    // From the node's own address, on the Master too: connections from the role address break when it moves.
    let common = format!(
        "mfsmaster={MASTER},mfsport={},mfsbind={}",
        ask::PORT,
        node.place.address
    );
    let mut options = vec![common.as_str(), soft_mount::RETRY_FOREVER];
    options.extend(dialect.mount_options());
    options.extend(direct_io::mount_option(&system.root, dialect));
    let options = options.join(",");

    soft_mount::note_hard(&system.root)?;
    let path = system.root.path(POINT).display().to_string();
    let mut said = String::new();
    let mut try_it = || -> Result<bool> {
        let output = system
            .runner
            .output(&Command::new("mfsmount").args([&path, "-o", &options]))?;
        said = output.failure();
        Ok(output.code == 0)
    };
    // A refusal is tried again, an error is not.
    let ended = await_until(system.runner, ADMIT, || match try_it() {
        Ok(false) => None,
        Ok(true) => Some(Ok(())),
        Err(error) => Some(Err(error)),
    })?;
    ended.unwrap_or_else(|| {
        Err(Class::TryLater.error(format!(
            "the metadata server at {MASTER} does not let this node mount: mfsmount said: {said}: /etc/mfs/mfsexports.cfg there says who may; it is tried again"
        )))
    })
}

impl Part for Mount {
    fn name(&self) -> &'static str {
        "mount MooseFS at /mnt/mfs"
    }

    fn check(&self, node: &Node, _: &dyn Dialect, system: &System) -> Result<Finding> {
        match mounted(&system.root) {
            Mounted::MooseFs if is_dead(node, system) => {
                return Ok(Finding::todo(format!(
                    "unmount {POINT}, whose mfsmount has ended, and mount MooseFS there again"
                )));
            }
            Mounted::MooseFs if can_harden(node, system) => {
                return Ok(Finding::todo(format!(
                    "mount {POINT} again, which nothing uses now, so that it waits for a Master instead of failing"
                )));
            }
            Mounted::MooseFs => {
                let warnings = Vec::from_iter(soft_mount::warning(&system.root));
                return Ok(Finding {
                    todo: Vec::new(),
                    warnings,
                });
            }
            Mounted::Other(kind) => return Err(refuse_other(&kind)),
            Mounted::Nothing => {}
        }
        let mut todo = Vec::new();
        if !point::is_closed(system)? {
            todo.push(point::CLOSE.to_owned());
        }
        todo.push(format!("mount MooseFS at {POINT}"));
        Ok(Finding {
            todo,
            warnings: Vec::new(),
        })
    }

    fn apply(&self, node: &Node, dialect: &dyn Dialect, system: &System) -> Result<Vec<String>> {
        if mounted(&system.root) == Mounted::MooseFs {
            if is_dead(node, system) {
                shutdown::detach(system)?;
            } else if !can_harden(node, system) {
                return Ok(Vec::new());
            } else if !shutdown::unmount_if_unused(system)? {
                soft_mount::note_busy(&system.root)?;
                return Ok(Vec::from_iter(soft_mount::warning(&system.root)));
            }
        }
        // Again, because somebody may have opened the folder since.
        point::close(system)?;
        require_master(&system.root, node.site.network.vip)?;
        await_server(node, system)?;
        mount(node, dialect, system)?;
        Ok(Vec::new())
    }
}
