//! Reports recovery bundles that are out of date, and a recovery that is not finished.

use anyhow::Result;
use cias_host::system::System;
use cias_status_page::problem::{FindingKind, Problem, RECOVERY_PROBLEM};
use cias_status_page::promises::PromiseState;
use cias_storage::moosefs::mount_point::is_moosefs_mounted;
use cias_storage::recovery::hold::{self, RECOVERING_MARKER};
use cias_storage::recovery::status;

use super::ProbedNode;

pub(super) fn check_bundles(system: &System, node: &ProbedNode) -> Result<Option<Problem>> {
    let mut messages = status::problems(&system.root)?;
    if system.root.try_exists(RECOVERING_MARKER)? {
        messages.push(format!(
            "it writes no recovery bundles until `cias recover` on {} has finished",
            node.site.describe_founder()
        ));
    }
    Ok(super::joined(FindingKind::Disk, "bundle", &messages))
}

/// Finds that `MooseFS` is kept off this node's disks until the site is recovered.
pub(super) fn check_hold(system: &System, node: &ProbedNode) -> Option<Problem> {
    if is_moosefs_mounted(&system.root) {
        return None;
    }
    let reason = hold::explanation(&system.root, &node.site)?;
    Some(
        Problem::of_kind(FindingKind::Mount, RECOVERY_PROBLEM, reason)
            .with_state(PromiseState::Failed)
            .with_command("cias recover --dry-run"),
    )
}
