//! The timeouts of the founder's election. The values allow for a loss of 30 % of the frames.

use std::time::Duration;

#[derive(Clone, Debug)]
pub struct Timing {
    /// How long a server with a link must hear no better one before it concludes that there is
    /// none. A switch port with classic spanning tree passes nothing for its first 30 s, and for up
    /// to 50 s if it has two delays to learn.
    pub listen: Duration,
    /// How long a claim must stand unopposed.
    pub claim: Duration,
    /// How long a peer counts as alive after a proof.
    pub alive: Duration,
    /// How long after its last proof a founder that has taken its identity is waited for. It may be
    /// rebooting, which takes a server minutes.
    pub returns: Duration,
    /// How long a challenged peer has to give a proof.
    pub proof: Duration,
    /// How long a peer without a proof may be silent before it is forgotten.
    pub forget: Duration,
    /// How long an echo of this server's nonce counts as a proof.
    pub fresh: Duration,
    /// The time between two frames of a server that must be heard or needs an answer.
    pub fast: Duration,
    /// The minimum time between two frames of any other server.
    pub slow: Duration,
    /// What each known peer adds to the slow interval, so that a thousand servers together send
    /// only a few hundred frames a second.
    pub slow_per_peer: Duration,
    /// The minimum time between two frames of a node that has its identity.
    pub settled: Duration,
    /// What each known peer adds to that interval, so that a thousand nodes together send about
    /// twenty frames a second in the long run.
    pub settled_per_peer: Duration,
    /// The minimum delay before a challenge is answered.
    pub answer: Duration,
    /// The minimum time between two requests of one server.
    pub asked: Duration,
    /// How often a node asks whether its identity is still valid.
    pub confirmed: Duration,
    /// The pause after the first refusal. It doubles with each further one.
    pub refused: Duration,
    pub refused_most: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            listen: Duration::from_mins(1),
            claim: Duration::from_secs(10),
            alive: Duration::from_secs(20),
            returns: Duration::from_mins(5),
            proof: Duration::from_secs(15),
            forget: Duration::from_secs(30),
            fresh: Duration::from_secs(5),
            fast: Duration::from_millis(500),
            slow: Duration::from_secs(2),
            slow_per_peer: Duration::from_millis(4),
            settled: Duration::from_secs(5),
            settled_per_peer: Duration::from_millis(50),
            answer: Duration::from_millis(100),
            asked: Duration::from_secs(3),
            confirmed: Duration::from_mins(10),
            refused: Duration::from_secs(15),
            refused_most: Duration::from_mins(10),
        }
    }
}

impl Timing {
    /// All timeouts divided by `factor`, for tests.
    #[must_use]
    pub fn hurried(self, factor: u32) -> Self {
        Self {
            listen: self.listen / factor,
            claim: self.claim / factor,
            alive: self.alive / factor,
            returns: self.returns / factor,
            proof: self.proof / factor,
            forget: self.forget / factor,
            fresh: self.fresh / factor,
            fast: self.fast / factor,
            slow: self.slow / factor,
            slow_per_peer: self.slow_per_peer / factor,
            settled: self.settled / factor,
            settled_per_peer: self.settled_per_peer / factor,
            answer: self.answer / factor,
            asked: self.asked / factor,
            confirmed: self.confirmed / factor,
            refused: self.refused / factor,
            refused_most: self.refused_most / factor,
        }
    }
}

pub(super) fn between(jitter: &mut fastrand::Rng, min: Duration, max: Duration) -> Duration {
    let spread = u64::try_from(max.saturating_sub(min).as_micros()).unwrap_or(u64::MAX);
    min + Duration::from_micros(jitter.u64(0..=spread))
}
