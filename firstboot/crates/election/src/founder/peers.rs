//! The peers that matter to a server: founders, and those that outrank it. All others are only
//! counted.

use std::collections::VecDeque;
use std::time::Duration;

use super::frame::DiscoveryFrame;
use super::rank::{DiscoveryPhase, FounderProgress, Rank};
use super::timing::DiscoveryTiming;
use super::{MachineId, Nonce};

/// Beyond this, the lowest-ranking peer is dropped. It is added again once others are gone.
const MAX_PEERS: usize = 16;

/// Forgetting the oldest unresponsive peer only costs another challenge.
const MAX_UNRESPONSIVE_PEERS: usize = 256;

/// Enough to count thousands of servers to within a few percent.
const COUNTER_BITS: usize = 8192;

#[derive(Clone, Debug)]
pub(super) struct DiscoveredPeer {
    pub(crate) rank: Rank,
    /// From the peer's trailer; empty if its frame had none.
    name: String,
    /// The unchangeable keys in which the peer's site differs from this server's.
    pub(crate) differing_keys: Vec<String>,
    /// The nonce of the peer's last proof. A later frame may have been a replay.
    pub(crate) nonce: Nonce,
    /// When the last signed frame arrived, which may have been a replay.
    pub(crate) last_heard: Duration,
    /// When the peer last proved that it is alive.
    pub(crate) proved_at: Option<Duration>,
    /// When the peer was first challenged for a proof that it has not given yet.
    challenged_at: Option<Duration>,
}

impl DiscoveredPeer {
    /// What messages call the peer.
    pub(crate) fn name(&self) -> String {
        if self.name.is_empty() {
            format!("the server {}", self.rank.id)
        } else {
            self.name.clone()
        }
    }

    pub(crate) fn is_of_same_site(&self) -> bool {
        self.differing_keys.is_empty()
    }

    /// Must the server with `own_rank` yield to this peer? One whose cluster exists does not
    /// give it up for a peer whose cluster would never admit it.
    fn prevails_over(&self, own_rank: &Rank) -> bool {
        let has_own_cluster = own_rank.progress == FounderProgress::Founded
            && own_rank.phase != DiscoveryPhase::Member;
        self.rank.outranks(own_rank) && (self.is_of_same_site() || !has_own_cluster)
    }

    pub(crate) fn is_alive(&self, now: Duration, timing: &DiscoveryTiming) -> bool {
        self.proved_at
            .is_some_and(|proved| now.saturating_sub(proved) <= timing.proof_lifetime)
    }
}

/// Estimates how many different servers were heard. A table of thousands of ids is not worth its
/// cost, because the number only spaces frames out and is shown to people.
#[derive(Debug)]
struct DistinctCounter {
    bits: Box<[u64; COUNTER_BITS / 64]>,
    bits_set: usize,
}

impl DistinctCounter {
    fn add(&mut self, id: MachineId) {
        // The id is a hash already.
        let bit = usize::from(u16::from_be_bytes([id.0[0], id.0[1]])) % COUNTER_BITS;
        let word = &mut self.bits[bit / 64];
        let mask = 1 << (bit % 64);
        self.bits_set += usize::from(*word & mask == 0);
        *word |= mask;
    }

    /// Linear counting: estimates the number of ids from how many bits are still zero.
    #[expect(clippy::cast_precision_loss, reason = "a few thousand")]
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "at most COUNTER_BITS * ln(COUNTER_BITS)"
    )]
    fn estimate(&self) -> usize {
        let all = COUNTER_BITS as f64;
        let empty = (COUNTER_BITS - self.bits_set).max(1) as f64;
        (all * (all / empty).ln()).round() as usize
    }
}

