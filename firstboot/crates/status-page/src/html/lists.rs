//! Chooses the rows of long lists, so that a page's size does not depend on the cluster's.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cias_web::{Fields, encode_fields};
use serde::Serialize;

use crate::format::{json_name, used_percent};
use crate::snapshot::{Disk, DiskState, Guest, GuestState, Level, NodeState, Snapshot};

/// The numbers at the top of the overview.
#[derive(Serialize)]
pub(super) struct Totals {
    members: usize,
    node_states: Vec<StateCount>,
    guests: usize,
    guest_states: Vec<StateCount>,
    /// `guest_states`, with the guests of unreachable nodes set apart from the unknown ones.
    guest_badges: Vec<StateCount>,
    backed_up_guests: usize,
    /// The time of the backup that is the oldest among the guests' newest ones.
    oldest_backup: Option<u64>,
}

#[derive(Clone, Serialize)]
struct StateCount {
    state: String,
    level: Level,
    count: usize,
}

impl Totals {
    pub(super) fn of(snapshot: &Snapshot) -> Self {
        let Snapshot { nodes, guests, .. } = snapshot;
        let node_states = NodeState::ALL.map(|state| StateCount {
            state: json_name(state),
            level: state.level(),
            count: nodes.iter().filter(|node| node.state == state).count(),
        });
        let guest_states = GuestState::ALL.map(|state| StateCount {
            state: json_name(state),
            level: state.level(),
            count: guests.iter().filter(|guest| guest.state == state).count(),
        });
        let guest_badges = guest_badges(snapshot, &guest_states);
        let backups = guests.iter().filter_map(|guest| guest.last_backup);

        Self {
            members: nodes.iter().filter(|node| node.is_member).count(),
            node_states: node_states.into(),
            guests: guests.len(),
            guest_states: guest_states.into(),
            guest_badges,
            backed_up_guests: backups.clone().count(),
            oldest_backup: backups.min(),
        }
    }
}

fn guest_badges(snapshot: &Snapshot, states: &[StateCount]) -> Vec<StateCount> {
    let unreachable = unreachable_nodes(snapshot);
    let is_stranded =
        |guest: &&Guest| guest.state == GuestState::Unknown && unreachable.contains(&&guest.node);
    let stranded = StateCount {
        state: json_name(NodeState::Unreachable),
        level: GuestState::Unknown.level(),
        count: snapshot.guests.iter().filter(is_stranded).count(),
    };

    let mut badges = states.to_vec();
    if let Some(unknown) = badges
        .iter_mut()
        .find(|it| it.state == json_name(GuestState::Unknown))
    {
        unknown.count -= stranded.count;
    }
    badges.push(stranded);
    badges
}

fn unreachable_nodes(snapshot: &Snapshot) -> Vec<&String> {
    let lost = snapshot
        .nodes
        .iter()
        .filter(|it| it.state == NodeState::Unreachable);
    lost.map(|node| &node.name).collect()
}

/// For each node, how many of its guests the other nodes lack the memory for. A node is left out if
/// memory decides for none of its guests.
pub(super) fn guests_without_room(snapshot: &Snapshot) -> BTreeMap<&str, usize> {
    let mut lacking = BTreeMap::new();
    for guest in &snapshot.guests {
        if let Some(has_room) = guest.failover.has_room {
            *lacking.entry(guest.node.as_str()).or_default() += usize::from(!has_room);
        }
    }
    lacking
}

/// The part of a list that one page shows.
#[derive(Serialize)]
struct Pagination {
    total: usize,
    /// The numbers of the first and the last row, counted from 1.
    first: usize,
    last: usize,
    /// The queries that lead to the neighbouring pages.
    previous: Option<String>,
    next: Option<String>,
}

impl Pagination {
    /// Cuts `rows` down to the page that `query` asks for, or to the nearest one that exists.
    fn apply<T>(rows: &mut Vec<T>, query: &Fields, rows_per_page: usize) -> Self {
        let total = rows.len();
        let page_count = total.div_ceil(rows_per_page.max(1)).max(1);
        let wanted = query.get("page").and_then(|page| page.parse().ok());
        let page = wanted.unwrap_or(1).clamp(1, page_count);

        let skipped = (page - 1) * rows_per_page;
        rows.drain(..skipped);
        rows.truncate(rows_per_page);

        let query_of = |page: usize| {
            let page = page.to_string();
            let mut fields: Vec<_> = query.iter().filter(|(name, _)| *name != "page").collect();
            fields.push(("page", &page));
            encode_fields(&fields)
        };
        Self {
            total,
            first: skipped + 1,
            last: skipped + rows.len(),
            previous: (page > 1).then(|| query_of(page - 1)),
            next: (page < page_count).then(|| query_of(page + 1)),
        }
    }
}

/// The disks of all nodes: broken ones first, then the fullest.
#[derive(Serialize)]
pub(super) struct DiskList<'a> {
    rows: Vec<DiskRow<'a>>,
    pagination: Pagination,
}

#[derive(Serialize)]
struct DiskRow<'a> {
    node: &'a str,
    disk: &'a Disk,
    used_percent: u64,
}

impl<'a> DiskList<'a> {
    pub(super) fn of(snapshot: &'a Snapshot, query: &Fields, limit: usize) -> Self {
        let mut rows = Vec::new();
        for node in &snapshot.nodes {
            rows.extend(node.disks.iter().map(|disk| DiskRow {
                node: &node.name,
                disk,
                used_percent: used_percent(disk.size_bytes, disk.free_bytes),
            }));
        }
        rows.sort_by_key(|row| {
            (
                row.disk.state == DiskState::Mounted,
                Reverse(row.used_percent),
            )
        });

        let pagination = Pagination::apply(&mut rows, query, limit);
        Self { rows, pagination }
    }
}

/// The guests that match the query: those that need attention first, then by VMID.
#[derive(Serialize)]
pub(super) struct GuestList<'a> {
    rows: Vec<GuestRow<'a>>,
    pagination: Pagination,
    search: &'a str,
    state: &'a str,
    node: &'a str,
}

#[derive(Serialize)]
struct GuestRow<'a> {
    guest: &'a Guest,
    /// The outcome of a failover in words.
    failover: String,
    is_node_unreachable: bool,
    level: Level,
}

impl<'a> GuestList<'a> {
    pub(super) fn of(snapshot: &'a Snapshot, query: &'a Fields, limit: usize) -> Self {
        let unreachable = unreachable_nodes(snapshot);
        let search = query.get("search").unwrap_or_default().trim();
        let state = query.get("state").unwrap_or_default();
        let node = query.get("node").unwrap_or_default();
        let lower_case_search = search.to_lowercase();

        let mut rows = Vec::new();
        for guest in &snapshot.guests {
            let is_wanted = (state.is_empty() || state == json_name(guest.state))
                && (node.is_empty() || node == guest.node)
                && (search.is_empty() || matches_search(guest, &lower_case_search));
            if is_wanted {
                rows.push(GuestRow {
                    guest,
                    failover: json_name(guest.failover.outcome).replace('-', " "),
                    is_node_unreachable: unreachable.contains(&&guest.node),
                    level: guest.state.level(),
                });
            }
        }
        rows.sort_by_key(|row| Reverse(row.level.max(Level::Ok)));

        let pagination = Pagination::apply(&mut rows, query, limit);
        Self {
            rows,
            pagination,
            search,
            state,
            node,
        }
    }
}

fn matches_search(guest: &Guest, lower_case_search: &str) -> bool {
    let text = format!("{} {} {}", guest.id, guest.name, guest.node);
    text.to_lowercase().contains(lower_case_search)
}
