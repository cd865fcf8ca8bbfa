//! The terms of the guard. Clocks that differ by 1 % keep their order.

use std::time::Duration;

/// The terms of the guard.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Between two questions for votes.
    pub ask: Duration,
    /// How long after a question was stamped the kernel lets clients reach the metadata server.
    pub gate: Duration,
    /// How long a vote stays with the node that got it. Longer than `gate`, so that the old Master's ports
    /// are closed before another node can have a majority.
    pub vote: Duration,
    /// How long a node that has the role's address asks in vain before it lets go of the address.
    pub candidate: Duration,
    /// For how long its keepalived rests then. Another node takes the address within 5 s. If all nodes rest, as after
    /// an outage of the switch, the site has no Master for so long.
    pub candidate_rest: Duration,
    /// For how long the keepalived of a node rests whose takeover has failed, so that another node tries.
    pub rest: Duration,
    /// How long a Master may be without the role's address, which keepalived moves within a second.
    pub homeless: Duration,
    /// A node may get the address once it has heard a majority for so long.
    pub steady: Duration,
    /// A voter that was silent for so long is not heard any more.
    pub silent: Duration,
    /// How long after a start of the machine the last Master is waited for, whose disk knows most.
    pub returns: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            ask: Duration::from_millis(500),
            gate: Duration::from_secs(3),
            vote: Duration::from_millis(3500),
            candidate: Duration::from_secs(5),
            candidate_rest: Duration::from_secs(8),
            rest: Duration::from_secs(15),
            homeless: Duration::from_secs(1),
            steady: Duration::from_secs(5),
            silent: Duration::from_secs(3),
            returns: Duration::from_mins(2),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_clock_closes_the_ports_before_a_fast_one_frees_the_vote() {
        let Timing {
            gate,
            vote,
            ask,
            candidate,
            ..
        } = Timing::default();
        assert!(gate.mul_f64(1.01) < vote.mul_f64(0.99));
        assert!(ask * 6 <= gate, "a few lost questions do not end a reign");
        assert!(
            vote < candidate,
            "the votes of a dead Master are free before a candidate gives up"
        );
    }
}
