//! What waits for the administrator to finish it: a maintenance, an update, or set-aside disks.

use anyhow::Result;
use cias_cluster::peers;
use cias_guests::set_aside;
use cias_guests::takeover::site_maintenance;
use cias_host::system::System;
use cias_state::update::UpdateRecord;
use cias_status_page::problem::{FindingKind, Problem};

use super::{Outcome, ProbedNode};

pub(crate) const MAINTENANCE_PROBLEM: &str = "maintenance";
pub(crate) const SITE_MAINTENANCE_PROBLEM: &str = "site-maintenance";

/// The disks that this node keeps of guests that were restored elsewhere.
pub(super) fn check_set_aside_disks(system: &System, node: &ProbedNode) -> Result<Outcome> {
    let copies = set_aside::on_node(system, &node.identity.name)?;
    Ok(Some(
        copies
            .iter()
            .map(|copy| {
                Problem::of_kind(
                    FindingKind::SetAside,
                    format!("set-aside:{}", copy.name),
                    copy.describe(&system.root),
                )
            })
            .collect(),
    ))
}

/// An update that has stopped. Its node is in maintenance, and so raises no alarm even if it is dead.
pub(super) fn check_update(system: &System, node: &ProbedNode) -> Result<Outcome> {
    if !node.is_master {
        return Ok(Some(Vec::new()));
    }
    let finding = UpdateRecord::read(&system.root)?.and_then(|record| {
        let problem = Problem::of_kind(FindingKind::Release, "update", record.problem()?);
        Some(problem.with_command(record.command()))
    });
    Ok(Some(Vec::from_iter(finding)))
}

/// A maintenance of the whole site, which is easily forgotten.
#[expect(clippy::unnecessary_wraps, reason = "the signature of every probe")]
pub(super) fn check_site_maintenance(system: &System, _: &ProbedNode) -> Result<Outcome> {
    if !site_maintenance::is_active(&system.root) {
        return Ok(Some(Vec::new()));
    }
    let message =
        "the site is in maintenance, so that no guest of a failed node is started elsewhere";
    Ok(Some(vec![
        Problem::of_kind(
            FindingKind::SiteMaintenance,
            SITE_MAINTENANCE_PROBLEM,
            message,
        )
        .with_command("cias maintenance off --site"),
    ]))
}

/// A node's maintenance is pending, so a forgotten one becomes a warning.
pub(super) fn check_maintenance(system: &System, _: &ProbedNode) -> Result<Outcome> {
    let mut problems = Vec::new();
    for peer in peers::all(&system.root)?
        .iter()
        .filter(|it| it.in_maintenance)
    {
        let name = &peer.name;
        let message =
            format!("{name} is still out of service: `cias maintenance off` there ends that");
        problems.push(super::pending(
            format!("{MAINTENANCE_PROBLEM}:{name}"),
            message,
        ));
    }
    Ok(Some(problems))
}
