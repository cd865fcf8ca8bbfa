//! The timeouts of the Master's election.

use std::time::Duration;

/// The lease must expire before the votes are free, even if each clock drifts by 1 %.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The time between two vote requests.
    pub ask: Duration,
    /// How long the firewall admits clients, counted from just before the vote request that won the
    /// lease.
    pub gate: Duration,
    /// How long a vote stays with the node that got it. Longer than the lease, so that the old
    /// Master's ports are closed before another node can have a majority.
    pub vote: Duration,
    /// How long a candidate requests votes without success before it releases the VIP.
    pub candidate: Duration,
    /// How long keepalived is stopped after a failed campaign. Another node takes the VIP within
    /// 5 s. If all nodes pause, as after an outage of the switch, the site has no Master for this
    /// long.
    pub candidate_rest: Duration,
    /// How long keepalived is stopped after a failed takeover, so that another node tries.
    pub rest: Duration,
    /// How long a Master may be without the VIP, which keepalived moves within a second.
    pub homeless: Duration,
    /// How long a node must have heard a majority before it may get the VIP.
    pub steady: Duration,
    /// A peer that has not been heard for this long is unreachable.
    pub silent: Duration,
    /// How long a node waits after its boot for the last Master, whose disk has the newest
    /// metadata.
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
        assert!(ask * 6 <= gate, "a few lost requests do not end a term");
        assert!(
            vote < candidate,
            "the votes of a dead Master are free before a candidate gives up"
        );
    }
}
