//! The messages of the Master's election.

use serde::{Deserialize, Serialize};

use crate::founder::{MachineId, Nonce};

/// The number of a term. A term has at most one Master.
pub type Reign = u64;

/// The term of requests and answers that bind nobody: pre-votes, and the answers to heartbeats.
/// Real terms begin at 1.
///
/// These reuse the existing messages, because earlier releases must be able to read every frame.
pub const NO_TERM: Reign = 0;

/// A node's last vote. It is kept on disk, because a voter that forgot it would let a former Master
/// continue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ballot {
    /// The highest term in which the node has voted.
    pub reign: Reign,
    pub to: Option<MachineId>,
}

impl Ballot {
    /// Does having cast this vote forbid casting the `requested` one?
    pub fn excludes(self, requested: Self) -> bool {
        self.reign >= requested.reign && self != requested
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// "I am here." Sent every second.
    Hello,
    /// "Vote for me", or with [`NO_TERM`]: "Would you?"
    Ask(Ask),
    /// "You have my vote", or with [`NO_TERM`]: "You could have it." Echoes the request's term and
    /// nonce.
    Vote { reign: Reign, round: Nonce },
    /// "No: I have already voted in this term."
    Later(Reign),
    /// "My ports are closed and this term is over for good, so your vote is free."
    Resign(Reign),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ask {
    /// The term that the sender has or wants.
    pub reign: Reign,
    /// Differs for each request, so that a delayed answer does not count for the next one.
    pub round: Nonce,
    /// The sender's priority in keepalived. Of two candidates, the one with the lower priority
    /// pauses.
    pub priority: u8,
}
