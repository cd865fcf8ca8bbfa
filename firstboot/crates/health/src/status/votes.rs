//! The Master election, as `cias status` and the banner show it.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use cias_cluster::voting::view::{
    ELECTOR_ERROR_FILE, ElectorView, FAILOVER_ERROR_FILE, FailoverReport,
};
use cias_election::founder::MachineId;
use cias_election::master::metadata::QuorumState;
use cias_election::master::state::ElectorPhase;
use cias_election::master::voter_set;
use cias_election::master::voters::WITNESS_ID;
use cias_election::master::wire::{CampaignObstacle, PeerStatus};
use cias_host::system::Sysroot;
use cias_platform::keepalived::MANUAL_SWITCH_PRIORITY;
use cias_state::role::VOTES_FILE;
use serde::Serialize;

/// The election as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ElectionStatus {
    /// The nodes vote. Until then the founder is the Master.
    pub active: bool,
    /// The node that serves as Master.
    pub master: Option<String>,
    /// The current term.
    #[serde(rename = "reign")]
    pub term: u64,
    /// The Master was chosen with `cias switch`, and has not been released yet.
    #[serde(rename = "by_hand")]
    pub(crate) is_manual: bool,
    /// How many voters there are.
    #[serde(rename = "voters")]
    pub(crate) voter_count: usize,
    /// The names of the voters that are heard now.
    #[serde(rename = "heard")]
    pub(crate) heard_voters: Vec<String>,
    /// The voters and former peers that are not heard now. A node that has never taken part in the
    /// election is not among them.
    #[serde(skip)]
    pub(super) unreachable: BTreeSet<MachineId>,
    /// The members whose vote is missing.
    pub missing: Vec<MissingVote>,
    pub witness: Option<WitnessStatus>,
    /// This node's watchdog is armed.
    #[serde(rename = "watchdog")]
    pub(crate) is_watchdog_armed: bool,
    /// The guests that are frozen on this node.
    #[serde(rename = "frozen")]
    pub(crate) frozen_guests: Vec<u32>,
    /// What keeps the Master role from moving.
    pub warnings: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct WitnessStatus {
    pub address: Ipv4Addr,
    /// The witness answers.
    #[serde(rename = "heard")]
    pub(crate) is_heard: bool,
    /// The witness is a voter.
    #[serde(rename = "votes")]
    pub(crate) has_vote: bool,
}

/// A member of the cluster that has no vote, or cannot give it to the Master.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MissingVote {
    /// The node's name, or its machine id if it was not heard since this node's boot.
    pub node: String,
    /// The node's election daemon is heard now.
    pub(crate) is_heard: bool,
    pub reason: String,
    /// What brings the vote back.
    pub remedy: String,
}

/// The leader, once its takeover is complete.
fn serving_master(view: &ElectorView) -> Option<(MachineId, &PeerStatus)> {
    view.leader()
        .filter(|(_, leader)| leader.phase == ElectorPhase::Master)
}

/// The members whose vote is missing. Each of them is one failure less that the site survives.
pub(crate) fn missing_votes(view: &ElectorView, report: &FailoverReport) -> Vec<MissingVote> {
    let heard_voters = view
        .reachable()
        .filter(|(id, peer_status)| view.is_voter(*id) && peer_status.address.is_some());
    let mut members = report.members.clone().unwrap_or_default();
    members.extend(heard_voters.map(|(id, _)| id));
    members
        .into_iter()
        .filter_map(|id| missing_vote(view, id))
        .collect()
}

fn missing_vote(view: &ElectorView, id: MachineId) -> Option<MissingVote> {
    let voters = &view.voter_set.as_ref()?.voters;
    let should_get_vote = !voters.contains(id) && voters.count() < voter_set::MAX_VOTERS;
    let master = serving_master(view).map(|(_, master)| master);
    let heard = view
        .reachable()
        .find(|(other, _)| *other == id)
        .map(|(_, peer_status)| peer_status);

    let (reason, remedy) = match (heard, master) {
        (Some(peer_status), _) if peer_status.obstacle == Some(CampaignObstacle::CannotSave) => (
            format!("it cannot write {VOTES_FILE}"),
            "check whether its system disk is read-only or failing",
        ),
        (Some(peer_status), Some(master)) if peer_status.ballot.excludes(master.ballot) => (
            format!(
                "it has voted in term {}, and the Master's term is {}",
                peer_status.ballot.term, master.ballot.term
            ),
            "if the Master does not begin a later term within a minute, move the role with `cias switch`",
        ),
        _ if !should_get_vote => return None,
        (Some(peer_status), _) if !peer_status.is_leaving => (
            "no Master has given it one yet".to_owned(),
            "the Master does so within seconds if it hears this node and /etc/pve has a quorum",
        ),
        _ => (
            "it was shut down, or its election daemon has never run".to_owned(),
            "power it on, and see `cias status` there",
        ),
    };

    let last_status = heard.or_else(|| view.peers.get(&id).map(|peer| &peer.status));
    let node = last_status.map_or_else(
        || format!("the machine {id}"),
        |peer_status| peer_status.name.clone(),
    );
    Some(MissingVote {
        node,
        is_heard: heard.is_some(),
        reason,
        remedy: remedy.to_owned(),
    })
}

