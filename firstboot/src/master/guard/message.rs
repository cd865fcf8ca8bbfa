//! What guards tell each other.

use serde::{Deserialize, Serialize};

use crate::election::{MachineId, Nonce};

/// The number of a Master's term.
pub type Reign = u64;

/// The term of requests and answers that bind nobody: pre-votes, and the answers to heartbeats. Real terms begin at 1.
///
/// They are no messages of their own, because earlier releases must be able to read every frame.
pub const NO_TERM: Reign = 0;

/// The last vote of a node, which its disk keeps: a voter that forgets it would let a former Master go on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ballot {
    /// The highest reign that it voted in.
    pub reign: Reign,
    /// Whom it voted for there.
    pub to: Option<MachineId>,
}

impl Ballot {
    /// Does this vote keep its voter from giving the vote `wanted`?
    pub fn excludes(self, wanted: Self) -> bool {
        self.reign >= wanted.reign && self != wanted
    }
}

/// What guards tell each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// "I am here", each second.
    Hello,
    /// "Vote for me", or with [`NO_TERM`]: "Would you?"
    Ask(Ask),
    /// "You have my vote, for this request", or with [`NO_TERM`]: "You could have it."
    Vote {
        /// The question's reign.
        reign: Reign,
        /// The question's number.
        round: Nonce,
    },
    /// "You do not: I have voted in this reign since."
    Later(Reign),
    /// "My ports are closed, and this reign is over for good: your vote is free."
    Resign(Reign),
}

/// A question for votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ask {
    /// The term that the node has or wants.
    pub reign: Reign,
    /// A new number for each question, so that a late answer does not count for the next one.
    pub round: Nonce,
    /// keepalived's priority of the node. If two ask, the one with the lower priority pauses.
    pub priority: u8,
}
