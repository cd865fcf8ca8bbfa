//! The step *mount `MooseFS` at /mnt/mfs*. The directory below the mount is immutable, so that
//! nothing can be written to it while `MooseFS` is not mounted.

use std::time::Duration;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, Runner};
use cias_host::system::System;
use cias_host::wait::{POLL_INTERVAL, Wait};
use cias_platform::init;
use cias_state::step::StepFinding;

use super::super::dialect::Dialect;
use super::super::mount_point::{self, MFS_MOUNT_POINT, MountState, mount_state};
use super::super::{MASTER_HOSTNAME, direct_io, locality, noexec, old_mount, open_mounts};
use super::{MooseFsNode, MooseFsStep, protect, require_master_hostname};
use crate::moosefs::protocol;

/// How often a node that has just found its Master tries to reach the metadata server: for 20 s if
/// the port is closed, and for minutes if the Master is unreachable.
const SERVER_ATTEMPTS: u32 = 41;

/// How long the metadata server may then refuse mounts. 1.6.27 closes every connection during its
/// first ten seconds (docs/dev/facts.md 18).
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) const MOUNT_MOOSEFS: MooseFsStep = MooseFsStep {
    name: "mount MooseFS at /mnt/mfs",
    check,
    apply,
};

/// Whether the process behind the mount has exited. Probes only while a metadata server answers,
/// because otherwise even an intact mount would block.
pub(super) fn is_mount_dead(node: &MooseFsNode, system: &System) -> bool {
    node.is_server_up() && node.probe.is_mount_dead(&system.root.path(MFS_MOUNT_POINT))
}

/// Whether an old mount can be replaced now. Without a metadata server it
/// could not be mounted again.
fn can_replace_old_mount(node: &MooseFsNode, system: &System) -> bool {
    old_mount::can_be_replaced(&system.root) && node.is_server_up()
}

/// The error for another file system at the mount point, which an administrator must deal with.
pub(super) fn foreign_mount_error(kind: &str) -> anyhow::Error {
    ErrorClass::Refused.error(format!(
        "{MFS_MOUNT_POINT}: another file system of type {kind} is mounted there: free it for \
         MooseFS with `umount {MFS_MOUNT_POINT}`"
    ))
}