impl Default for DistinctCounter {
    fn default() -> Self {
        Self {
            bits: Box::new([0; COUNTER_BITS / 64]),
            bits_set: 0,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct PeerTable {
    known: Vec<DiscoveredPeer>,
    unresponsive: VecDeque<MachineId>,
    counter: DistinctCounter,
    /// The last estimate, cached because it costs a logarithm.
    count: usize,
}

impl PeerTable {
    /// About how many servers were ever heard.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Records a signed frame. It `is_proof` if it echoes a recent nonce of this server, and
    /// `is_relevant` if its sender is a founder or outranks this server.
    pub(crate) fn record_frame(
        &mut self,
        rank: Rank,
        frame: &DiscoveryFrame,
        differing_keys: Vec<String>,
        is_proof: bool,
        is_relevant: bool,
        now: Duration,
    ) {
        let before = self.counter.bits_set;
        self.counter.add(rank.id);
        if self.counter.bits_set != before {
            self.count = self.counter.estimate();
        }

        if !is_relevant {
            // A replayed frame must not make this server forget a peer that has proved to outrank
            // it.
            if is_proof {
                self.known.retain(|peer| peer.rank.id != rank.id);
            }
            return;
        }

        if is_proof {
            self.unresponsive.retain(|id| *id != rank.id);
        } else if self.unresponsive.contains(&rank.id) {
            return;
        }

        let received = DiscoveredPeer {
            rank,
            name: frame.trailer.name.clone(),
            differing_keys,
            nonce: frame.nonce,
            last_heard: now,
            proved_at: is_proof.then_some(now),
            challenged_at: None,
        };
        match self.known.iter_mut().find(|peer| peer.rank.id == rank.id) {
            Some(peer) if is_proof => *peer = received,
            Some(peer) => {
                peer.last_heard = now;
                // This frame may be a replay, so it does not change a rank that was proved.
                if peer.proved_at.is_none() {
                    peer.rank = rank;
                }
            }
            None => self.insert(received),
        }
    }

    fn insert(&mut self, peer: DiscoveredPeer) {
        self.known.push(peer);
        if self.known.len() > MAX_PEERS
            && let Some(lowest) =
                (0..self.known.len()).min_by_key(|index| self.known[*index].rank.sort_key())
        {
            self.known.swap_remove(lowest);
        }
    }

    /// Drops the peers that are gone: those that ignored a challenge, and unproved ones that fell
    /// silent.
    pub(crate) fn expire(&mut self, now: Duration, timing: &DiscoveryTiming) {
        let unresponsive = &mut self.unresponsive;
        self.known.retain_mut(|peer| {
            if peer.is_alive(now, timing) {
                return true;
            }
            if let Some(proved) = peer.proved_at.take() {
                // The proof has expired. From now on this peer counts as merely heard.
                peer.last_heard = peer.last_heard.max(proved);
            }
            if peer.challenged_at.is_some_and(|challenged_at| {
                now.saturating_sub(challenged_at) > timing.challenge_timeout
            }) {
                unresponsive.push_back(peer.rank.id);
                if unresponsive.len() > MAX_UNRESPONSIVE_PEERS {
                    unresponsive.pop_front();
                }
                return false;
            }
            now.saturating_sub(peer.last_heard) <= timing.peer_timeout
        });
    }

    /// The highest-ranking peer that is alive and outranks `own_rank`. Of two Masters, that of this
    /// server's site comes first.
    pub(crate) fn best(
        &self,
        own_rank: &Rank,
        now: Duration,
        timing: &DiscoveryTiming,
    ) -> Option<&DiscoveredPeer> {
        self.known
            .iter()
            .filter(|peer| peer.is_alive(now, timing) && peer.prevails_over(own_rank))
            .max_by_key(|peer| {
                let is_master = peer.rank.phase == DiscoveryPhase::Serving;
                (is_master && peer.is_of_same_site(), peer.rank.sort_key())
            })
    }

    pub(crate) fn alive<'a>(
        &'a self,
        now: Duration,
        timing: &'a DiscoveryTiming,
    ) -> impl Iterator<Item = &'a DiscoveredPeer> {
        self.known
            .iter()
            .filter(move |peer| peer.is_alive(now, timing))
    }

    /// The peers that outrank `own_rank`, but have yet to prove that they are alive.
    pub(crate) fn unproved(
        &self,
        own_rank: &Rank,
        now: Duration,
        timing: &DiscoveryTiming,
    ) -> impl Iterator<Item = &DiscoveredPeer> {
        self.known
            .iter()
            .filter(move |peer| !peer.is_alive(now, timing) && peer.prevails_over(own_rank))
    }

    /// Picks the `limit` highest-ranking unproved peers to challenge, and starts their time to
    /// answer.
    pub(crate) fn challenge(
        &mut self,
        own_rank: &Rank,
        limit: usize,
        now: Duration,
        timing: &DiscoveryTiming,
    ) -> Vec<MachineId> {
        let mut unproved: Vec<&mut DiscoveredPeer> = self
            .known
            .iter_mut()
            .filter(|peer| !peer.is_alive(now, timing) && peer.prevails_over(own_rank))
            .collect();
        unproved.sort_by_key(|peer| std::cmp::Reverse(peer.rank.sort_key()));

        let mut challenged = Vec::new();
        for peer in unproved.into_iter().take(limit) {
            peer.challenged_at.get_or_insert(now);
            challenged.push(peer.rank.id);
        }
        challenged
    }
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;

    #[test]
    fn servers_are_counted_approximately_and_each_only_once() {
        let id = |number: u32| {
            let digest = Sha256::digest(number.to_be_bytes());
            MachineId(digest[..16].try_into().unwrap())
        };
        for (machines, least, most) in [
            (0, 0, 0),
            (1, 1, 1),
            (3, 3, 3),
            (32, 31, 33),
            (1270, 1200, 1340),
        ] {
            let mut count = DistinctCounter::default();
            for number in (0..machines).chain(0..machines) {
                count.add(id(number));
            }
            assert!(
                (least..=most).contains(&count.estimate()),
                "{machines}: {}",
                count.estimate()
            );
        }
    }
}
