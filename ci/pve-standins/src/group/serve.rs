//! How a member answers its peers. It accepts requests only from members of its own view, and
//! changes only from their leader, so a node that was cut off cannot change those that no longer
//! see it.

use std::net::TcpListener;
use std::sync::Arc;

use super::message::{Envelope, GroupReply, GroupRequest, OrderedChange};
use super::{GroupState, ReplicationGroup};
use crate::wire;

impl ReplicationGroup {
    pub(super) fn listen(self: &Arc<Self>, listener: TcpListener) {
        let Some(secret) = self.secret.clone() else {
            return;
        };
        let group = Arc::clone(self);
        wire::serve(listener, secret, move |_, envelope: Envelope| {
            group.handle_request(envelope)
        });
    }

    fn handle_request(&self, envelope: Envelope) -> GroupReply {
        let Envelope { from, body } = envelope;
        let mut state = self.lock();
        if state.has_failed {
            return GroupReply::Left;
        }
        state.readmit_member(from);
        if state.is_frozen || !state.view.members.contains_key(&from) {
            return GroupReply::Refused;
        }

        let is_leader = state.view.is_leader();
        let from_leader = state.view.leader() == Some(from);
        match body {
            GroupRequest::Submit(id, op) if is_leader => {
                drop(state);
                self.apply_as_leader(id, &op, from)
                    .map_or(GroupReply::Retry, GroupReply::Done)
            }
            GroupRequest::Join if is_leader => {
                state.is_synchronised = false;
                drop(state);
                self.changed.notify_all();
                GroupReply::Accepted
            }
            GroupRequest::Leave => {
                let address = state.view.members[&from];
                state.remove_member(address);
                self.changed.notify_all();
                GroupReply::Accepted
            }
            GroupRequest::GetRevision if from_leader => GroupReply::Revision(state.tree.revision()),
            GroupRequest::Fetch if from_leader => GroupReply::Snapshot(Box::new(state.snapshot())),
            GroupRequest::Replace(snapshot) if from_leader => self
                .install_snapshot(&mut state, *snapshot)
                .map_or(GroupReply::Left, |()| GroupReply::Accepted),
            GroupRequest::Apply(change) if from_leader => {
                self.apply_as_follower(&mut state, &change)
            }
            GroupRequest::Synchronised(online) if from_leader => {
                for member in &online {
                    state.readmit_member(*member);
                }
                state.is_synchronised = true;
                state.online = online;
                state.generation += 1;
                drop(state);
                self.changed.notify_all();
                GroupReply::Accepted
            }
            GroupRequest::Submit(..) | GroupRequest::Join => GroupReply::Retry,
            _ => GroupReply::Refused,
        }
    }

    fn apply_as_follower(&self, state: &mut GroupState, change: &OrderedChange) -> GroupReply {
        let revision = state.tree.revision();
        // The leader repeats a change when another member did not answer.
        if revision == change.after {
            return GroupReply::Accepted;
        }
        if revision != change.base {
            return GroupReply::Behind;
        }

        let mut tree = state.tree.clone();
        let applied = tree.apply(&change.op, change.stamp);
        if applied.is_err() || tree.revision() != change.after {
            return GroupReply::Behind;
        }

        match self.commit(state, tree) {
            Ok(()) => {
                state.remember_change(change.id);
                GroupReply::Accepted
            }
            Err(_) => GroupReply::Left,
        }
    }
}
