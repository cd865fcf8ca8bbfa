//! Whether the votes and the copies would suffice after the loss of a node.

use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::peers::{self, ClusterPeer};
use cias_cluster::voting::view::{ElectorView, FailoverReport};
use cias_host::clock;
use cias_host::system::{Sysroot, System};
use cias_state::role::is_voting;
use cias_status_page::format::count_of;
use cias_status_page::promises::{COPIES_PROBLEM, Problem};

use super::unfinished::{MAINTENANCE_PROBLEM, SITE_MAINTENANCE_PROBLEM};
use super::{CachedMetadataClient, Check, Outcome, ProbedNode, pending, warning};
use crate::status::votes;

/// So many voters can lose one.
const MIN_VOTERS: usize = 3;

/// How long a new member may take to get its vote and its chunkserver.
const JOIN_TIME: Duration = Duration::from_mins(10);

/// The metadata server visits each chunk every five minutes, and begins up to five after its start.
const COPY_STALL_TIME: Duration = Duration::from_mins(12);

/// The members, unless one is in maintenance, for which the administrator has given up the reserve.
fn members_in_service(root: &Sysroot) -> Result<Option<Vec<ClusterPeer>>> {
    let peers = peers::all(root)?;
    let are_in_service = peers.iter().all(|peer| !peer.in_maintenance);
    Ok(are_in_service.then_some(peers))
}

fn in_maintenance(probe: &str) -> Vec<Problem> {
    let message = format!("the reserve of {probe} is not checked while a node is out of service");
    vec![pending(probe, message).with_cause(MAINTENANCE_PROBLEM)]
}

/// Whether the site is large enough to go on without a node.
pub(super) fn expects_failover(members: &[ClusterPeer], node: &ProbedNode) -> bool {
    members.len() + usize::from(node.site.network.witness.is_some()) >= MIN_VOTERS
}

/// Notices that the cluster grows.
#[derive(Default)]
struct Growth {
    member_count: Option<usize>,
    grown_at: Option<Duration>,
}

impl Growth {
    fn observe(&mut self, member_count: usize) {
        if self
            .member_count
            .is_some_and(|before| before < member_count)
        {
            self.grown_at = Some(clock::monotonic());
        }
        self.member_count = Some(member_count);
    }

    fn is_recent(&self) -> bool {
        self.grown_at.is_some_and(|at| clock::since(at) < JOIN_TIME)
    }
}

/// An interrupted `cias maintenance --site` leaves only some nodes in that maintenance.
fn is_any_node_in_site_maintenance(root: &Sysroot) -> bool {
    ElectorView::read_fresh(root)
        .is_some_and(|view| view.heartbeats().any(|(_, it)| it.is_suspended))
}

#[derive(Default)]
pub(super) struct Votes(Growth);

impl Check for Votes {
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome> {
        let root = &system.root;
        let Some(members) = members_in_service(root)? else {
            return Ok(Some(in_maintenance("votes")));
        };
        self.0.observe(members.len());
        if !expects_failover(&members, node) {
            return Ok(None);
        }

        let obstacle = if is_voting(root) {
            let view =
                ElectorView::read_fresh(root).context("the election daemon does not answer")?;
            votes::failover_warning(&view, &FailoverReport::read_last(root))
        } else {
            Some("if the Master fails now, no node takes over: the nodes do not vote".to_owned())
        };
        Ok(Some(match obstacle {
            None if is_any_node_in_site_maintenance(root) => {
                let message = "no guest is taken over until `cias maintenance off --site`";
                vec![pending("votes", message).with_cause(SITE_MAINTENANCE_PROBLEM)]
            }
            None => {
                self.0.grown_at = None;
                Vec::new()
            }
            Some(_) if self.0.is_recent() => {
                vec![pending("votes", "a new node is getting its vote")]
            }
            Some(obstacle) => vec![warning("votes", obstacle).with_command("cias status")],
        }))
    }
}

#[derive(Default)]
pub(super) struct Copies {
    storage: CachedMetadataClient,
    growth: Growth,
    /// The fewest chunks that have lacked copies in this shortage, and since when.
    best: Option<(u64, Duration)>,
}

impl Check for Copies {
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome> {
        let root = &system.root;
        let Some(members) = members_in_service(root)? else {
            return Ok(Some(in_maintenance(COPIES_PROBLEM)));
        };
        self.growth.observe(members.len());
        let answer = self.storage.query(root, node, |server| {
            Ok((server.usage()?, server.chunk_matrix(true)?))
        })?;
        let Some((chunkservers, chunks)) = answer else {
            return Ok(None);
        };

        // Chunks without any copy have findings of their own, which name their files.
        let undergoal = chunks.under_replicated(usize::MAX);
        if undergoal > chunks.missing() {
            let working = chunkservers
                .iter()
                .filter(|it| it.is_connected && it.free > 0)
                .count();
            let can_copy = working == chunkservers.len() && chunks.under_replicated(working) > 0;
            let progress_at = self.record_shortage(undergoal);
            let is_copying = can_copy && clock::since(progress_at) < COPY_STALL_TIME;

            let problem = if is_copying { pending } else { warning };
            let message = describe_shortage(undergoal - chunks.missing());
            return Ok(Some(vec![problem(COPIES_PROBLEM, message)]));
        }
        self.best = None;

        if !expects_failover(&members, node) {
            return Ok(None);
        }
        if chunkservers.len() > 1 && node.site.moosefs.goal > 1 {
            return Ok(Some(Vec::new()));
        }
        let problem = if self.growth.is_recent() {
            pending
        } else {
            warning
        };
        let message = "MooseFS keeps only one copy of the data: a second one needs data disks in two nodes, and `moosefs.goal` of 2 or more";
        Ok(Some(vec![problem("one-copy", message)]))
    }
}

impl Copies {
    /// Returns when the copying last made progress.
    fn record_shortage(&mut self, undergoal: u64) -> Duration {
        self.best.take_if(|(fewest, _)| undergoal < *fewest);
        self.best.get_or_insert((undergoal, clock::monotonic())).1
    }
}

fn describe_shortage(count: u64) -> String {
    let verb = if count == 1 { "has" } else { "have" };
    format!(
        "{} {verb} too few copies: MooseFS makes more by itself if another node has free space",
        count_of(count, "chunk")
    )
}
