//! What a person sees of the vote for the Master.

use std::net::Ipv4Addr;

use serde::Serialize;

use crate::host::system::Sysroot;
use crate::master::guard::state::Phase;
use crate::master::guard::view::{Report, STEWARD_TROUBLE, TROUBLE, View};
use crate::master::guard::witness;
use crate::services::keepalived::conf::MANUAL;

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

impl Votes {
    /// Nothing if no guard has run since the boot.
    pub fn read(root: &Sysroot) -> Option<Self> {
        let Some(view) = View::read(root) else {
            let last = View::last(root);
            let trouble =
                root.attribute(TROUBLE).or(last.as_ref().map(|_| "it does not answer".to_owned()))?;
            let active =
                crate::state::role::is_voting(root) || last.is_some_and(|last| last.roster.is_some());
            return Some(Self {
                active,
                warnings: vec![format!("this node's guard takes no part: {trouble}")],
                ..Self::default()
            });
        };
        let mut votes = Self::of(&view, &Report::last(root));
        votes
            .warnings
            .extend(root.attribute(STEWARD_TROUBLE).map(|why| format!("this node's steward waits: {why}")));
        Some(votes)
    }

    fn of(view: &View, report: &Report) -> Self {
        let is_living = |id| view.living().any(|(other, _)| other == id);
        let Some(roster) = &view.roster else {
            let silent = report.members.iter().flatten().filter(|id| !is_living(**id)).count();
            let warning =
                format!("no guard is heard of {silent} of the nodes: `cias status` there tells why");
            return Self {
                warnings: (silent > 0).then_some(warning).into_iter().collect(),
                ..Self::default()
            };
        };
        let master = view.leader().filter(|(_, card)| card.phase == Phase::Master);
        let others =
            view.living().map(|(id, _)| id).filter(|id| master.is_none_or(|(master, _)| master != *id));
        let warning = match (master, roster.voters.is_majority(&others.collect())) {
            (Some(_), true) => None,
            (Some(_), false) => {
                Some("if the Master fails now, no node takes over: the others are no majority".to_owned())
            }
            (None, true) => report.failure.as_ref().map(|why| format!("the last takeover failed: {why}")),
            (None, false) => {
                Some("no majority is heard: switch more nodes on, or see `cias promote --help`".to_owned())
            }
        };
        let unarmed = view
            .guests
            .trouble
            .as_ref()
            .map(|why| format!("if this node dies, its guests wait for `cias dead`: {why}"));
        let frozen: Vec<u32> = view.guests.frozen.iter().copied().collect();
        let why = report.stays_frozen.as_deref().unwrap_or("the Master is being asked");
        let stay = (!frozen.is_empty()).then(|| format!("the guests {frozen:?} are FROZEN: {why}"));
        let heard = view.living().filter(|(id, _)| view.is_voter(*id));
        Self {
            active: true,
            master: master.map(|(_, card)| card.name.clone()),
            reign: master.map_or(&view.card, |(_, card)| card).ballot.reign,
            by_hand: master.is_some_and(|(_, card)| card.priority == MANUAL),
            voters: roster.voters.count(),
            heard: heard.map(|(_, card)| card.name.clone()).collect(),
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
        let heard = format!("{} of {} voters are heard; watchdog {watchdog}", self.heard.len(), self.voters);
        let by_hand = if self.by_hand { ", by hand until `cias release`" } else { "" };
        let mut lines = vec![match &self.master {
            Some(master) => {
                format!("votes: {master} is the Master in reign {}{by_hand}; {heard}", self.reign)
            }
            None if self.active => format!("votes: no Master is known; {heard}"),
            None => "votes: none, the founder is the Master until there are two nodes and each has a guard"
                .to_owned(),
        }];
        lines.extend(self.witness.map(|Witness { address, heard, votes }| {
            let (heard, votes) =
                (if heard { "answers" } else { "is silent" }, if votes { "a" } else { "no" });
            format!("votes: the witness at {address} {heard}, and has {votes} vote")
        }));
        lines.extend(self.warnings.iter().map(|warning| format!("votes: {warning}")));
        lines
    }
}
