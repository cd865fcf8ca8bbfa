//! How a member answers its peers. It accepts requests only from members of its own view, and changes
//! only from their leader, so a node that was cut off cannot change those that no longer see it.

use std::net::TcpListener;
use std::sync::Arc;

use super::message::{Change, Letter, Reply, Request};
use super::{Group, State};
use crate::wire;

impl Group {
    pub(super) fn listen(self: &Arc<Self>, listener: TcpListener) {
        let Some(secret) = self.secret.clone() else {
            return;
        };
        let group = Arc::clone(self);
        wire::serve(listener, secret, move |_, envelope: Letter| {
            group.answer(envelope)
        });
    }

    fn answer(&self, envelope: Letter) -> Reply {
        let Letter { from, body } = envelope;
        let mut state = self.lock();
        if state.frozen || !state.view.members.contains_key(&from) {
            return Reply::Refused;
        }

        let is_leader = state.view.leads();
        let from_leader = state.view.leader() == Some(from);
        match body {
            Request::Submit(id, op) if is_leader => {
                drop(state);
                self.lead(id, &op, from).map_or(Reply::Retry, Reply::Done)
            }
            Request::Join if is_leader => {
                state.settled = false;
                drop(state);
                self.changed.notify_all();
                Reply::Fine
            }
            Request::State if from_leader => Reply::State(state.tree.mark()),
            Request::Fetch if from_leader => Reply::Whole(Box::new(state.whole())),
            Request::Replace(snapshot) if from_leader => self
                .replace(&mut state, *snapshot)
                .map_or(Reply::Retry, |()| Reply::Fine),
            Request::Apply(change) if from_leader => self.follow(&mut state, &change),
            Request::Settled(online) if from_leader => {
                state.settled = true;
                state.online = online;
                state.generation += 1;
                drop(state);
                self.changed.notify_all();
                Reply::Fine
            }
            Request::Submit(..) | Request::Join => Reply::Retry,
            _ => Reply::Refused,
        }
    }

    fn follow(&self, state: &mut State, change: &Change) -> Reply {
        let revision = state.tree.mark();
        // The leader repeats a change when another member did not answer.
        if revision == change.after {
            return Reply::Fine;
        }
        if revision != change.base {
            return Reply::Behind;
        }

        let mut tree = state.tree.clone();
        let applied = tree.apply(&change.op, change.stamp);
        if applied.is_err() || tree.mark() != change.after {
            return Reply::Behind;
        }

        match self.commit(state, tree) {
            Ok(()) => {
                state.remember(change.id);
                Reply::Fine
            }
            Err(_) => Reply::Retry,
        }
    }
}
