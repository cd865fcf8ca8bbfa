//! The guests that fencing has frozen.

use std::collections::BTreeSet;

use anyhow::Result;
use cias_cluster::voting::view::{ElectorView, FailoverReport};
use cias_host::system::System;
use cias_status_page::problem::{FindingKind, Problem};

use super::{Outcome, ProbedNode};

/// Names this node's frozen guests, and why they are frozen.
#[expect(clippy::unnecessary_wraps, reason = "the signature of every probe")]
pub(super) fn check_frozen_guests(system: &System, _: &ProbedNode) -> Result<Outcome> {
    let Some(view) =
        ElectorView::read_last(&system.root).filter(|view| !view.fencing.frozen.is_empty())
    else {
        return Ok(Some(Vec::new()));
    };

    let reason = if view.is_fresh() {
        FailoverReport::read_last(&system.root)
            .stays_frozen
            .unwrap_or_else(|| "the Master is being asked".to_owned())
    } else {
        "its election daemon has stopped".to_owned()
    };
    Ok(Some(vec![Problem::of_kind(
        FindingKind::Frozen,
        "frozen",
        describe_frozen(&view.fencing.frozen, &reason),
    )]))
}

fn describe_frozen(guests: &BTreeSet<u32>, reason: &str) -> String {
    let ids: Vec<String> = guests.iter().map(u32::to_string).collect();
    let (noun, verb) = if ids.len() == 1 {
        ("guest", "is")
    } else {
        ("guests", "are")
    };
    format!("{noun} {} {verb} FROZEN: {reason}", ids.join(", "))
}
