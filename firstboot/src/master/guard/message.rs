//! What guards tell each other.

use serde::{Deserialize, Serialize};

use crate::election::{MachineId, Nonce};

/// The number of a Master's term.
pub type Reign = u64;

/// The last vote of a node, which its disk keeps: a voter that forgets it would let a former Master go on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ballot {
    /// The highest reign that it voted in.
    pub reign: Reign,
    /// Whom it voted for there.
    pub to: Option<MachineId>,
}

/// What guards tell each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// "I am here", each second.
    Hello,
    /// "Vote for me."
    Ask(Ask),
    /// "You have my vote, for this question."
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
