//! What the status page and the announcements together say about a site at one moment. Pure.

use cias_site::{Site, ceph};
use cias_status_page::problem::concerns_shared_storage;
use cias_status_page::promises::{Promise, PromiseState};
use cias_status_page::snapshot::{Level, Node, NodeState, Snapshot};
use cias_status_page::terminal::{cluster_lines, node_line};
use serde::Serialize;

/// The length of a MAC address, by which a server goes until it has a name.
const NAME_WIDTH: usize = 17;

/// The document of `watch --json`.
#[derive(Default, Serialize)]
pub(crate) struct SiteView {
    pub(crate) ready_nodes: usize,
    pub(crate) servers: Vec<Node>,
    pub(crate) status: Option<Snapshot>,
    /// Why there is no `status`.
    status_error: Option<String>,
}

impl SiteView {
    pub(crate) fn new(page: Result<Snapshot, String>, announced: Vec<Node>) -> Self {
        let mut view = Self::default();
        match page {
            Ok(snapshot) => {
                view.ready_nodes = count_ready_nodes(&snapshot);
                view.servers.clone_from(&snapshot.nodes);
                view.status = Some(snapshot);
            }
            Err(reason) => view.status_error = Some(reason),
        }

        // A server stops announcing when it joins, so the page knows better.
        for server in announced {
            if view.servers.iter().all(|known| known.name != server.name) {
                view.servers.push(server);
            }
        }
        view
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        let servers = self.servers.iter().map(|it| node_line(it, NAME_WIDTH));
        let cluster = self.status.iter().flat_map(cluster_lines);
        servers
            .chain(cluster)
            .chain(self.ceph_notes().cloned())
            .chain(self.status_error.clone())
            .collect()
    }

    /// What Ceph is doing or waiting for. That is no finding, and a note has no id.
    pub(crate) fn ceph_notes(&self) -> impl Iterator<Item = &String> {
        let promises = self.status.iter().flat_map(|status| &status.promises);
        let notes = promises.flat_map(|promise| &promise.notes);
        notes.filter(|note| note.contains("Ceph") || note.contains("OSD"))
    }

    /// Whether so many `nodes` should have a pool in Ceph, and the page shows none.
    pub(crate) fn awaits_ceph(&self, site: &Site, nodes: usize) -> bool {
        let has_pool = self.status.as_ref().is_some_and(has_ceph_pool);
        site.ceph.enable && nodes >= ceph::MIN_NODES && !has_pool
    }

    /// Why some node cannot use the shared storage, or is not known to, if so.
    pub(crate) fn storage_obstacle(&self, site: &Site) -> Option<&str> {
        // Too few nodes for Ceph are ready without it.
        let page = self
            .status
            .as_ref()
            .filter(|it| !site.ceph.enable || has_ceph_pool(it))?;
        let writes = page.promises.iter().find(|it| it.name == Promise::Writes)?;

        let findings = page.findings.iter();
        let finding = findings
            .filter(|it| it.id.as_deref().is_some_and(concerns_shared_storage))
            .max_by_key(|it| it.level);
        // ONLY-FOR-0.5.0: the guess, because its nodes do not say.
        let is_awaited = page.health.awaits_shared_storage.unwrap_or_else(|| {
            finding.is_some_and(|it| it.level == Level::Error)
                || matches!(writes.state, PromiseState::Pending | PromiseState::Unknown)
        });

        let reason = finding.map(|it| &it.message).or(writes.notes.first());
        is_awaited.then(|| reason.map_or("`cias doctor` on a node says why", String::as_str))
    }

    /// The likeliest reason why too few nodes are ready.
    pub(crate) fn obstacle(&self) -> String {
        let unready = self.servers.iter().filter(|server| !is_ready(server));
        if let Some(server) = unready.max_by_key(|server| server.level) {
            let reason = server.setup.as_ref().and_then(|it| it.reason.as_deref());
            return format!("{}: {}", server.name, reason.unwrap_or("not ready yet"));
        }

        match &self.status_error {
            Some(reason) => reason.clone(),
            None if self.ready_nodes == 0 => "the cluster is not known to have quorum".to_owned(),
            None => "no other server is heard: check that it has booted the ISO".to_owned(),
        }
    }
}

/// ONLY-FOR-0.5.0: its nodes have only `ceph`.
fn has_ceph_pool(page: &Snapshot) -> bool {
    page.has_ceph_pool || page.ceph.is_some()
}

/// No node is ready while the cluster's quorum is missing or unknown.
pub(crate) fn count_ready_nodes(snapshot: &Snapshot) -> usize {
    let is_fresh = snapshot.sources.nodes.is_some_and(|it| !it.is_stale);
    if !is_fresh || snapshot.election.has_quorum != Some(true) {
        return 0;
    }
    snapshot.nodes.iter().filter(|node| is_ready(node)).count()
}

/// A member is listed as online as soon as corosync hears it. Only its own report, which has its
/// version, tells that its setup has ended.
fn is_ready(node: &Node) -> bool {
    node.is_member && node.state == NodeState::Online && node.version.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two nodes are online, and a third is joining.
    fn example() -> Snapshot {
        serde_json::from_str(include_str!("../../../../docs/examples/status.json")).unwrap()
    }

    #[test]
    fn a_node_is_ready_only_if_that_is_known() {
        let ready_after = |change: fn(&mut Snapshot)| {
            let mut snapshot = example();
            change(&mut snapshot);
            count_ready_nodes(&snapshot)
        };

        assert_eq!(ready_after(|_| ()), 2);
        assert_eq!(ready_after(|it| it.nodes[1].version = None), 1);
        assert_eq!(ready_after(|it| it.nodes[1].is_member = false), 1);
        assert_eq!(ready_after(|it| it.nodes[1].state = NodeState::Starting), 1);
        assert_eq!(ready_after(|it| it.election.has_quorum = None), 0);
        assert_eq!(ready_after(|it| it.sources.nodes = None), 0);
    }

    #[test]
    fn only_the_storage_that_cias_sets_up_is_waited_for() {
        let site = cias_site::testing::example_site();
        for (id, state, node_awaits, is_awaited) in [
            ("storage:nas@a", PromiseState::Failed, Some(false), false),
            ("storage:nas@a", PromiseState::Pending, Some(false), false),
            ("storage:nas@a", PromiseState::Failed, Some(true), true),
            // ONLY-FOR-0.5.0: its nodes do not say.
            ("storage:nas@a", PromiseState::Failed, None, false),
            ("storage:nas@a", PromiseState::Pending, None, true),
            ("write@a", PromiseState::Failed, None, true),
        ] {
            let mut page = example();
            page.promises[0].state = state;
            page.findings[0].id = Some(id.to_owned());
            page.findings[0].level = Level::Error;
            page.health.awaits_shared_storage = node_awaits;

            let view = SiteView::new(Ok(page), Vec::new());
            let is_waiting = view.storage_obstacle(&site).is_some();
            assert_eq!(is_waiting, is_awaited, "{id} {state:?} {node_awaits:?}");
        }
    }

    #[test]
    fn neither_time_nor_a_members_old_announcement_changes_a_line() {
        let mut later = example();
        later.time += 3600;
        let mut announced = later.nodes[1].clone();
        announced.state = NodeState::Joining;

        assert_eq!(
            SiteView::new(Ok(later), vec![announced]).lines(),
            SiteView::new(Ok(example()), Vec::new()).lines()
        );
    }
}
