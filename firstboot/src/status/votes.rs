//! What a person sees of the vote for the Master.

use std::net::Ipv4Addr;

use serde::Serialize;

use crate::election::MachineId;
use crate::host::system::Sysroot;
use crate::master::guard::state::Phase;
use crate::master::guard::view::{Report, STEWARD_TROUBLE, TROUBLE, View};
use crate::master::guard::wire::{Card, Obstacle};
use crate::master::guard::{roster, witness};
use crate::services::keepalived::conf::MANUAL;
use crate::state::role::VOTES;

/// The vote, as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Votes {
    /// The nodes vote. Until then the founder is the Master.
    pub active: bool,
    /// The node that serves as Master.
    pub master: Option<String>,
    /// The number of its term.
    pub reign: u64,
    /// It was made Master by `cias switch`, and not released yet.
    pub by_hand: bool,
    /// How many voters there are.
    pub voters: usize,
    /// The names of those that are heard now.
    pub heard: Vec<String>,
    /// The members whose vote is missing.
    pub missing: Vec<MissingVote>,
    /// The site's witness.
    pub witness: Option<Witness>,
    /// This node's watchdog is armed.
    pub watchdog: bool,
    /// The guests that are frozen on this node.
    pub frozen: Vec<u32>,
    /// What keeps the role from moving.
    pub warnings: Vec<String>,
}

/// The site's witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Witness {
    /// Its address.
    pub address: Ipv4Addr,
    /// It answers.
    pub heard: bool,
    /// It has a vote.
    pub votes: bool,
}

/// A member of the cluster that has no vote, or cannot give it to the Master.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MissingVote {
    /// Its name, or its machine id if it was not heard since this node's boot.
    pub node: String,
    /// Its election daemon is heard now.
    pub is_heard: bool,
    /// Why its vote is missing.
    pub reason: String,
    /// What brings it back.
    pub remedy: String,
}

/// The members whose vote is missing. Each of them is one failure less that the site survives.
pub fn missing_votes(view: &View, report: &Report) -> Vec<MissingVote> {
    let heard_voters = view
        .living()
        .filter(|(id, card)| view.is_voter(*id) && card.address.is_some());
    let mut members = report.members.clone().unwrap_or_default();
    members.extend(heard_voters.map(|(id, _)| id));
    members
        .into_iter()
        .filter_map(|id| missing_vote(view, id))
        .collect()
}

fn missing_vote(view: &View, id: MachineId) -> Option<MissingVote> {
    let voters = &view.roster.as_ref()?.voters;
    let should_get_vote = !voters.has(id) && voters.count() < roster::MOST;
    let master = view
        .leader()
        .map(|(_, card)| card)
        .filter(|card| card.phase == Phase::Master);
    let heard = view
        .living()
        .find(|(other, _)| *other == id)
        .map(|(_, card)| card);

    let (reason, remedy) = match (heard, master) {
        (Some(card), _) if card.obstacle == Some(Obstacle::CannotSave) => (
            format!("it cannot write {VOTES}"),
            "check whether its system disk is read-only or failing",
        ),
        (Some(card), Some(master)) if card.ballot.excludes(master.ballot) => (
            format!(
                "it has voted in term {}, and the Master's term is {}",
                card.ballot.reign, master.ballot.reign
            ),
            "if the Master does not begin a later term within a minute, move the role with `cias switch`",
        ),
        _ if !should_get_vote => return None,
        (Some(card), _) if !card.is_leaving => (
            "no Master has given it one yet".to_owned(),
            "the Master does so within seconds if it hears this node and /etc/pve has a quorum",
        ),
        _ => (
            "it was shut down, or its election daemon has never run".to_owned(),
            "power it on, and see `cias status` there",
        ),
    };

    let last_card = heard.or_else(|| view.peers.get(&id).map(|peer| &peer.card));
    let node = last_card.map_or_else(|| format!("the machine {id}"), |card| card.name.clone());
    Some(MissingVote {
        node,
        is_heard: heard.is_some(),
        reason,
        remedy: remedy.to_owned(),
    })
}

