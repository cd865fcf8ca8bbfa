//! `cias site apply`: gives all nodes a new site file, and may reboot those whose network changes.

use std::io;
use std::path::Path;

use anyhow::{Result, ensure};
use cias_cluster::site_file::logins::LoginChanges;
use cias_host::outcome::ErrorClass;
use cias_site::changes::{ApplyInput, ApplyReport};
use cias_site::{former_defaults, installed};
use cias_state::node::Node;
use cias_state::unfinished;
use cias_state::update::UpdateRecord;

use crate::common::local_node::{Confirmation, LocalNode, confirm};
use crate::common::report::OperationReport;
use crate::settings::apply::SiteChange;
use crate::upgrades::update::reboots::RollingReboot;
pub use crate::upgrades::update::reboots::wait_for_end;

#[derive(Clone, Copy)]
pub struct ApplyOptions {
    pub may_reboot: bool,
    /// Keys may be removed even if that locks the administrator out.
    pub is_forced: bool,
}

/// Applies the site file at `path`, or for `-` what `cias-builder apply` sends.
pub fn run(
    local_node: &LocalNode,
    path: &Path,
    options: ApplyOptions,
    confirmation: Confirmation,
) -> Result<ApplyReport> {
    let root = local_node.root;
    let input = read_input(path)?;
    // ONLY-FOR-0.5.0: such a node may get the file: now, when it joins, or after `cias upgrade --back`.
    let text = former_defaults::for_both_releases(&input.text)?;
    let change = SiteChange::plan(local_node, &text)?;
    if !options.is_forced {
        let logins = LoginChanges::brought_by(root, &change.site)?;
        logins.require_way_in(root, input.login_key.as_deref())?;
    }

    let mut result = ApplyReport::default();
    let mut postponed = OperationReport::default();
    let has_begun_reboots = UpdateRecord::read(root)?.is_some_and(|it| it.only_reboots);
    let mut reboot = None;
    if has_begun_reboots || !change.rebooting_nodes.is_empty() {
        match plan_reboots(local_node, &change, options) {
            Ok(planned) => reboot = Some(planned),
            Err(obstacle) if has_begun_reboots && options.may_reboot => {
                return Err(ErrorClass::TryLater.error(format!(
                    "the reboots of an earlier run cannot go on, so only a run without reboots applies a file: {obstacle:#}"
                )));
            }
            Err(obstacle) => {
                result.awaiting_reboot.clone_from(&change.rebooting_nodes);
                postponed.follow_ups = vec![describe_postponed(&change.rebooting_nodes, &obstacle)];
            }
        }
    }
    result.reboots = reboot.is_some();
    // The nodes' steps do not count, because they also refresh lists whenever a guest has moved.
    result.changed = !change.changed_keys.is_empty()
        || result.reboots
        || unfinished::is_begun(root, local_node.command_line)?;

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
        done.steps.extend(reboot.execute(&with_new_site)?);
        result.goes_on = UpdateRecord::read(root)?.is_some();
    }
    Ok(with_lines(result, done))
}

fn read_input(path: &Path) -> Result<ApplyInput> {
    if path == Path::new("-") {
        // The parser's error might quote a secret.
        return serde_json::from_reader(io::stdin().lock()).map_err(|_| {
            ErrorClass::BadInput.error("the input is cut short, or not from `cias-builder apply` on your workstation: repeat that")
        });
    }
    let loaded = cias_site::load_for_apply(path)?;
    for warning in &loaded.warnings {
        log::warn!("{warning}");
    }
    Ok(ApplyInput {
        text: loaded.text,
        login_key: None,
    })
}

fn plan_reboots(
    local_node: &LocalNode,
    change: &SiteChange,
    options: ApplyOptions,
) -> Result<RollingReboot> {
    ensure!(options.may_reboot, "this run was to reboot no node");
    // ONLY-FOR-0.5.0: that release never gets the new network, so the cluster would not become healthy.
    if let Some(name) = &change.older_node {
        anyhow::bail!("{name} needs `cias upgrade` first");
    }
    RollingReboot::plan(local_node, &change.rebooting_nodes)
}

fn describe_postponed(nodes: &[String], obstacle: &anyhow::Error) -> String {
    let remedy =
        "later run `cias-builder apply` on your workstation, or `cias site apply --reboot`";
    if nodes.is_empty() {
        return format!("the reboots of an earlier run are unfinished: {remedy}");
    }
    format!(
        "the network of {} changes at the next boot ({obstacle:#}): {remedy}, or reboot one node \
         at a time, between `cias maintenance on` and `cias maintenance off`",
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
