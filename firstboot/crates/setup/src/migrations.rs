//! Once no node has release 0.5.0 any more, each takes the new defaults that cut nothing off. It
//! writes them into its own file, so that an administrator's edits on single nodes stay.
//!
//! ONLY-FOR-0.5.0: the wait for the other nodes.

use anyhow::Result;
use cias_cluster::nodes::{self, NodeRow};
use cias_cluster::site_file;
use cias_host::system::{Sysroot, System};
use cias_notify::event::{Event, EventKind};
use cias_site::former_defaults::{self, CLOSED_KEY, ChangedDefault, is_former_release};
use cias_site::installed::{self, SITE_FILE};
use cias_state::role::MasterRole;
use cias_state::step::StepFinding;

/// This node's site file, and the defaults that it should take now.
fn find_due(root: &Sysroot) -> Result<Option<(String, Vec<ChangedDefault>)>> {
    // `cias setup` shows its plan before it installs the file.
    if !root.try_exists(SITE_FILE)? {
        return Ok(None);
    }
    let text = cias_site::load_on_node(&root.path(SITE_FILE))?.text;
    if !former_defaults::are_kept(&text) {
        return Ok(None);
    }
    let mut changes = former_defaults::left_out(&text);
    changes.retain(|change| change.key != CLOSED_KEY);
    Ok((!changes.is_empty() && are_all_upgraded(root)).then_some((text, changes)))
}

/// An unknown version counts as the former one.
fn are_all_upgraded(root: &Sysroot) -> bool {
    let mut members = nodes::read(root).unwrap_or_default();
    members.retain(NodeRow::is_member);
    let is_upgraded = |node: &NodeRow| !node.version.as_deref().is_none_or(is_former_release);
    !members.is_empty() && members.iter().all(is_upgraded)
}

fn describe(change: &ChangedDefault) -> String {
    format!("{} = {} (was {})", change.key, change.new, change.former)
}

pub(crate) fn check_new_defaults(root: &Sysroot) -> Result<StepFinding> {
    let Some((_, changes)) = find_due(root)? else {
        return Ok(StepFinding::done());
    };
    let lines: Vec<String> = changes.iter().map(describe).collect();
    Ok(StepFinding::todo(format!(
        "take the new defaults {}",
        lines.join(", ")
    )))
}

/// Returns whether the site file has changed. Only the Master sends the message.
pub(crate) fn take_new_defaults(system: &System) -> Result<bool> {
    let root = &system.root;
    let Some((text, changes)) = find_due(root)? else {
        return Ok(false);
    };
    let text = former_defaults::write_out(&text, &changes)?;
    site_file::replace(root, &text)?;

    if MasterRole::read(root)?.is_master() {
        let mut remedy = "to keep an old value, set its key with `cias site apply`".to_owned();
        if former_defaults::are_kept(&text) {
            remedy += ". The storage is still open: `cias upgrade --finish` closes it";
        }
        let site = installed::load(root)?;
        let here = cias_notify::local_node(root);
        let subject = "all nodes are upgraded, and new defaults count";
        let lines: Vec<String> = changes.iter().map(describe).collect();
        let event = Event::report(EventKind::Findings, &site, &here, subject, &remedy, &lines);
        cias_notify::send_event(system, &site, event);
    }
    Ok(true)
}