/// Why a confirmed change of the metadata may not reach the Master's successor.
fn metadata_warnings(view: &ElectorView, report: &FailoverReport) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(term) = view.voter_set.as_ref().and_then(|set| set.sole_copy) {
        warnings.push(format!(
            "the Master of term {term} confirms changes alone, and no takeover is possible without \
             it: too few metaloggers keep up, and `cias doctor` shows which"
        ));
    }
    if view.is_master {
        for address in &report.unpatched_nodes {
            warnings.push(format!(
                "a takeover can lose the last changes: the MooseFS that runs on {address} does not \
                 confirm them, and `cias doctor` shows why"
            ));
        }
    }
    let is_old_witness = |(id, status): (MachineId, &PeerStatus)| {
        id == WITNESS_ID && view.is_voter(id) && !status.keeps_sole_copy
    };
    if report.quorum != QuorumState::Unused && view.reachable().any(is_old_witness) {
        warnings.push(
            "a takeover can lose the last changes: the witness runs an earlier release, so copy \
             /usr/sbin/cias-firstboot to it again"
                .to_owned(),
        );
    }
    warnings
}

/// What keeps each node but the `master` from taking over; `None` if one of them would.
fn why_no_successor(view: &ElectorView, master: Option<MachineId>) -> Option<String> {
    let mut reasons = Vec::new();
    for (id, status) in view.reachable() {
        if Some(id) == master || id == WITNESS_ID {
            continue;
        }
        let reason = view.reason_not_to_take_over(id, status)?;
        reasons.push(format!("not {}, because {reason}", status.name));
    }
    if reasons.is_empty() {
        return Some("no other node is heard".to_owned());
    }
    Some(reasons.join("; "))
}

/// Why there is no Master, or why the present one would have no successor.
pub(crate) fn failover_warning(view: &ElectorView, report: &FailoverReport) -> Option<String> {
    let voters = &view.voter_set.as_ref()?.voters;
    let master = serving_master(view).map(|(id, _)| id);
    let can_vote =
        |peer_status: &PeerStatus| peer_status.obstacle != Some(CampaignObstacle::CannotSave);
    let others = || {
        view.reachable().filter(|(id, peer_status)| {
            Some(*id) != master && voters.contains(*id) && can_vote(peer_status)
        })
    };
    let are_majority = voters.is_majority(&others().map(|(id, _)| id).collect());
    let why_no_successor = why_no_successor(view, master);

    if master.is_some() {
        let reason = if are_majority {
            why_no_successor?
        } else {
            "the others are no majority".to_owned()
        };
        return Some(format!(
            "if the Master fails now, no node takes over: {reason}"
        ));
    }

    if let Some((id, successor)) = view.leader() {
        let name = &successor.name;
        if id != view.me {
            return Some(format!(
                "{name} is taking over: if that lasts, `cias status` there shows why"
            ));
        }
        if let Some(error) = &report.takeover_obstacle {
            return Some(format!("{name} is taking over, and retries: {error}"));
        }
    }

    if let Some(obstacle) = view.status.obstacle {
        Some(format!(
            "this node cannot be the Master: {}",
            obstacle.explanation()
        ))
    } else if !are_majority {
        Some("no majority is heard: power on more nodes, or see `cias promote --help`".to_owned())
    } else if let Some(reasons) = why_no_successor {
        Some(format!(
            "no node takes over: {reasons}; `cias switch --help` shows how to choose one"
        ))
    } else {
        let why = report.takeover_error.as_ref()?;
        Some(format!("the last takeover failed: {why}"))
    }
}

impl ElectionStatus {
    /// `None` if the election daemon has not run since the boot.
    pub fn read(root: &Sysroot) -> Option<Self> {
        let Some(view) = ElectorView::read_fresh(root) else {
            let last = ElectorView::read_last(root);
            let error = root
                .read_trimmed(ELECTOR_ERROR_FILE)
                .or(last.as_ref().map(|_| "it does not answer".to_owned()))?;
            let active = cias_state::role::is_voting(root)
                || last.is_some_and(|last| last.voter_set.is_some());
            return Some(Self {
                active,
                warnings: vec![format!(
                    "this node's election daemon takes no part: {error}"
                )],
                ..Self::default()
            });
        };

        let mut votes = Self::from_view(&view, &FailoverReport::read_last(root));
        votes.warnings.extend(
            root.read_trimmed(FAILOVER_ERROR_FILE)
                .map(|why| format!("this node's failover manager waits: {why}")),
        );
        Some(votes)
    }

