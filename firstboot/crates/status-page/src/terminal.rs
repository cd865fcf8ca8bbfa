//! The snapshot as text, for `cias status --watch` and `cias-builder watch`.

use std::cmp::Reverse;

use cias_host::colour::Palette;
use cias_host::text::line;

use crate::format::{bytes, count_of, duration, json_name, thousands, utc_time};
use crate::snapshot::{Election, GuestState, Level, Node, Snapshot, Storage};

const MAX_FINDINGS: usize = 5;
const MAX_EVENTS: usize = 5;

/// So many nodes are listed even in a small terminal.
const MIN_NODES: usize = 3;

/// The lines of a screen.
pub struct Screen {
    lines: Vec<(Level, String)>,
}

impl Screen {
    /// A screen of about `rows` lines. If not all nodes fit, those that need attention are listed.
    pub fn of(snapshot: &Snapshot, rows: usize) -> Self {
        let mut screen = Self { lines: Vec::new() };
        screen.add_headline(snapshot);
        screen.add_findings(snapshot);
        screen.add_summary(snapshot);

        let event_rows = snapshot.events.len().min(MAX_EVENTS);
        // The lists have two blank lines and a line for the nodes that are left out.
        let free_rows = rows.saturating_sub(screen.lines.len() + event_rows + 3);
        screen.add_nodes(&snapshot.nodes, free_rows.max(MIN_NODES));
        screen.add_events(snapshot);
        screen
    }

    /// The text, with each line cut to `columns` characters.
    pub fn to_text(&self, columns: usize, palette: Palette) -> String {
        let mut screen = String::new();
        for (level, text) in &self.lines {
            // Names and messages come from other machines.
            let text: String = line(text).chars().take(columns).collect();
            screen += &match level {
                Level::Off => text,
                Level::Ok => palette.ok(text),
                Level::Busy | Level::Warning => palette.warning(text),
                Level::Error => palette.error(text),
            };
            screen.push('\n');
        }
        screen
    }

    fn add_plain(&mut self, text: impl Into<String>) {
        self.lines.push((Level::Off, text.into()));
    }

    fn add_headline(&mut self, snapshot: &Snapshot) {
        let headline = format!("{}: {}", snapshot.cluster, snapshot.health.summary);
        self.lines.push((snapshot.health.level, headline));

        let time = utc_time(snapshot.time.saturating_mul(1000));
        self.add_plain(format!("as {} sees it at {time}", snapshot.served_by));
    }

    fn add_findings(&mut self, snapshot: &Snapshot) {
        for finding in snapshot.findings.iter().take(MAX_FINDINGS) {
            let text = format!("! {}: {}", finding.node, finding.message);
            self.lines.push((finding.level, text));
            if let Some(command) = &finding.command {
                self.add_plain(format!("    run there: {command}"));
            }
        }

        for promise in snapshot.promises.iter().filter(|it| !it.notes.is_empty()) {
            let text = format!(
                "{} ({}): {}",
                promise.name.as_str(),
                promise.state.as_str(),
                promise.notes.join("; ")
            );
            self.lines.push((promise.level, text));
        }

        let left_out = snapshot.findings.len().saturating_sub(MAX_FINDINGS);
        if left_out > 0 {
            self.add_plain(format!("! and {left_out} more: `cias doctor` shows all"));
        }
    }

    fn add_summary(&mut self, snapshot: &Snapshot) {
        if snapshot.is_verdict_only {
            self.add_plain("Findings, guests and events need the page's token, which root on a node and the site's secrets have.");
            return;
        }
        self.add_plain("");
        let election = describe_election(&snapshot.election);
        self.add_plain(format!("Master   {election}"));
        if let Some(storage) = &snapshot.storage {
            self.add_plain(format!("MooseFS  {}", describe_storage(storage)));
        }
        if let Some(ceph) = &snapshot.ceph {
            self.add_plain(format!(
                "Ceph     space for {} of data, {} of {} OSDs up",
                bytes(ceph.usable_bytes),
                ceph.osds_up,
                ceph.osds
            ));
        }

        let mut counts = vec![thousands(snapshot.guests.len() as u64)];
        for state in GuestState::ALL {
            let count = snapshot
                .guests
                .iter()
                .filter(|it| it.state == state)
                .count();
            if count > 0 {
                counts.push(format!("{} {}", thousands(count as u64), json_name(state)));
            }
        }
        self.add_plain(format!("Guests   {}", counts.join(", ")));
    }

