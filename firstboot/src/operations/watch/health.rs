//! Mails what the doctor finds: the Master for all nodes, and a node that hears no Master for itself.

use std::collections::BTreeMap;

use anyhow::Result;

use super::{Look, SITE_MAINTENANCE};
use crate::diagnostics::doctor::{self, Finding};
use crate::master::guard::view::View;
use crate::master::guests::site_maintenance;
use crate::notify::event::Kind;
use crate::notify::gist;
use crate::operations::member::Outcome;
use crate::state::journal;
use crate::state::role::{Office, is_voting};

/// A finding is mailed when so many looks in a row have it. A node that boots has many for a moment.
const LOOKS: u32 = 2;

/// After so many checks, which are 12 hours, one mail says that the site is still in maintenance.
const CHECKS_UNTIL_REMINDER: u32 = 144;

pub(super) fn look(look: &Look) -> Result<Outcome> {
    let member = look.member;
    let root = look.member.root;
    let is_master = Office::of(root, journal::read(root)?.and_then(|state| state.role)).is_master();
    if !is_master
        && (!is_voting(root) || View::read(root).is_some_and(|view| view.leader().is_some()))
    {
        look.note(&())?;
        return Ok(Outcome::of(["the Master watches the health of all nodes"]));
    }
    if site_maintenance::is_on(root) {
        return remind_of_site_maintenance(look);
    }

    let mut findings = doctor::examine(member.system, false)?;
    findings.retain(|finding| is_master || finding.node == member.place.name);
    let key = |finding: &Finding| {
        format!(
            "{} {} {:?}",
            finding.node,
            gist(&finding.found),
            finding.cure
        )
    };
    let before: BTreeMap<String, u32> = look.recall();
    let count = |finding: &Finding| {
        before
            .get(&key(finding))
            .map_or(1, |count| count.saturating_add(1))
    };
    let new: Vec<String> = findings
        .iter()
        .filter(|finding| count(finding) == LOOKS)
        .flat_map(Finding::lines)
        .collect();
    if look.acts && !new.is_empty() {
        member.tell(
            Kind::Findings,
            "the doctor has found something",
            "`cias doctor` shows all findings as they are now",
            &new,
        );
    }
    look.note(
        &findings
            .iter()
            .map(|finding| (key(finding), count(finding)))
            .collect::<BTreeMap<_, _>>(),
    )?;
    Ok(if new.is_empty() {
        Outcome::of(["nothing new is to be mailed"])
    } else {
        Outcome::of(new)
    })
}

/// Mails no findings, and keeps their counts so that old ones are not mailed again afterwards.
fn remind_of_site_maintenance(look: &Look) -> Result<Outcome> {
    let mut counts: BTreeMap<String, u32> = look.recall();
    let checks = counts.entry("site maintenance".to_owned()).or_default();
    *checks = checks.saturating_add(1);

    if look.acts && *checks == CHECKS_UNTIL_REMINDER {
        let lines = [
            "for 12 hours no guest of a failed node would have been started elsewhere".to_owned(),
        ];
        look.member.tell(
            Kind::Findings,
            "the site is still in maintenance",
            "`cias maintenance off --site`",
            &lines,
        );
    }
    look.note(&counts)?;
    Ok(Outcome::of([SITE_MAINTENANCE]))
}