    pub(super) fn from_view(view: &ElectorView, report: &FailoverReport) -> Self {
        let is_reachable = |id| view.reachable().any(|(other, _)| other == id);
        let Some(voter_set) = &view.voter_set else {
            let unheard = report
                .members
                .iter()
                .flatten()
                .filter(|id| !is_reachable(**id))
                .count();
            let mut warnings = Vec::new();
            if unheard > 0 {
                warnings.push(format!("no election daemon is heard of {unheard} of the nodes: `cias status` there shows why"));
            }
            return Self {
                warnings,
                ..Self::default()
            };
        };

        let master = serving_master(view).map(|(_, master)| master);
        let frozen: Vec<u32> = view.fencing.frozen.iter().copied().collect();

        let mut warnings = Vec::new();
        warnings.extend(failover_warning(view, report));
        warnings.extend(metadata_warnings(view, report));
        if let Some(why) = &view.fencing.watchdog_error {
            warnings.push(format!(
                "if this node dies, its guests wait for `cias dead`: {why}"
            ));
        }
        if !frozen.is_empty() {
            let why = report
                .stays_frozen
                .as_deref()
                .unwrap_or("the Master is being asked");
            warnings.push(format!("the guests {frozen:?} are FROZEN: {why}"));
        }

        let heard = view.reachable().filter(|(id, _)| view.is_voter(*id));
        let voters = voter_set.voters.weights().map(|(id, _)| id);
        let expected = voters.chain(view.peers.keys().copied());
        Self {
            active: true,
            master: master.map(|master| master.name.clone()),
            term: master.unwrap_or(&view.status).ballot.term,
            is_manual: master.is_some_and(|master| master.priority == MANUAL_SWITCH_PRIORITY),
            voter_count: voter_set.voters.count(),
            heard_voters: heard.map(|(_, voter)| voter.name.clone()).collect(),
            unreachable: expected.filter(|id| !is_reachable(*id)).collect(),
            missing: missing_votes(view, report),
            witness: view.witness.map(|address| WitnessStatus {
                address,
                is_heard: is_reachable(WITNESS_ID),
                has_vote: view.is_voter(WITNESS_ID),
            }),
            is_watchdog_armed: view.fencing.is_watchdog_armed,
            warnings,
            frozen_guests: frozen,
        }
    }

