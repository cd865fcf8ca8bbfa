//! `cias site apply`: gives all nodes a new site file, and then reboots those whose network changes.

use std::io;
use std::path::Path;

use anyhow::{Context, Result};
use cias_cluster::site_file::{self, logins::LoginChanges};
use cias_site::changes::ApplyReport;
use cias_site::{former_defaults, installed};
use cias_state::node::Node;
use cias_state::unfinished;
use cias_state::update::UpdateRecord;

use crate::common::local_node::{Confirmation, LocalNode, confirm};
use crate::common::report::OperationReport;
use crate::settings::apply::SiteChange;
use crate::upgrades::update::reboots::{self, RollingReboot};

pub struct ApplyOptions<'a> {
    pub puts_off_reboots: bool,
    /// Keys may be removed even if that locks the administrator out.
    pub is_forced: bool,
    /// The fingerprint of the SSH key with which the administrator has logged in.
    pub login_key: Option<&'a str>,
}

/// Applies the site file at `path`, or for `-` the complete one on standard input.
pub fn run(
    local_node: &LocalNode,
    path: &Path,
    options: &ApplyOptions,
    confirmation: Confirmation,
) -> Result<ApplyReport> {
    let root = local_node.root;
    // ONLY-FOR-0.5.0: such a node may get the file: now, when it joins, or after `cias upgrade --back`.
    let text = former_defaults::for_both_releases(&read_text(path)?)?;
    let change = SiteChange::plan(local_node, &text)?;
    if !options.is_forced {
        let logins = LoginChanges::brought_by(root, &site_file::parse(root, &text)?)?;
        logins.require_way_in(root, options.login_key)?;
    }

    let mut result = ApplyReport::default();
    let mut postponed = OperationReport::default();
    let reboot = match plan_reboots(local_node, &change.rebooting_nodes, options) {
        Ok(reboot) => reboot,
        Err(obstacle) => {
            result.awaiting_reboot.clone_from(&change.rebooting_nodes);
            postponed.follow_ups = vec![describe_postponed(&change.rebooting_nodes, &obstacle)];
            None
        }
    };
    result.reboots = reboot.is_some();
    result.changed =
        change.has_work || result.reboots || unfinished::is_begun(root, local_node.command_line)?;

    let mut plan = change.plan.clone();
    plan.append(reboot.as_ref().map_or_default(|it| it.plan.clone()));
    plan.append(postponed.clone());
    if !confirm(confirmation, &plan, "yes")? {
        return Ok(with_lines(result, plan));
    }

    let mut done = change.execute(local_node)?;
    done.append(postponed);
    if let Some(reboot) = reboot {
        // From here on, the record of the turns shows what is left.
        unfinished::end(root, local_node.command_line)?;
        let with_new_site = LocalNode {
            node: Node::new(root, installed::load(root)?, local_node.identity.clone()),
            ..*local_node
        };
        done.append(reboot.execute(&with_new_site)?);
        result.goes_on = UpdateRecord::read(root)?.is_some();
    }
    Ok(with_lines(result, done))
}

/// `cias site wait`: follows a run whose caller has lost its connection.
pub fn wait(local_node: &LocalNode) -> Result<ApplyReport> {
    reboots::wait_for_end(local_node)?;
    Ok(ApplyReport::default())
}

fn read_text(path: &Path) -> Result<String> {
    if path == Path::new("-") {
        return io::read_to_string(io::stdin()).context("reading the site file");
    }
    let loaded = cias_site::load_for_apply(path)?;
    for warning in &loaded.warnings {
        log::warn!("{warning}");
    }
    Ok(loaded.text)
}

fn plan_reboots(
    local_node: &LocalNode,
    nodes: &[String],
    options: &ApplyOptions,
) -> Result<Option<RollingReboot>> {
    let reboot = RollingReboot::plan(local_node, nodes)?;
    anyhow::ensure!(
        reboot.is_none() || !options.puts_off_reboots,
        "the reboots are put off"
    );
    Ok(reboot)
}

fn describe_postponed(nodes: &[String], obstacle: &anyhow::Error) -> String {
    if nodes.is_empty() {
        return format!("an earlier run's reboots cannot be finished now: {obstacle:#}");
    }
    format!(
        "the network of {} changes at the next boot: apply the file again later, or reboot one node \
         at a time, between `cias maintenance on` and `cias maintenance off` ({obstacle:#})",
        nodes.join(", ")
    )
}

fn with_lines(result: ApplyReport, lines: OperationReport) -> ApplyReport {
    ApplyReport {
        steps: lines.steps,
        left: lines.follow_ups,
        ..result
    }
}