/// Why there is no Master, or why the present one would have no successor.
fn role_warning(view: &View, report: &Report) -> Option<String> {
    let voters = &view.roster.as_ref()?.voters;
    let master = view
        .leader()
        .filter(|(_, card)| card.phase == Phase::Master)
        .map(|(id, _)| id);
    let can_vote = |card: &Card| card.obstacle != Some(Obstacle::CannotSave);
    let others = || {
        view.living()
            .filter(|(id, card)| Some(*id) != master && voters.has(*id) && can_vote(card))
    };
    let are_majority = voters.is_majority(&others().map(|(id, _)| id).collect());
    let has_successor = others().any(|(_, card)| card.priority > 0);

    if master.is_some() {
        let reason = match (are_majority, has_successor) {
            (true, true) => return None,
            (true, false) => "the others have the priority 0",
            (false, _) => "the others are no majority",
        };
        return Some(format!(
            "if the Master fails now, no node takes over: {reason}"
        ));
    }

    if let Some(obstacle) = view.card.obstacle {
        Some(format!(
            "this node cannot be the Master: {}",
            obstacle.explanation()
        ))
    } else if !are_majority {
        Some("no majority is heard: switch more nodes on, or see `cias promote --help`".to_owned())
    } else if !has_successor {
        Some("all voters that are heard have the priority 0: power on another node, or see `cias switch --help`".to_owned())
    } else {
        report
            .failure
            .as_ref()
            .map(|why| format!("the last takeover failed: {why}"))
    }
}

impl Votes {
    /// Nothing if no guard has run since the boot.
    pub fn read(root: &Sysroot) -> Option<Self> {
        let Some(view) = View::read(root) else {
            let last = View::last(root);
            let trouble = root
                .attribute(TROUBLE)
                .or(last.as_ref().map(|_| "it does not answer".to_owned()))?;
            let active = crate::state::role::is_voting(root)
                || last.is_some_and(|last| last.roster.is_some());
            return Some(Self {
                active,
                warnings: vec![format!("this node's guard takes no part: {trouble}")],
                ..Self::default()
            });
        };
        let mut votes = Self::of(&view, &Report::last(root));
        votes.warnings.extend(
            root.attribute(STEWARD_TROUBLE)
                .map(|why| format!("this node's steward waits: {why}")),
        );
        Some(votes)
    }

    fn of(view: &View, report: &Report) -> Self {
        let is_living = |id| view.living().any(|(other, _)| other == id);
        let Some(roster) = &view.roster else {
            let silent = report
                .members
                .iter()
                .flatten()
                .filter(|id| !is_living(**id))
                .count();
            let warning = format!(
                "no guard is heard of {silent} of the nodes: `cias status` there tells why"
            );
            return Self {
                warnings: (silent > 0).then_some(warning).into_iter().collect(),
                ..Self::default()
            };
        };
        let master = view
            .leader()
            .filter(|(_, card)| card.phase == Phase::Master);
        let warning = role_warning(view, report);
        let unarmed = view
            .guests
            .trouble
            .as_ref()
            .map(|why| format!("if this node dies, its guests wait for `cias dead`: {why}"));
        let frozen: Vec<u32> = view.guests.frozen.iter().copied().collect();
        let why = report
            .stays_frozen
            .as_deref()
            .unwrap_or("the Master is being asked");
        let stay = (!frozen.is_empty()).then(|| format!("the guests {frozen:?} are FROZEN: {why}"));
        let heard = view.living().filter(|(id, _)| view.is_voter(*id));
        Self {
            active: true,
            master: master.map(|(_, card)| card.name.clone()),
            reign: master.map_or(&view.card, |(_, card)| card).ballot.reign,
            by_hand: master.is_some_and(|(_, card)| card.priority == MANUAL),
            voters: roster.voters.count(),
            heard: heard.map(|(_, card)| card.name.clone()).collect(),
            missing: missing_votes(view, report),
            witness: view.witness.map(|address| Witness {
                address,
                heard: is_living(witness::ID),
                votes: view.is_voter(witness::ID),
            }),
            watchdog: view.guests.is_armed,
            warnings: warning.into_iter().chain(unarmed).chain(stay).collect(),
            frozen,
        }
    }

