//! Replay protection: a frame is fresh only if it echoes a nonce that the receiver has just sent.

use std::collections::VecDeque;
use std::time::Duration;

use super::{MachineId, Nonce};

/// The nonces that this server has sent in the last few seconds, oldest first.
#[derive(Debug, Default)]
pub(crate) struct SentNonces(VecDeque<(Duration, Nonce)>);

impl SentNonces {
    pub(crate) fn record(&mut self, nonce: Nonce, now: Duration, lifetime: Duration) {
        self.expire(now, lifetime);
        self.0.push_back((now, nonce));
    }

    /// Is one of `echoes` a nonce that this server has sent recently?
    pub(crate) fn contains_any(
        &mut self,
        echoes: &[Nonce],
        now: Duration,
        lifetime: Duration,
    ) -> bool {
        self.expire(now, lifetime);
        self.0.iter().any(|(_, nonce)| echoes.contains(nonce))
    }

    /// Did this server send `nonce`? A frame that carries it is then its own, reflected by the
    /// network.
    pub(crate) fn is_own(&self, nonce: Nonce) -> bool {
        self.0.iter().any(|(_, own)| *own == nonce)
    }

    fn expire(&mut self, now: Duration, lifetime: Duration) {
        while self
            .0
            .front()
            .is_some_and(|(sent, _)| now.saturating_sub(*sent) > lifetime)
        {
            self.0.pop_front();
        }
    }
}

/// Other servers' nonces that are still to be echoed, the latest of each server.
#[derive(Debug, Default)]
pub(crate) struct EchoQueue {
    queue: VecDeque<(MachineId, Nonce)>,
}

impl EchoQueue {
    /// Queues the nonce that a server has just sent. Beyond `limit` the oldest are dropped, and
    /// their senders ask again.
    pub(crate) fn push(&mut self, from: MachineId, nonce: Nonce, limit: usize) {
        if let Some(known) = self.queue.iter_mut().find(|(id, _)| *id == from) {
            known.1 = nonce;
            return;
        }

        let surplus = (self.queue.len() + 1).saturating_sub(limit);
        self.queue.drain(..surplus);
        self.queue.push_back((from, nonce));
    }

    /// Removes up to `limit` nonces, the longest waiting first.
    pub(crate) fn take(&mut self, limit: usize) -> Vec<Nonce> {
        let count = self.queue.len().min(limit);
        self.queue.drain(..count).map(|(_, nonce)| nonce).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nonces_of_the_last_moment_prove_anything() {
        let mut sent_nonces = SentNonces::default();
        let lifetime = Duration::from_secs(5);
        sent_nonces.record(Nonce(7), Duration::from_secs(10), lifetime);
        assert!(sent_nonces.contains_any(&[Nonce(1), Nonce(7)], Duration::from_secs(15), lifetime));
        assert!(!sent_nonces.contains_any(&[Nonce(1)], Duration::from_secs(15), lifetime));
        assert!(
            !sent_nonces.contains_any(&[Nonce(7)], Duration::from_secs(16), lifetime),
            "too late"
        );
        assert!(!sent_nonces.is_own(Nonce(7)));
    }

    #[test]
    fn of_each_machine_the_latest_nonce_is_repeated_once() {
        let mut echoes = EchoQueue::default();
        for (from, nonce) in [(1, 1), (2, 2), (1, 3), (3, 4)] {
            echoes.push(MachineId([from; 16]), Nonce(nonce), 3);
        }
        assert_eq!(echoes.take(2), [Nonce(3), Nonce(2)]);
        echoes.push(MachineId([4; 16]), Nonce(5), 1);
        assert_eq!(echoes.take(9), [Nonce(5)], "the oldest is dropped");
        assert!(echoes.is_empty());
    }
}
