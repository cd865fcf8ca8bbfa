//! Whether this node can make a synced write to `MooseFS`.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_status_page::promises::Problem;
use cias_storage::moosefs::chunks::{ChunkserverUsage, MetadataClient};
use cias_storage::moosefs::daemon::services_were_stopped;
use cias_storage::moosefs::mount_point::{MFS_MOUNT_POINT, is_moosefs_mounted};
use cias_storage::moosefs::{full, old_mount};
use cias_storage::recovery::hold::{self, RECOVERING_MARKER};

use super::{CachedMetadataClient, Check, Outcome, ProbedNode, WRITE_PROBE, failed, pending};

/// The monitor keeps the deadline. A writer that is killed leaves its chunk, and hangs all the same.
const WRITER_TIMEOUT: Duration = Duration::from_hours(24);

#[derive(Default)]
pub(super) struct SyncedWrite(CachedMetadataClient);

impl Check for SyncedWrite {
    /// Starts no write that is bound to wait, as during a takeover.
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome> {
        let root = &system.root;
        let not_tried = |reason| {
            let message = format!("no write is tried while {reason}");
            Ok(Some(vec![pending(WRITE_PROBE, message)]))
        };
        if services_were_stopped(root) {
            return not_tried("MooseFS is stopped on this node");
        }
        let Some(chunkservers) = self.0.query(root, node, MetadataClient::usage)? else {
            return Ok(None);
        };
        if !is_moosefs_mounted(root) {
            let reason = hold::explanation(root, &node.site);
            bail!("{}", reason.as_deref().unwrap_or("it is not mounted"));
        }

        // A probe would make a mount that is to be replaced look busy.
        let awaits_remount = old_mount::has_known_faults(root) && old_mount::can_be_replaced(root);
        if node.is_setting_up || awaits_remount {
            return not_tried("this node is being set up");
        }
        ensure!(
            chunkservers.iter().any(|it| it.is_connected && it.size > 0),
            "no chunkserver has a working disk"
        );

        let obstacle = obstacle_to_write(root, &chunkservers);

        let writer = Command::new("cias-firstboot")
            .arg("write-probe")
            .args(obstacle.map(|_| "--dry-run"));
        let output = system.runner.output(&writer.timeout(WRITER_TIMEOUT))?;
        ensure!(output.code == 0, "{}", output.stderr_summary());
        obstacle.map_or(Ok(Some(Vec::new())), not_tried)
    }
}

fn obstacle_to_write(root: &Sysroot, chunkservers: &[ChunkserverUsage]) -> Option<&'static str> {
    if root.exists(RECOVERING_MARKER) {
        return Some("the site is being recovered");
    }
    if chunkservers.iter().any(full::is_full) {
        return Some("the data disks of a node are full");
    }

    (super::members::hears_master(root) == Some(false)).then_some("there is no Master")
}

pub(super) fn failure(reason: &str) -> Problem {
    let message = format!("a synced write to {MFS_MOUNT_POINT} does not succeed: {reason}");
    failed(WRITE_PROBE, message).with_command("cias doctor --patient")
}
