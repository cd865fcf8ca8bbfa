//! Reports the hooks that have failed or were interrupted: each node its own, and the Master those
//! of the cluster.

use anyhow::Result;
use cias_hooks::HookState;
use cias_host::system::System;
use cias_site::hooks::HookScope;
use cias_status_page::problem::{FindingKind, Problem};

use super::{Outcome, ProbedNode};

pub(super) fn check(system: &System, node: &ProbedNode) -> Result<Outcome> {
    if node.site.hooks.is_empty() {
        return Ok(None);
    }
    let mut findings = Vec::new();
    for status in cias_hooks::statuses(&system.root, &node.site)? {
        let is_reported_here = match status.once_per {
            HookScope::Node => status.node.as_ref() == Some(&node.identity.name),
            HookScope::Cluster => node.is_master,
        };
        if is_reported_here && matches!(status.state, HookState::Failed | HookState::Interrupted) {
            let log = cias_hooks::log_file(&status.hook);
            let message = format!(
                "{}; read {log} there before you repeat it",
                status.describe()
            );
            let remedy = format!("cias hook run {}", status.hook);
            findings.push(
                Problem::of_kind(FindingKind::Hook, format!("hook:{}", status.hook), message)
                    .with_command(remedy),
            );
        }
    }
    Ok(Some(findings))
}
