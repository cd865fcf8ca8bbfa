//! `cias upgrade --finish`: applies the new defaults that can cut something off.

use std::collections::BTreeSet;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_site::former_defaults::{self, is_former_release};
use cias_site::installed::SITE_FILE;
use cias_state::unfinished;

use crate::common::local_node::{Confirmation, LocalNode};
use crate::common::report::OperationReport;
use crate::common::request;
use crate::settings::apply;

/// Applies this node's site file with all new defaults written out.
pub fn run(local_node: &LocalNode, confirmation: Confirmation) -> Result<OperationReport> {
    let text = local_node.read_site_text()?;
    let text = former_defaults::write_out(&text, &former_defaults::left_out(&text))?;

    let mut changed_keys = BTreeSet::new();
    for peer in local_node.refresh_peers()? {
        let version = local_node.request(&peer, request::GetVersions)?.installed;
        if is_former_release(&version) {
            return Err(ErrorClass::Refused.error(format!(
                "{} still has {version}: run `cias upgrade` with the new cias-firstboot first",
                peer.name
            )));
        }
        let difference = local_node.request(&peer, request::CompareSiteFile(text.clone()))?;
        changed_keys.extend(difference.changed_keys);
    }

    let (new_defaults, other_keys): (Vec<_>, Vec<_>) = changed_keys
        .iter()
        .partition(|key| former_defaults::has_changed(key));

    // An interrupted run may have given the last node the file, without applying it there.
    if !unfinished::is_begun(local_node.root, local_node.command_line)? && new_defaults.is_empty() {
        return Ok(OperationReport::from_steps([
            "all new defaults count already",
        ]));
    }
    if let Some(key) = other_keys.first() {
        return Err(ErrorClass::Refused.error(format!(
            "the nodes' site files differ in {key}: give them the right one with `cias site apply`"
        )));
    }
    apply::apply_text(local_node, &text, confirmation)
}

/// Refuses a `version` to which this node's site file would mean something else, such as open storage.
pub(super) fn require_same_meaning(local_node: &LocalNode, version: &str) -> Result<()> {
    let text = local_node.read_site_text()?;
    if !is_former_release(version) || former_defaults::keep(&text) == text {
        return Ok(());
    }
    Err(ErrorClass::Refused.error(format!(
        "release {version} has other defaults: `cias site apply {SITE_FILE}` writes today's into the file"
    )))
}