    fn add_nodes(&mut self, nodes: &[Node], max_nodes: usize) {
        let mut shown: Vec<&Node> = nodes.iter().collect();
        if shown.len() > max_nodes {
            shown.sort_by_key(|node| Reverse(node.level));
            shown.truncate(max_nodes);
        }

        self.add_plain("");
        let width = shown.iter().map(|node| node.name.len()).max().unwrap_or(0);
        for node in &shown {
            let text = node_line(node, width);
            let level = if node.level == Level::Ok {
                Level::Off
            } else {
                node.level
            };
            self.lines.push((level, text));
        }
        if shown.len() < nodes.len() {
            self.add_plain(format!("and {} more", nodes.len() - shown.len()));
        }
    }

    fn add_events(&mut self, snapshot: &Snapshot) {
        if !snapshot.events.is_empty() {
            self.add_plain("");
        }
        for event in snapshot.events.iter().take(MAX_EVENTS) {
            let age = duration(snapshot.time.saturating_sub(event.time_ms / 1000));
            self.add_plain(format!("{age:>8} ago  {}", event.title));
        }
    }
}

/// All of the snapshot but its nodes, for a log: no line changes merely because time passes. A
/// finding and its command are one line.
pub fn cluster_lines(snapshot: &Snapshot) -> Vec<String> {
    let mut lines = vec![format!("{}: {}", snapshot.cluster, snapshot.health.summary)];
    for finding in &snapshot.findings {
        let mut parts = vec![format!("! {}: {}", finding.node, finding.message)];
        parts.extend(finding.command.clone());
        lines.push(parts.join("; run there: "));
    }

    let mut summary = Screen { lines: Vec::new() };
    summary.add_summary(snapshot);
    let summary = summary.lines.into_iter().map(|(_, text)| text);
    lines.extend(summary.filter(|text| !text.is_empty()));

    for event in snapshot.events.iter().take(MAX_EVENTS).rev() {
        let time = utc_time(event.time_ms);
        lines.push(format!("Event    {time}: {}", event.title));
    }
    for link in &snapshot.links {
        lines.push(format!("Open     {} ({})", link.url, link.label));
    }
    lines
}

/// The line of one server, whose name is padded to `width`.
pub fn node_line(node: &Node, width: usize) -> String {
    let address = node.address.map_or_default(|it| it.to_string());
    let state = json_name(node.state);
    format!(
        "{:width$}  {address:15} {state:11} {}",
        node.name,
        describe_node(node)
    )
}

fn describe_election(election: &Election) -> String {
    let mut parts = vec![match (&election.master, &election.taking_over) {
        (Some(master), _) => master.clone(),
        (None, Some(successor)) => format!("none, {successor} is taking over"),
        (None, None) => "none".to_owned(),
    }];

    if election.is_voting {
        parts.push(format!("term {}", election.term));
        parts.push(format!(
            "{} of {} voters heard",
            election.voters_heard, election.voters
        ));
    }
    if let Some(witness) = election.witness {
        let state = if witness.is_heard {
            "heard"
        } else {
            "unreachable"
        };
        parts.push(format!("witness {state}"));
    }
    parts.join(", ")
}

fn describe_storage(storage: &Storage) -> String {
    let space = match storage.usable_bytes {
        Some(usable) => format!("space for {}", bytes(usable)),
        None => format!(
            "{} of {} free",
            bytes(storage.free_bytes),
            bytes(storage.size_bytes)
        ),
    };
    format!(
        "{space}, {} with too few copies",
        count_of(storage.undergoal_chunks, "chunk")
    )
}

fn describe_node(node: &Node) -> String {
    let Some(setup) = &node.setup else {
        let role = if node.is_master { ", Master" } else { "" };
        let updates = node
            .updates
            .as_ref()
            .map_or_default(|it| format!(", updates: {it}"));
        return count_of(node.guest_count as u64, "guest") + role + &updates;
    };

    let mut parts = Vec::new();
    if let Some(step) = &setup.step {
        parts.push(format!(
            "step {} of {}, {}",
            step.number, step.count, step.name
        ));
    }
    parts.extend(setup.reason.clone());
    parts.join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::healthy_cluster;

    #[test]
    fn a_large_cluster_fits_the_terminal_and_shows_the_node_that_needs_attention() {
        let mut inputs = healthy_cluster(128, 0);
        inputs.settings.cluster = "a\x1b[2Jb".to_owned();
        inputs.election.as_mut().unwrap().value.nodes[127].is_reachable = false;

        let text = Screen::of(&inputs.into_snapshot(0), 24).to_text(60, Palette::default());

        assert!(text.lines().count() <= 24, "{text}");
        assert!(text.lines().all(|line| line.len() <= 60), "{text}");
        assert!(
            text.contains("node-127  10.254.1.127    unreachable"),
            "{text}"
        );
        assert!(!text.contains('\x1b'));
    }
}
