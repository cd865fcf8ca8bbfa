//! When a node leaves the Master's role to another one because it cannot do that job. Pure.
//!
//! Each node tells the others its worst [`Defect`], and steps aside only for a node that is strictly better. So
//! the role stays where it is if all nodes have the same trouble, and never moves in a circle.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::guard::view::View;
use super::guard::wire::Card;

/// How long the cluster may be without a Master before a node that has stepped aside takes the role after all.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(12);

/// What makes a node a poor Master, the mildest first. The names are short because each frame has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Defect {
    /// Its metadata server has hung recently.
    #[serde(rename = "hung")]
    ServerHung,
    /// It can serve `MooseFS`, but can neither move guests nor let servers join.
    #[serde(rename = "pve")]
    NoEtcPve,
    /// It cannot store the metadata.
    #[serde(rename = "full")]
    DiskFull,
    /// It can store neither the metadata nor a vote.
    #[serde(rename = "ro")]
    DiskReadOnly,
    /// It would not take the role. A defect of a later release is read as this one.
    #[serde(rename = "off", other)]
    Unavailable,
}

impl Defect {
    /// Does it keep the node from writing metadata?
    pub fn is_of_disk(self) -> bool {
        matches!(self, Self::DiskFull | Self::DiskReadOnly)
    }

    /// How long a better node must have been there before this one steps aside. `/etc/pve` goes and comes on all
    /// nodes at slightly different times, for example when a node dies.
    fn grace(self) -> Duration {
        match self {
            Self::ServerHung => Duration::ZERO,
            Self::NoEtcPve => Duration::from_secs(30),
            Self::DiskFull | Self::DiskReadOnly | Self::Unavailable => Duration::from_secs(2),
        }
    }

    /// How long a node waits before it hands over a second time. Without `/etc/pve` it still serves `MooseFS`,
    /// which each attempt interrupts.
    fn pause(self) -> Duration {
        if self == Self::NoEtcPve {
            Duration::from_hours(1)
        } else {
            Duration::from_mins(1)
        }
    }
}

impl fmt::Display for Defect {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::ServerHung => "its metadata server has hung for 60 s",
            Self::NoEtcPve => "its /etc/pve is not mounted, hangs or has no quorum",
            Self::DiskFull => "its system disk is full",
            Self::DiskReadOnly => "its system disk is read-only",
            Self::Unavailable => "its keepalived or its failover manager does not run",
        })
    }
}

/// Is there a node that would be a better Master than this one with its `defect`, and that could be elected?
fn has_better_node(view: &View, defect: Defect) -> bool {
    let can_vote = |card: &Card| card.defect != Some(Defect::DiskReadOnly);
    let mut voters: BTreeSet<_> = view
        .living()
        .filter(|(_, card)| can_vote(card))
        .map(|(id, _)| id)
        .collect();
    if defect == Defect::DiskReadOnly {
        voters.remove(&view.me);
    }
    if !view
        .roster
        .as_ref()
        .is_some_and(|roster| roster.voters.is_majority(&voters))
    {
        return false;
    }

    let would_lead = |card: &Card| {
        card.priority > 0 && !card.is_leaving && card.halt.is_none() && card.obstacle.is_none()
    };
    let mut others = view
        .living()
        .filter(|(id, _)| *id != view.me && view.is_voter(*id));
    others.any(|(_, card)| would_lead(card) && card.defect < Some(defect))
}

/// Decides whether this node steps aside: gives the role up, and does not ask for it.
#[derive(Debug, Default)]
pub struct Handover {
    /// Since when a better node has been there without a gap.
    outranked_since: Option<Duration>,
    /// Since when this node has stepped aside without any Master being heard.
    vacant_since: Option<Duration>,
    /// The defect for which this node last gave the role up, and until when it does not do so again.
    paused: Option<(Defect, Duration)>,
    steps_aside: bool,
}

impl Handover {
    /// Takes in the present `view` and this node's `defect`. Returns whether the node steps aside now.
    pub fn decide(&mut self, view: &View, defect: Option<Defect>) -> bool {
        let now = view.at;
        let Some(defect) = defect.filter(|defect| has_better_node(view, *defect)) else {
            *self = Self {
                paused: self.paused,
                ..Self::default()
            };
            return false;
        };

        let outranked_since = *self.outranked_since.get_or_insert(now);
        let is_paused = self
            .paused
            .is_some_and(|(last, until)| defect <= last && now < until);
        if !self.steps_aside && !is_paused && now >= outranked_since + defect.grace() {
            self.steps_aside = true;
            if view.serves.is_some() {
                self.paused = Some((defect, now + defect.pause()));
            }
        }

        if self.steps_aside && view.leader().is_none() {
            let vacant_since = *self.vacant_since.get_or_insert(now);
            if now >= vacant_since + SUCCESSOR_TIMEOUT {
                self.steps_aside = false;
                self.paused = Some((defect, now + defect.pause()));
            }
        } else {
            self.vacant_since = None;
        }
        self.steps_aside
    }
}

#[cfg(test)]
mod tests;
