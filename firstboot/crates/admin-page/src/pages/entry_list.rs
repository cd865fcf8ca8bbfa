//! The table of VMs, nodes, NAS, redirects or DNS records.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use cias_gateway::probe;
use cias_web::Response;
use minijinja::context;
use minijinja::value::Serde;
use serde::Serialize;

use super::paging::{Paging, Search};
use crate::certificate_state::{Badge, CertificateState};
use crate::snapshot::ListedEntry;
use crate::tables::EntryTable;
use crate::visit::Visit;

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum EntryState {
    Disabled,
    /// Enabled, with no port that could be tried.
    Enabled,
    Unchecked,
    Up,
    Down,
}

pub(super) fn show(visit: &Visit, table: &EntryTable) -> Result<Response> {
    let search = Search::of(visit);
    let filter = visit.parameter("show");
    let query = visit.parameter("q");
    let all = visit.snapshot.listing(table);

    let mut matching = Vec::new();
    for entry in all {
        let is_shown = match filter.as_str() {
            "expired" => entry.is_expired,
            "disabled" => !entry.is_enabled,
            _ => true,
        };
        if is_shown && search.matches(&entry.search_text) {
            matching.push(entry);
        }
    }
    // "101" is also in many ports and longer VMIDs, but the entry of that name comes first.
    matching.sort_by_key(|entry| entry.id != query);
    let (paging, entries) = Paging::cut(visit, &matching);

    // A machine that is off costs a timeout, so the page's script asks for the states afterwards.
    let states = states(entries, !visit.parameter("check").is_empty())?;
    let rows: Vec<_> = entries.iter().zip(states).collect();

    let badges = certificate_badges(visit, entries);
    let values = context! {
        table => Serde(&table),
        rows => Serde(&rows),
        paging => Serde(&paging),
        filter => Serde(&filter),
        query,
        count => all.len(),
        lists => Serde(&visit.snapshot.router.lists),
        certificate_error => Serde(badges.as_ref().err()),
        certificate_badges => Serde(badges.unwrap_or_default()),
    };
    visit.render("entries.html", values)
}

/// A badge for each name of `entries` whose certificate has a problem.
fn certificate_badges<'e>(
    visit: &Visit,
    entries: &[&'e ListedEntry],
) -> Result<BTreeMap<&'e str, Badge>, String> {
    let names: Vec<&str> = entries
        .iter()
        .flat_map(|entry| &entry.names)
        .filter(|name| name.uses_certificate)
        .map(|name| name.canonical.as_str())
        .collect();
    if names.is_empty() || !visit.snapshot.router.uses_certificates() {
        return Ok(BTreeMap::new());
    }

    let state = CertificateState::recent(visit)?;
    Ok(names
        .into_iter()
        .filter_map(|name| Some((name, state.problem_of(name)?)))
        .collect())
}

fn states(entries: &[&ListedEntry], should_probe: bool) -> Result<Vec<EntryState>> {
    let mut answering = BTreeSet::new();
    if should_probe {
        let probes = entries.iter().flat_map(|entry| &entry.probes);
        let probes: Vec<_> = probes.copied().collect();
        for (address, is_up) in probes.iter().zip(probe::backends_up(&probes)?) {
            if is_up {
                answering.insert(*address);
            }
        }
    }

    let state_of = |entry: &&ListedEntry| {
        if !entry.is_enabled {
            EntryState::Disabled
        } else if entry.probes.is_empty() {
            EntryState::Enabled
        } else if !should_probe {
            EntryState::Unchecked
        } else if entry.probes.iter().any(|port| answering.contains(port)) {
            EntryState::Up
        } else {
            EntryState::Down
        }
    };
    Ok(entries.iter().map(state_of).collect())
}