/// Whether `probe` succeeds in at most `attempts` calls, [`POLL_INTERVAL`] apart.
///
/// This counts attempts instead of watching a deadline, because a probe fails at once if the port
/// is closed, but takes up to five seconds if the Master is still booting or overloaded. Such a
/// Master is worth minutes of waiting: after a failure the agent retries only with growing delays.
pub(super) fn succeeds_within(
    runner: &dyn Runner,
    attempts: u32,
    mut probe: impl FnMut() -> bool,
) -> Result<bool> {
    for attempt in 0..attempts {
        if attempt > 0 {
            runner.sleep(POLL_INTERVAL)?;
        }
        if probe() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Waits until the metadata server answers.
pub(super) fn wait_for_metadata_server(node: &MooseFsNode, system: &System) -> Result<()> {
    let vip = node.site.network.vip;
    if succeeds_within(system.runner, SERVER_ATTEMPTS, || node.is_server_up())? {
        return Ok(());
    }
    Err(ErrorClass::TryLater.error(format!(
        "the metadata server does not answer at {MASTER_HOSTNAME} ({vip}) port {}: power on the \
         Master, or see `cias status` there; it is tried again",
        protocol::MASTER_CLIENT_PORT
    )))
}

fn mount(node: &MooseFsNode, dialect: &Dialect, system: &System) -> Result<()> {
    // Bind to the node's own address, on the Master too: connections from the VIP break when it
    // moves.
    let common = format!(
        "mfsmaster={MASTER_HOSTNAME},mfsport={},mfsbind={}",
        protocol::MASTER_CLIENT_PORT,
        node.identity.address
    );
    let label = locality::own_label(dialect, node);
    let own_copies_first = label.map(|label| format!("mfspreflabels={label}"));
    let mut options = vec![common.as_str(), old_mount::RETRY_FOREVER];
    options.extend(dialect.mount_options);
    options.extend(own_copies_first.as_deref());
    options.extend(direct_io::mount_option(&system.root, dialect));
    options.extend(noexec::mount_option(&system.root, &node.site));
    let options = options.join(",");

    open_mounts::forget_open_mount(&system.root)?;
    old_mount::mark_current(&system.root, dialect)?;
    let path = system.root.path(MFS_MOUNT_POINT).display().to_string();
    let command = Command::new("mfsmount").args([&path, "-o", &options]);
    let command = init::detached(&system.root, "mfsmount", command);

    // A refusal by the server is retried. A failure to run `mfsmount` is not.
    let mut last_refusal = String::new();
    let is_mounted = Wait::new(system.runner, ADMISSION_TIMEOUT).until(|| {
        let output = system.runner.output(&command)?;
        last_refusal = output.failure();
        Ok(output.code == 0)
    })?;
    if is_mounted {
        return Ok(());
    }

    Err(ErrorClass::TryLater.error(format!(
        "the metadata server at {MASTER_HOSTNAME} does not let this node mount: mfsmount said: \
         {last_refusal}: /etc/mfs/mfsexports.cfg there says who may; it is tried again"
    )))
}

pub(super) fn check(node: &MooseFsNode, _: &Dialect, system: &System) -> Result<StepFinding> {
    match mount_state(&system.root) {
        MountState::MooseFs if is_mount_dead(node, system) => {
            return Ok(StepFinding::todo(format!(
                "unmount {MFS_MOUNT_POINT}, whose mfsmount has ended, and mount MooseFS there \
                 again"
            )));
        }
        MountState::MooseFs if can_replace_old_mount(node, system) => {
            let reason = if open_mounts::predates_password(&system.root) {
                "it was mounted without a password"
            } else {
                "an earlier release has mounted it"
            };
            return Ok(StepFinding::todo(format!(
                "mount {MFS_MOUNT_POINT} again, which nothing uses now, because {reason}"
            )));
        }
        MountState::MooseFs => {
            let warnings = Vec::from_iter(old_mount::warning(&system.root));
            return Ok(StepFinding::warnings(warnings));
        }
        MountState::Other(kind) => return Err(foreign_mount_error(&kind)),
        MountState::Nothing => {}
    }

    let mut todo = Vec::new();
    if !protect::is_immutable(system)? {
        todo.push(protect::PROTECT_TODO.to_owned());
    }
    todo.push(format!("mount MooseFS at {MFS_MOUNT_POINT}"));
    Ok(StepFinding {
        todo,
        warnings: Vec::new(),
    })
}

fn apply(node: &MooseFsNode, dialect: &Dialect, system: &System) -> Result<Vec<String>> {
    if mount_state(&system.root) == MountState::MooseFs {
        if is_mount_dead(node, system) {
            mount_point::detach(system)?;
        } else if can_replace_old_mount(node, system) {
            let is_unmounted = mount_point::unmount_if_unused(system)?;
            if !is_unmounted {
                old_mount::mark_busy(&system.root)?;
                return Ok(Vec::from_iter(old_mount::warning(&system.root)));
            }
        } else {
            // Somebody has opened a file since the check, perhaps only the write probe.
            return Err(ErrorClass::TryLater.error(format!(
                "{MFS_MOUNT_POINT} is in use again, or its Master does not answer; it is tried again"
            )));
        }
    }

    // Somebody may have made the directory writable since the earlier step protected it.
    protect::make_immutable(system)?;
    require_master_hostname(&system.root, node.site.network.vip)?;
    wait_for_metadata_server(node, system)?;
    mount(node, dialect, system)?;
    Ok(Vec::new())
}

#[cfg(test)]
mod tests {
    use cias_platform::programs::Fake;
    use cias_state::role::MasterRole;

    use super::super::testing::{context, fake_node, fake_runner, provision};
    use super::*;
    use crate::moosefs::dialect::V4;

    #[test]
    fn a_mount_that_cannot_be_replaced_after_all_is_tried_again() {
        let world = fake_node(&V4);
        provision(&world, true);
        let (node, fake) = (context(&world, MasterRole::Founder), fake_runner(&world));

        let error = apply(&node, &V4, &fake.on(world.tree.root())).unwrap_err();

        assert_eq!(ErrorClass::of(&error), ErrorClass::TryLater);
    }

    #[test]
    fn slow_probes_extend_the_wait_and_fast_ones_do_not() {
        for (probe_seconds, succeeds, waited_seconds) in [(0, false, 20), (5, true, 120)] {
            let fake = Fake::default();
            let is_up_after_two_minutes = || {
                fake.sleep(Duration::from_secs(probe_seconds)).unwrap();
                fake.time_slept() >= Duration::from_mins(2)
            };

            let result = succeeds_within(&fake, 41, is_up_after_two_minutes).unwrap();

            assert_eq!(
                (result, fake.time_slept().as_secs()),
                (succeeds, waited_seconds)
            );
        }
    }
}
