//! The leader's half of the stand-in: it synchronises the members' databases and orders the changes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use super::message::{Change, Id, Letter, Reply, Request, Whole};
use super::view::View;
use super::{Group, REACH, REMEMBERED};
use crate::clock::unix_now;
use crate::db::{Mark, Op, Stamp};
use crate::wire::{self, PATIENCE};

/// The outcome of sending a request to a member.
enum Sent {
    Fine,
    /// No process listens there, so the node is not a member of the group.
    Nobody,
    /// Unknown: retry until the member leaves the view.
    Unsure,
}

impl Group {
    pub(super) fn ask(
        &self,
        to: SocketAddr,
        body: Request,
        timeout: Duration,
    ) -> io::Result<Reply> {
        let secret = self
            .secret
            .as_ref()
            .ok_or_else(|| io::Error::other("standalone"))?;
        let from = self.lock().view.me;
        wire::call(to, secret, &Letter { from, body }, timeout)
    }

    /// Makes a change as the leader. Returns its errno, 0 on success, or `None` if it must be retried.
    pub(super) fn lead(&self, id: Id, op: &Op, writer: u32) -> Option<i32> {
        let _leader_lock = self.leading.lock().unwrap_or_else(PoisonError::into_inner);
        let deadline = Instant::now() + REACH;
        let stamp = Stamp {
            writer,
            time: unix_now(),
        };

        while Instant::now() < deadline {
            let (view, online, snapshot) = {
                let state = self.lock();
                if !state.view.leads() || !state.view.quorate || !state.settled {
                    return None;
                }
                if state.recent.contains(&id) {
                    return Some(0);
                }
                if self.is_premature_unlock(&state, op) {
                    return Some(0);
                }
                (state.view.clone(), state.online.clone(), state.whole())
            };

            let mut trial = snapshot.tree.clone();
            if let Err(errno) = trial.apply(op, stamp) {
                return Some(errno as i32);
            }
            let change = Change {
                id,
                op: op.clone(),
                stamp,
                base: snapshot.tree.mark(),
                after: trial.mark(),
            };

            let mut all_confirmed = true;
            for member in online.iter().filter(|member| **member != view.me) {
                match self.pass_on(view.members[member], &change, &snapshot) {
                    Sent::Fine => {}
                    Sent::Nobody => self.offline(*member),
                    Sent::Unsure => all_confirmed = false,
                }
            }

            let mut state = self.lock();
            // A change only counts once all current members have made it.
            if all_confirmed && state.view == view && !state.frozen {
                let result = self.commit(&mut state, trial);
                state.remember(id);
                return Some(result.err().map_or(0, |errno| errno as i32));
            }
            drop(self.changed.wait_timeout(state, Duration::from_millis(100)));
        }
        None
    }

    /// Sends a change to a member, preceded by the whole database if the member is behind.
    fn pass_on(&self, to: SocketAddr, change: &Change, base: &Whole) -> Sent {
        let apply = || self.ask(to, Request::Apply(Box::new(change.clone())), PATIENCE);
        let mut reply = apply();
        if matches!(reply, Ok(Reply::Behind)) {
            reply = self
                .ask(to, Request::Replace(Box::new(base.clone())), PATIENCE)
                .and_then(|_| apply());
        }
        judged(&reply)
    }

    fn offline(&self, member: u32) {
        let mut state = self.lock();
        if state.online.remove(&member) {
            state.generation += 1;
        }
    }

    /// Synchronises whenever that is needed; a follower asks its leader to do it.
    pub(super) fn keep_settled(&self) {
        loop {
            let (view, is_due) = {
                let state = self.lock();
                (state.view.clone(), !state.settled && !state.frozen)
            };
            let mut pause = Duration::from_secs(1);
            if is_due && view.leads() {
                let outcome = self.settle();
                if outcome.is_some() {
                    continue;
                }
                pause = Duration::from_millis(100);
            } else if is_due && let Some(leader) = view.leader() {
                // The reply does not matter: the leader synchronises in its own time.
                let _ = self.ask(view.members[&leader], Request::Join, PATIENCE);
                pause = Duration::from_millis(300);
            }
            self.wait(pause);
        }
    }

    /// Brings all members to the winning database. `None` if that must be retried.
    fn settle(&self) -> Option<()> {
        let _leader_lock = self.leading.lock().unwrap_or_else(PoisonError::into_inner);
        let (view, revision): (View, Mark) = {
            let state = self.lock();
            (state.view.clone(), state.tree.mark())
        };

        let others = view.members.iter().filter(|(id, _)| **id != view.me);
        let mut revisions = BTreeMap::from([(view.me, revision)]);
        for (id, address) in others {
            let reply = self.ask(*address, Request::State, PATIENCE);
            match (judged(&reply), reply) {
                (Sent::Fine, Ok(Reply::State(revision))) => _ = revisions.insert(*id, revision),
                (Sent::Nobody, _) => {}
                _ => return None,
            }
        }

        let (winner, best) = revisions.iter().max_by_key(|(_, revision)| *revision)?;
        if *best != revisions[&view.me] {
            let Ok(Reply::Whole(snapshot)) =
                self.ask(view.members[winner], Request::Fetch, PATIENCE)
            else {
                return None;
            };
            let mut state = self.lock();
            if state.view.members != view.members || state.frozen {
                return None;
            }
            self.replace(&mut state, *snapshot).ok()?;
        }

        let snapshot = self.lock().whole();
        let online: BTreeSet<u32> = revisions.keys().copied().collect();
        for (id, revision) in revisions.iter().filter(|(id, _)| **id != view.me) {
            let address = view.members[id];
            if *revision != snapshot.tree.mark() {
                self.fine(address, Request::Replace(Box::new(snapshot.clone())))?;
            }
            self.fine(address, Request::Settled(online.clone()))?;
        }

        let mut state = self.lock();
        if state.view.members != view.members || state.frozen {
            return None;
        }
        state.settled = true;
        state.online = online;
        state.generation += 1;
        drop(state);
        self.changed.notify_all();
        Some(())
    }

    fn fine(&self, to: SocketAddr, body: Request) -> Option<()> {
        matches!(self.ask(to, body, PATIENCE), Ok(Reply::Fine)).then_some(())
    }
}

impl super::State {
    pub(super) fn whole(&self) -> Whole {
        Whole {
            tree: self.tree.clone(),
            recent: self.recent.clone(),
        }
    }

    pub(super) fn remember(&mut self, id: Id) {
        self.recent.push_back(id);
        if self.recent.len() > REMEMBERED {
            self.recent.pop_front();
        }
    }
}

fn judged(reply: &io::Result<Reply>) -> Sent {
    match reply {
        Ok(Reply::Fine | Reply::State(_)) => Sent::Fine,
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Sent::Nobody,
        _ => Sent::Unsure,
    }
}
