//! The leader's half of the stand-in: it synchronises the members' databases and orders the
//! changes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use nix::errno::Errno;

use super::message::{ChangeId, Envelope, GroupReply, GroupRequest, OrderedChange, Snapshot};
use super::view::MembershipView;
use super::{MAX_RECENT_CHANGES, REPLICATION_TIMEOUT, ReplicationGroup};
use crate::clock::unix_now;
use crate::db::{Operation, Revision, WriteStamp};
use crate::wire::{self, PEER_TIMEOUT};

/// The outcome of sending a request to a member.
enum Delivery {
    Confirmed,
    /// No process listens there, so the node is not a member of the group.
    NotListening,
    /// Unknown: retry until the member leaves the view.
    Unknown,
}

impl ReplicationGroup {
    pub(super) fn call_member(
        &self,
        to: SocketAddr,
        body: GroupRequest,
        timeout: Duration,
    ) -> io::Result<GroupReply> {
        let secret = self
            .secret
            .as_ref()
            .ok_or_else(|| io::Error::other("standalone"))?;
        let from = self.lock().view.me;
        let reply = wire::call(to, secret, &Envelope { from, body }, timeout);
        if matches!(reply, Ok(GroupReply::Left)) {
            self.lock().remove_member(to);
        }
        reply
    }

    /// Makes a change as the leader. Returns its errno, 0 on success, or `None` if it must be
    /// retried.
    pub(super) fn apply_as_leader(&self, id: ChangeId, op: &Operation, writer: u32) -> Option<i32> {
        let _leader_lock = self
            .leader_lock
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let deadline = Instant::now() + REPLICATION_TIMEOUT;
        let stamp = WriteStamp {
            writer,
            time: unix_now(),
        };

        while Instant::now() < deadline {
            let (view, online, snapshot) = {
                let state = self.lock();
                if !state.view.is_leader() || !state.view.quorate || !state.is_synchronised {
                    return None;
                }
                if state.recent_changes.contains(&id) {
                    return Some(0);
                }
                if self.is_premature_unlock(&state, op) {
                    return Some(Errno::EACCES as i32);
                }
                (state.view.clone(), state.online.clone(), state.snapshot())
            };

            let mut trial = snapshot.tree.clone();
            if let Err(errno) = trial.apply(op, stamp) {
                return Some(errno as i32);
            }
            let change = OrderedChange {
                id,
                op: op.clone(),
                stamp,
                base: snapshot.tree.revision(),
                after: trial.revision(),
            };

            let mut all_confirmed = true;
            for member in online.iter().filter(|member| **member != view.me) {
                match self.replicate(view.members[member], &change, &snapshot) {
                    Delivery::Confirmed => {}
                    Delivery::NotListening => self.mark_offline(*member),
                    Delivery::Unknown => all_confirmed = false,
                }
            }

            let mut state = self.lock();
            // A change only counts once all current members have made it.
            if all_confirmed && state.view == view && !state.is_frozen {
                // The others have the change, so only the leader's own writer sees its failure.
                let failure = self.commit(&mut state, trial).err();
                state.remember_change(id);
                return Some(
                    failure
                        .filter(|_| writer == view.me)
                        .map_or(0, |it| it as i32),
                );
            }
            drop(self.changed.wait_timeout(state, Duration::from_millis(100)));
        }
        None
    }

    /// Sends a change to a member, preceded by the whole database if the member is behind.
    fn replicate(&self, to: SocketAddr, change: &OrderedChange, base: &Snapshot) -> Delivery {
        let apply = || {
            self.call_member(
                to,
                GroupRequest::Apply(Box::new(change.clone())),
                PEER_TIMEOUT,
            )
        };
        let mut reply = apply();
        if matches!(reply, Ok(GroupReply::Behind)) {
            reply = self
                .call_member(
                    to,
                    GroupRequest::Replace(Box::new(base.clone())),
                    PEER_TIMEOUT,
                )
                .and_then(|_| apply());
        }
        delivery_of(&reply)
    }

