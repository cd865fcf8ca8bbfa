//! Mails what the doctor finds: the Master for all nodes, and a node that hears no Master for itself.

use std::collections::BTreeMap;

use anyhow::Result;

use super::Look;
use crate::diagnostics::doctor::{self, Finding};
use crate::master::guard::view::View;
use crate::notify::event::Kind;
use crate::notify::gist;
use crate::operations::member::Outcome;
use crate::state::journal;
use crate::state::role::{Office, is_voting};

/// A finding is mailed when so many looks in a row have it. A node that boots has many for a moment.
const LOOKS: u32 = 2;

pub(super) fn look(look: &Look) -> Result<Outcome> {
    let (member, root) = (look.member, look.member.root);
    let is_master = Office::of(root, journal::read(root)?.and_then(|state| state.role)).is_master();
    if !is_master && (!is_voting(root) || View::read(root).is_some_and(|view| view.leader().is_some())) {
        look.note(&())?;
        return Ok(Outcome::of(["the Master watches the health of all nodes"]));
    }
    let mut findings = doctor::examine(member.system, false)?;
    findings.retain(|finding| is_master || finding.node == member.place.name);
    let key = |finding: &Finding| format!("{} {} {:?}", finding.node, gist(&finding.found), finding.cure);
    let before: BTreeMap<String, u32> = look.recall();
    let count = |finding: &Finding| before.get(&key(finding)).map_or(1, |count| count.saturating_add(1));
    let new: Vec<String> =
        findings.iter().filter(|finding| count(finding) == LOOKS).flat_map(Finding::lines).collect();
    if look.acts && !new.is_empty() {
        member.tell(
            Kind::Findings,
            "the doctor has found something",
            "`cias doctor` shows all findings as they are now",
            &new,
        );
    }
    look.note(&findings.iter().map(|finding| (key(finding), count(finding))).collect::<BTreeMap<_, _>>())?;
    Ok(if new.is_empty() { Outcome::of(["nothing new is to be mailed"]) } else { Outcome::of(new) })
}
