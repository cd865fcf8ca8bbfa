//! The messages of the Master's election.

use serde::{Deserialize, Serialize};

use crate::founder::{MachineId, Nonce};

/// The number of a term. A term has at most one Master.
pub type Term = u64;

/// The term of requests and answers that bind nobody: pre-votes, and the answers to heartbeats.
/// Real terms begin at 1.
///
/// These reuse the existing messages, because every node must be able to read every frame
/// during an upgrade.
pub const NO_TERM: Term = 0;

/// A node's last vote. It is kept on disk, because a voter that forgot it would let a former Master
/// continue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ballot {
    /// The highest term in which the node has voted.
    #[serde(rename = "reign")]
    pub term: Term,
    #[serde(rename = "to")]
    pub voted_for: Option<MachineId>,
}

impl Ballot {
    /// Does having cast this vote forbid casting the `requested` one?
    pub fn excludes(self, requested: Self) -> bool {
        self.term >= requested.term && self != requested
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ElectionMessage {
    /// "I am here." Sent every second.
    Hello,
    /// "Vote for me", or with [`NO_TERM`]: "Would you?"
    #[serde(rename = "Ask")]
    RequestVote(VoteRequest),
    /// "You have my vote", or with [`NO_TERM`]: "You could have it." Echoes the request's term and
    /// nonce.
    Vote {
        #[serde(rename = "reign")]
        term: Term,
        #[serde(rename = "round")]
        nonce: Nonce,
    },
    /// "No: I have already voted in this term."
    #[serde(rename = "Later")]
    LaterTerm(Term),
    /// "My ports are closed and this term is over for good, so your vote is free."
    Resign(Term),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRequest {
    /// The term that the sender has or wants.
    #[serde(rename = "reign")]
    pub term: Term,
    /// Differs for each request, so that a delayed answer does not count for the next one.
    #[serde(rename = "round")]
    pub nonce: Nonce,
    /// The sender's priority in keepalived. Of two candidates, the one with the lower priority
    /// pauses.
    pub priority: u8,
}