    /// The lines for a person.
    pub fn lines(&self) -> Vec<String> {
        let watchdog = if self.watchdog { "armed" } else { "off" };
        let heard = format!(
            "{} of {} voters are heard; watchdog {watchdog}",
            self.heard.len(),
            self.voters
        );
        let by_hand = if self.by_hand {
            ", by hand until `cias release`"
        } else {
            ""
        };
        let mut lines = vec![match &self.master {
            Some(master) => {
                format!("votes: {master} is the Master in reign {}{by_hand}; {heard}", self.reign)
            }
            None if self.active => format!("votes: no Master is known; {heard}"),
            None => "votes: none, the founder is the Master until there are two nodes and each has a guard"
                .to_owned(),
        }];
        lines.extend(self.witness.map(
            |Witness {
                 address,
                 heard,
                 votes,
             }| {
                let heard = if heard { "answers" } else { "is silent" };
                let votes = if votes { "a" } else { "no" };
                format!("votes: the witness at {address} {heard}, and has {votes} vote")
            },
        ));
        for MissingVote {
            node,
            reason,
            remedy,
            ..
        } in &self.missing
        {
            lines.push(format!("votes: {node} has no vote: {reason}; {remedy}"));
        }
        lines.extend(
            self.warnings
                .iter()
                .map(|warning| format!("votes: {warning}")),
        );
        lines
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use super::*;
    use crate::master::guard::keeper::Kept;
    use crate::master::guard::message::Ballot;
    use crate::master::guard::roster::Roster;
    use crate::master::guard::seat::Peer;
    use crate::master::guard::voters::Voters;

    fn id(number: u8) -> MachineId {
        MachineId([number; 16])
    }

    /// The status on the Master `n0` of three members, of which so many are `voters`, after a `change` of `n2`.
    fn status(voters: u8, change: fn(&mut Peer)) -> String {
        let at = Duration::from_secs(100);
        let card = |number: u8| Card {
            name: format!("n{number}"),
            address: Some(Ipv4Addr::LOCALHOST),
            ballot: Ballot {
                reign: 1,
                to: Some(id(0)),
            },
            priority: if number == 1 { 0 } else { 50 },
            ..Card::default()
        };
        let peer = |number| -> Peer {
            serde_json::from_value(serde_json::json!({"card": card(number), "heard": at})).unwrap()
        };
        let mut last = peer(2);
        change(&mut last);

        let voters = Voters::new((0..voters).map(id), id(0));
        let view = serde_json::json!({
            "at": at,
            "me": id(0),
            "card": Card { phase: Phase::Master, ..card(0) },
            "is_master": true,
            "rests": false,
            "roster": Roster { cluster: 1, version: (1, 1), founder: id(0), voters, is_forced: false },
            "peers": BTreeMap::from([(id(1), peer(1)), (id(2), last)]),
            "guests": Kept::default(),
        });
        let view: View = serde_json::from_value(view).unwrap();
        let report = Report {
            members: Some((0..3).map(id).collect()),
            ..Report::default()
        };
        Votes::of(&view, &report).lines().join("\n")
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
                status(2, |peer| peer.heard = Duration::ZERO),
                "n2 has no vote: it was shut down",
            ),
            (
                status(2, |peer| peer.card.ballot.reign = 2),
                "n2 has no vote: it has voted in term 2",
            ),
            (
                status(3, |peer| peer.card.ballot.to = Some(id(2))),
                "n2 has no vote: it has voted in term 1",
            ),
            (
                status(3, |peer| peer.card.obstacle = Some(Obstacle::CannotSave)),
                "n2 has no vote: it cannot write",
            ),
            (
                status(3, |peer| peer.card.priority = 0),
                "no node takes over: the others have the priority 0",
            ),
        ] {
            assert!(found.contains(wanted), "{found}");
        }
    }
}
