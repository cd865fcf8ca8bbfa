//! The step *mount `MooseFS` at /mnt/mfs*. The directory below the mount is immutable, so that
//! nothing can be written to it while `MooseFS` is not mounted.

use std::time::Duration;

use anyhow::Result;

use super::super::dialect::Dialect;
use super::super::mount_point::{self, Mounted, POINT, mounted};
use super::super::{MASTER, ask, direct_io, soft_mount};
use super::{Node, Part, point, require_master};
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::System;
use crate::host::wait::Wait;
use crate::state::step::Finding;

/// How long the metadata server may take to answer, on a node that has just found its Master. One
/// attempt to connect can take five seconds.
const ANSWER: Duration = Duration::from_secs(30);

/// How long the metadata server may then refuse mounts. 1.6.27 closes every connection during its
/// first ten seconds (docs/facts.md 18).
const ADMIT: Duration = Duration::from_secs(30);

pub(super) struct Mount;

/// Whether the process behind the mount has exited. Probes only while a metadata server answers,
/// because otherwise even an intact mount would block.
pub(super) fn is_dead(node: &Node, system: &System) -> bool {
    node.net.answers(node.site.network.vip, ask::PORT) && node.net.is_dead(&system.root.path(POINT))
}

/// Whether a soft mount of an earlier release can be replaced now. Without a metadata server it
/// could not be mounted again.
fn can_harden(node: &Node, system: &System) -> bool {
    soft_mount::can_be_replaced(&system.root) && node.net.answers(node.site.network.vip, ask::PORT)
}

/// The error for another file system at the mount point, which an administrator must deal with.
pub(super) fn refuse_other(kind: &str) -> anyhow::Error {
    Class::Refused.error(format!(
        "{POINT}: found a file system of type {kind} mounted there, wanted MooseFS or nothing: \
         `umount {POINT}`"
    ))
}

/// Waits until the metadata server answers.
pub(super) fn await_server(node: &Node, system: &System) -> Result<()> {
    let vip = node.site.network.vip;
    if Wait::new(system.runner, ANSWER).until(|| Ok(node.net.answers(vip, ask::PORT)))? {
        return Ok(());
    }
    Err(Class::TryLater.error(format!(
        "the metadata server does not answer at {MASTER} ({vip}) port {}: power on the \
         Master, or see `cias status` there; it is tried again",
        ask::PORT
    )))
}

fn mount(node: &Node, dialect: &dyn Dialect, system: &System) -> Result<()> {
    // Bind to the node's own address, on the Master too: connections from the VIP break when it
    // moves.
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
    let command = Command::new("mfsmount").args([&path, "-o", &options]);

    // A refusal by the server is retried. A failure to run `mfsmount` is not.
    let mut last_refusal = String::new();
    let is_mounted = Wait::new(system.runner, ADMIT).until(|| {
        let output = system.runner.output(&command)?;
        last_refusal = output.failure();
        Ok(output.code == 0)
    })?;
    if is_mounted {
        return Ok(());
    }

    Err(Class::TryLater.error(format!(
        "the metadata server at {MASTER} does not let this node mount: mfsmount said: \
         {last_refusal}: /etc/mfs/mfsexports.cfg there says who may; it is tried again"
    )))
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
                    "mount {POINT} again, which nothing uses now, so that it waits for a Master \
                     instead of failing"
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
                mount_point::detach(system)?;
            } else if can_harden(node, system) {
                let is_unmounted = mount_point::unmount_if_unused(system)?;
                if !is_unmounted {
                    soft_mount::note_busy(&system.root)?;
                    return Ok(Vec::from_iter(soft_mount::warning(&system.root)));
                }
            } else {
                return Ok(Vec::new());
            }
        }

        // Somebody may have made the directory writable since the earlier step protected it.
        point::close(system)?;
        require_master(&system.root, node.site.network.vip)?;
        await_server(node, system)?;
        mount(node, dialect, system)?;
        Ok(Vec::new())
    }
}
