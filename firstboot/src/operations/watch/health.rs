//! Mails what the doctor finds. The Master reports for all nodes. A node that cannot reach it
//! reports its own findings.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use anyhow::Result;
use cias_host::files;

use super::{SITE_MAINTENANCE_MESSAGE, WatchPass};
use crate::diagnostics::doctor::{self, Finding};
use crate::master::elector::view::ElectorView;
use crate::master::guests::site_maintenance;
use crate::notify::deduplication_key;
use crate::notify::event::EventKind;
use crate::operations::repair;
use crate::operations::report::OperationReport;
use crate::state::journal;
use crate::state::role::{MasterRole, is_voting};

/// A finding is mailed once this many checks in a row have it. A booting node has many for a
/// moment.
const CHECKS_UNTIL_MAIL: u32 = 2;

/// After so many checks, which are 12 hours, one mail says that the site is still in maintenance.
const CHECKS_UNTIL_REMINDER: u32 = 144;

/// The findings for which the nodes last kept the originals of damaged chunks.
const KEPT_DAMAGE_FILE: &str = "/run/cias/kept-damage";

pub(super) fn check(pass: &WatchPass) -> Result<OperationReport> {
    let local_node = pass.local_node;
    let root = pass.local_node.root;
    let is_master =
        MasterRole::of(root, journal::read(root)?.and_then(|state| state.role)).is_master();
    let hears_no_master =
        is_voting(root) && ElectorView::read_fresh(root).is_none_or(|view| view.leader().is_none());
    if !is_master && !hears_no_master {
        pass.save_state(&())?;
        return Ok(pass.idle("the Master watches the health of all nodes"));
    }
    if site_maintenance::is_active(root) {
        return remind_of_site_maintenance(pass);
    }

    let mut findings = doctor::examine(root, &local_node.site)?;
    findings.retain(|finding| is_master || finding.node == local_node.identity.name);
    findings.retain(|finding| !finding.is_mailed);

    let key_of = |finding: &Finding| {
        format!(
            "{} {} {:?}",
            finding.node,
            deduplication_key(&finding.message),
            finding.remedy
        )
    };
    let previous_counts: BTreeMap<String, u32> = pass.load_state();
    let count_of = |finding: &Finding| {
        // Damage does not pass by itself, and a guest may hang on it.
        let first = if finding.is_damaged_file() {
            CHECKS_UNTIL_MAIL
        } else {
            1
        };
        previous_counts
            .get(&key_of(finding))
            .map_or(first, |count| count.saturating_add(1))
    };
    let new_findings: Vec<String> = findings
        .iter()
        .filter(|finding| count_of(finding) == CHECKS_UNTIL_MAIL)
        .flat_map(Finding::lines)
        .collect();

    for finding in &findings {
        let checks = count_of(finding);
        let verdict = match checks.cmp(&CHECKS_UNTIL_MAIL) {
            Ordering::Less => "may be transient",
            Ordering::Equal => "is mailed",
            Ordering::Greater => "was mailed before",
        };
        log::debug!(
            "watch health: seen {checks} times in a row, so it {verdict}: {}: {}",
            finding.node,
            finding.message
        );
    }
    if pass.may_act && !new_findings.is_empty() {
        log::info!(
            "watch health: mails the findings that {CHECKS_UNTIL_MAIL} checks in a row have seen"
        );
        local_node.notify(
            EventKind::Findings,
            "the doctor has found something",
            "`cias doctor` shows all findings as they are now",
            &new_findings,
        );
    }

    let counts: BTreeMap<_, _> = findings
        .iter()
        .map(|finding| (key_of(finding), count_of(finding)))
        .collect();
    pass.save_state(&counts)?;
    if let Err(error) = keep_damaged_copies(pass, &findings) {
        log::warn!("watch health: the damaged copies could not be kept: {error:#}");
    }
    Ok(if new_findings.is_empty() {
        pass.idle("nothing new is to be mailed")
    } else {
        OperationReport::from_steps(new_findings)
    })
}

/// Has the nodes keep the originals, whenever the damage has changed.
fn keep_damaged_copies(pass: &WatchPass, findings: &[Finding]) -> Result<()> {
    let damaged = findings
        .iter()
        .filter(|finding| finding.is_about_missing_chunks());
    let damage: String = damaged.flat_map(Finding::lines).collect();
    let record = pass.local_node.root.path(KEPT_DAMAGE_FILE);
    if !pass.may_act || files::has_content(&record, &damage, 0o644) {
        return Ok(());
    }
    if damage.is_empty() {
        return files::remove(&record);
    }
    repair::keep_originals(pass.local_node)?;
    files::write(&record, damage, 0o644)
}

/// Mails no findings, and keeps their counts so that old ones are not mailed again afterwards.
fn remind_of_site_maintenance(pass: &WatchPass) -> Result<OperationReport> {
    let mut counts: BTreeMap<String, u32> = pass.load_state();
    let checks = counts.entry("site maintenance".to_owned()).or_default();
    *checks = checks.saturating_add(1);

    if pass.may_act && *checks == CHECKS_UNTIL_REMINDER {
        log::info!(
            "watch health: mails a reminder, because the site maintenance has lasted 12 hours"
        );
        let lines = [
            "for 12 hours no guest of a failed node would have been started elsewhere".to_owned(),
        ];
        pass.local_node.notify(
            EventKind::Findings,
            "the site is still in maintenance",
            "`cias maintenance off --site`",
            &lines,
        );
    }
    pass.save_state(&counts)?;
    Ok(pass.idle(SITE_MAINTENANCE_MESSAGE))
}
