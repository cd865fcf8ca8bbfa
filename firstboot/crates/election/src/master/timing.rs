//! The timeouts of the Master's election.

use std::time::Duration;

/// The lease must expire before the votes are free, even if each clock drifts by 1 %.
#[derive(Clone, Copy, Debug)]
pub struct ElectorTiming {
    /// The time between two vote requests.
    pub(crate) request_interval: Duration,
    /// How long the firewall admits clients, counted from just before the vote request that won the
    /// lease.
    pub lease: Duration,
    /// How long a vote stays with the node that got it. Longer than the lease, so that the old
    /// Master's ports are closed before another node can have a majority.
    pub vote_binding: Duration,
    /// How long a candidate requests votes without success before it releases the VIP.
    pub(crate) campaign_timeout: Duration,
    /// How long keepalived is stopped after a failed campaign. Another node takes the VIP within
    /// 5 s. If all nodes pause, as after an outage of the switch, the site has no Master for this
    /// long.
    pub pause_after_campaign: Duration,
    /// How long keepalived is stopped after a failed takeover, so that another node tries.
    pub pause_after_failed_takeover: Duration,
    /// How long a Master may be without the VIP, which keepalived moves within a second.
    pub(crate) vip_grace: Duration,
    /// How long a node must have heard a majority before it may get the VIP.
    pub(crate) min_majority_contact: Duration,
    /// A peer that has not been heard for this long is unreachable.
    pub peer_timeout: Duration,
    /// How long a node waits after its boot for the last Master, whose disk has the newest
    /// metadata.
    pub wait_for_last_master: Duration,
}

impl Default for ElectorTiming {
    fn default() -> Self {
        Self {
            request_interval: Duration::from_millis(500),
            lease: Duration::from_secs(3),
            vote_binding: Duration::from_millis(3200),
            campaign_timeout: Duration::from_secs(5),
            pause_after_campaign: Duration::from_secs(8),
            pause_after_failed_takeover: Duration::from_secs(15),
            vip_grace: Duration::from_secs(1),
            min_majority_contact: Duration::from_secs(5),
            peer_timeout: Duration::from_secs(3),
            wait_for_last_master: Duration::from_mins(2),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_clock_closes_the_ports_before_a_fast_one_frees_the_vote() {
        let timing = ElectorTiming::default();
        assert!(timing.lease.mul_f64(1.01) < timing.vote_binding.mul_f64(0.99));
        assert!(
            timing.request_interval * 6 <= timing.lease,
            "a few lost requests do not end a term"
        );
        assert!(
            timing.vote_binding < timing.campaign_timeout,
            "the votes of a dead Master are free before a candidate gives up"
        );
    }
}
