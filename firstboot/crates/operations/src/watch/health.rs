//! Has the originals of damaged chunks kept, and reports a health monitor that has stopped.

use anyhow::Result;
use cias_guests::takeover::site_maintenance;
use cias_health::probes::damage::MISSING_CHUNKS_PROBLEM;
use cias_health::probes::{Pace, ProbedNode, storage};
use cias_host::files;
use cias_notify::event::EventKind;

use super::{SITE_MAINTENANCE_MESSAGE, WatchPass};
use crate::common::report::OperationReport;
use crate::storage::repair;

/// The problems for which the nodes last kept the originals of damaged chunks.
const KEPT_DAMAGE_FILE: &str = "/run/cias/kept-damage";

/// A single run may fall into a restart of the collector.
const RUNS_UNTIL_MAIL: u32 = 2;

pub(super) fn check(pass: &WatchPass) -> Result<OperationReport> {
    let local_node = pass.local_node;
    if site_maintenance::is_active(local_node.root) {
        return Ok(pass.idle(SITE_MAINTENANCE_MESSAGE));
    }
    let node = ProbedNode::read(local_node.root, local_node.site.clone(), Pace::Patient)?;
    if !node.is_master {
        return pass.reset("the Master watches the health of all nodes");
    }

    let mut steps = Vec::from_iter(report_stopped_monitor(pass)?);
    match keep_damaged_copies(pass, &node) {
        Ok(damage) => steps.extend(damage),
        Err(error) => log::warn!("watch health: the damaged copies could not be kept: {error:#}"),
    }
    Ok(if steps.is_empty() {
        pass.idle("nothing new is to be done")
    } else {
        OperationReport::from_steps(steps)
    })
}

/// The Master's monitor reports those of the other nodes, but cannot report its own end.
fn report_stopped_monitor(pass: &WatchPass) -> Result<Option<String>> {
    let Err(error) = cias_health::read_fresh(pass.local_node.root) else {
        pass.save_state(&())?;
        return Ok(None);
    };

    let runs = pass.load_state::<u32>().saturating_add(1);
    if pass.may_act && runs == RUNS_UNTIL_MAIL {
        pass.local_node.notify(
            EventKind::Findings,
            "the site's health is not watched",
            "`cias doctor` still checks it",
            &[error.to_string()],
        );
    }
    pass.save_state(&runs)?;
    Ok(Some(error.to_string()))
}

/// Has the nodes keep the originals whenever the damage has changed, and then returns the damage.
fn keep_damaged_copies(pass: &WatchPass, node: &ProbedNode) -> Result<Vec<String>> {
    let problems = storage::check_chunks(pass.local_node.system, node)?.unwrap_or_default();
    let damage: Vec<String> = problems
        .into_iter()
        .filter(|it| it.name() == MISSING_CHUNKS_PROBLEM && it.state.needs_attention())
        .map(|it| it.message)
        .collect();
    let text = damage.join("\n");
    let record = pass.local_node.root.path(KEPT_DAMAGE_FILE);
    if files::has_content(&record, &text, 0o644) {
        return Ok(Vec::new());
    }

    if pass.may_act {
        if !damage.is_empty() {
            repair::keep_originals(pass.local_node)?;
        }
        files::write(&record, text, 0o644)?;
    }
    Ok(damage)
}
