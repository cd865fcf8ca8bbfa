//! The decisions of the state machine, each with its reason, for the daemon's log.

use super::{Elector, ElectorPhase};
use crate::founder::MachineId;
use crate::master::message::Term;

/// The most decisions kept for a caller that never collects them, such as the simulator.
const MAX_PENDING_DECISIONS: usize = 32;

/// A decision that is worth a line in the log. A repeated decision is recorded only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionDecision {
    PhaseChanged {
        from: ElectorPhase,
        to: ElectorPhase,
        term: Term,
        reason: &'static str,
    },
    /// This node has given up its own term without changing its phase.
    TermEnded { term: Term, reason: &'static str },
    /// This node's vote has gone to another candidate or term. The candidate may be this node.
    VoteGranted {
        candidate: MachineId,
        term: Term,
        reason: &'static str,
    },
    /// For a pre-vote, `term` is [`NO_TERM`](super::super::message::NO_TERM).
    VoteRefused {
        candidate: MachineId,
        term: Term,
        reason: &'static str,
    },
}

impl Elector {
    /// The decisions since the last call, oldest first.
    pub fn take_decisions(&mut self) -> Vec<ElectionDecision> {
        std::mem::take(&mut self.decisions)
    }

    pub(super) fn record(&mut self, decision: ElectionDecision) {
        if self.decisions.len() < MAX_PENDING_DECISIONS {
            self.decisions.push(decision);
        }
    }

    /// Records a refusal, unless it repeats the last one for this candidate.
    pub(crate) fn record_refusal(
        &mut self,
        candidate: MachineId,
        term: Term,
        reason: &'static str,
    ) {
        let refusal = ElectionDecision::VoteRefused {
            candidate,
            term,
            reason,
        };
        let previous = self.last_refusals.insert(candidate, refusal);
        if previous != Some(refusal) {
            self.record(refusal);
        }
    }
}