    fn mark_offline(&self, member: u32) {
        let mut state = self.lock();
        if state.online.remove(&member) {
            state.generation += 1;
        }
    }

    /// Synchronises whenever that is needed; a follower asks its leader to do it.
    pub(super) fn keep_synchronised(&self) {
        while !self.lock().has_failed {
            let (view, is_due) = {
                let state = self.lock();
                (
                    state.view.clone(),
                    !state.is_synchronised && !state.is_frozen,
                )
            };
            let mut pause = Duration::from_secs(1);
            if is_due && view.is_leader() {
                let outcome = self.synchronise();
                if outcome.is_some() {
                    continue;
                }
                pause = Duration::from_millis(100);
            } else if is_due && let Some(leader) = view.leader() {
                // The reply does not matter: the leader synchronises in its own time.
                let _ = self.call_member(view.members[&leader], GroupRequest::Join, PEER_TIMEOUT);
                pause = Duration::from_millis(300);
            }
            self.wait_for_change(pause);
        }
        self.announce_departure();
    }

    /// Brings all members to the winning database. `None` if that must be retried.
    fn synchronise(&self) -> Option<()> {
        let _leader_lock = self
            .leader_lock
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let (view, revision): (MembershipView, Revision) = {
            let state = self.lock();
            (state.view.clone(), state.tree.revision())
        };

        let others = view.members.iter().filter(|(id, _)| **id != view.me);
        let mut revisions = BTreeMap::from([(view.me, revision)]);
        for (id, address) in others {
            let reply = self.call_member(*address, GroupRequest::GetRevision, PEER_TIMEOUT);
            match (delivery_of(&reply), reply) {
                (Delivery::Confirmed, Ok(GroupReply::Revision(revision))) => {
                    _ = revisions.insert(*id, revision);
                }
                (Delivery::NotListening, _) => {}
                _ => return None,
            }
        }

        let (winner, best) = revisions.iter().max_by_key(|(_, revision)| *revision)?;
        if *best != revisions[&view.me] {
            let Ok(GroupReply::Snapshot(snapshot)) =
                self.call_member(view.members[winner], GroupRequest::Fetch, PEER_TIMEOUT)
            else {
                return None;
            };
            let mut state = self.lock();
            if state.view.members != view.members || state.is_frozen {
                return None;
            }
            self.install_snapshot(&mut state, *snapshot).ok()?;
        }

        let snapshot = self.lock().snapshot();
        let online: BTreeSet<u32> = revisions.keys().copied().collect();
        for (id, revision) in revisions.iter().filter(|(id, _)| **id != view.me) {
            let address = view.members[id];
            if *revision != snapshot.tree.revision() {
                self.call_expecting_success(
                    address,
                    GroupRequest::Replace(Box::new(snapshot.clone())),
                )?;
            }
            self.call_expecting_success(address, GroupRequest::Synchronised(online.clone()))?;
        }

        let mut state = self.lock();
        if state.view.members != view.members || state.is_frozen {
            return None;
        }
        state.is_synchronised = true;
        state.online = online;
        state.generation += 1;
        drop(state);
        self.changed.notify_all();
        Some(())
    }

    fn call_expecting_success(&self, to: SocketAddr, body: GroupRequest) -> Option<()> {
        matches!(
            self.call_member(to, body, PEER_TIMEOUT),
            Ok(GroupReply::Accepted)
        )
        .then_some(())
    }
}

impl super::GroupState {
    pub(super) fn snapshot(&self) -> Snapshot {
        Snapshot {
            tree: self.tree.clone(),
            recent_changes: self.recent_changes.clone(),
        }
    }

    pub(super) fn remember_change(&mut self, id: ChangeId) {
        self.recent_changes.push_back(id);
        if self.recent_changes.len() > MAX_RECENT_CHANGES {
            self.recent_changes.pop_front();
        }
    }
}

fn delivery_of(reply: &io::Result<GroupReply>) -> Delivery {
    match reply {
        Ok(GroupReply::Accepted | GroupReply::Revision(_)) => Delivery::Confirmed,
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Delivery::NotListening,
        _ => Delivery::Unknown,
    }
}