    /// The lines of `cias status` and the banner.
    pub(crate) fn lines(&self) -> Vec<String> {
        let watchdog = if self.is_watchdog_armed {
            "armed"
        } else {
            "off"
        };
        let heard = format!(
            "{} of {} voters are heard; watchdog {watchdog}",
            self.heard_voters.len(),
            self.voter_count
        );
        let by_hand = if self.is_manual {
            ", by hand until `cias release`"
        } else {
            ""
        };
        let mut lines = vec![match &self.master {
            Some(master) => {
format!("votes: {master} is the Master in term {}{by_hand}; {heard}", self.term)
            }
            None if self.active => format!("votes: no Master is known; {heard}"),
None => "votes: none, the founder is the Master until there are two nodes and each has an election daemon".to_owned(),
}];

        if let Some(witness) = self.witness {
            let address = witness.address;
            let heard = if witness.is_heard {
                "answers"
            } else {
                "is unreachable"
            };
            let votes = if witness.has_vote { "a" } else { "no" };
            lines.push(format!(
                "votes: the witness at {address} {heard}, and has {votes} vote"
            ));
        }
        for vote in &self.missing {
            lines.push(format!(
                "votes: {} has no vote: {}; {}",
                vote.node, vote.reason, vote.remedy
            ));
        }
        for warning in &self.warnings {
            lines.push(format!("votes: {warning}"));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use cias_cluster::testing::voting::single_voter_view;
    use cias_election::master::defect::NodeDefect;
    use cias_election::master::message::Ballot;
    use cias_election::master::participant::ElectionPeer;
    use cias_election::master::self_fencing::FencingState;
    use cias_election::master::voter_set::VoterSet;
    use cias_election::master::voters::VoteWeights;

    use super::*;

    fn id(number: u8) -> MachineId {
        MachineId([number; 16])
    }

    /// The status on the Master `n0` of three members, of which so many are `voters`, after a
    /// `change` of `n2`.
    fn status(voters: u8, change: fn(&mut ElectionPeer)) -> String {
        let at = Duration::from_secs(100);
        let peer_status = |number: u8| PeerStatus {
            name: format!("n{number}"),
            address: Some(Ipv4Addr::LOCALHOST),
            ballot: Ballot {
                term: 1,
                voted_for: Some(id(0)),
            },
            priority: if number == 1 { 0 } else { 50 },
            ..PeerStatus::default()
        };
        let peer = |number| -> ElectionPeer {
            serde_json::from_value(serde_json::json!({"card": peer_status(number), "heard": at}))
                .unwrap()
        };
        let mut last = peer(2);
        change(&mut last);

        let voters = VoteWeights::new((0..voters).map(id), id(0));
        let view = serde_json::json!({
            "at": at,
            "me": id(0),
            "card": PeerStatus { phase: ElectorPhase::Master, ..peer_status(0) },
            "is_master": true,
            "rests": false,
            "roster": VoterSet { cluster_id: 1, version: (1, 1), founder: id(0), voters, is_forced: false, sole_copy: None },
            "peers": BTreeMap::from([(id(1), peer(1)), (id(2), last)]),
            "guests": FencingState::default(),
        });
        let view: ElectorView = serde_json::from_value(view).unwrap();
        let report = FailoverReport {
            members: Some((0..3).map(id).collect()),
            ..FailoverReport::default()
        };
        ElectionStatus::from_view(&view, &report).lines().join("\n")
    }

    #[test]
    fn a_member_without_a_vote_is_named_with_the_reason() {
        assert_eq!(status(3, |_| ()).lines().count(), 1);
        for (found, wanted) in [
            (
                status(2, |_| ()),
                "n2 has no vote: no Master has given it one yet",
            ),
            (
                status(2, |peer| peer.last_heard = Duration::ZERO),
                "n2 has no vote: it was shut down",
            ),
            (
                status(2, |peer| peer.status.ballot.term = 2),
                "n2 has no vote: it has voted in term 2",
            ),
            (
                status(3, |peer| peer.status.ballot.voted_for = Some(id(2))),
                "n2 has no vote: it has voted in term 1",
            ),
            (
                status(3, |peer| {
                    peer.status.obstacle = Some(CampaignObstacle::CannotSave);
                }),
                "n2 has no vote: it cannot write",
            ),
            (
                status(3, |peer| peer.status.priority = 0),
                "no node takes over: not n1, because it has the priority 0; not n2, because it has",
            ),
            (
                status(3, |peer| peer.status.defect = Some(NodeDefect::Unavailable)),
                "not n2, because its keepalived or its failover manager does not run",
            ),
            (
                status(3, |peer| peer.status.defect = Some(NodeDefect::DiskFull)),
                "not n2, because its system disk is full",
            ),
            (
                status(3, |peer| peer.status.is_leaving = true),
                "not n2, because its services were ended",
            ),
        ] {
            assert!(found.contains(wanted), "{found}");
        }
    }

    #[test]
    fn a_node_without_etc_pve_still_counts_as_a_successor() {
        let found = status(3, |peer| peer.status.defect = Some(NodeDefect::NoEtcPve));
        assert_eq!(found.lines().count(), 1, "{found}");
    }

    #[test]
    fn a_majority_without_a_master_names_what_keeps_each_node_from_the_role() {
        let mut view = single_voter_view(ElectorPhase::Voter);
        view.status.priority = 50;
        view.status.defect = Some(NodeDefect::Unavailable);
        let found = failover_warning(&view, &FailoverReport::default()).unwrap();
        assert!(found.contains("not a, because its keepalived"), "{found}");
    }

    #[test]
    fn each_reason_why_a_successor_may_lack_changes_is_shown() {
        let mut view = single_voter_view(ElectorPhase::Master);
        let voter_set = view.voter_set.as_mut().unwrap();
        voter_set.sole_copy = Some(2);
        voter_set.voters = VoteWeights::new([view.me, WITNESS_ID], view.me);
        let witness = ElectionPeer {
            status: PeerStatus::default(),
            last_heard: view.written_at,
            heartbeat: None,
        };
        view.peers.insert(WITNESS_ID, witness);
        let report = FailoverReport {
            quorum: QuorumState::Pending,
            unpatched_nodes: vec![Ipv4Addr::new(10, 0, 0, 7)],
            ..FailoverReport::default()
        };

        let found = ElectionStatus::from_view(&view, &report).lines().join("\n");
        for wanted in ["confirms changes alone", "10.0.0.7", "earlier release"] {
            assert!(found.contains(wanted), "{found}");
        }
    }

    #[test]
    fn a_takeover_that_is_held_up_shows_its_error() {
        let view = single_voter_view(ElectorPhase::TakingOver);
        let report = FailoverReport {
            takeover_obstacle: Some("out of memory".to_owned()),
            ..FailoverReport::default()
        };
        let found = ElectionStatus::from_view(&view, &report).lines().join("\n");
        assert!(
            found.contains("is taking over, and retries: out of memory"),
            "{found}"
        );
    }
}
