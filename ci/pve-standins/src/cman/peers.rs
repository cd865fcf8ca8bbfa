//! The protocol between the stand-ins for cman: votes and expected votes when two nodes meet,
//! `cman_tool expected`, and `leave remove`. A node counts as a member once its reply has proved
//! that it has the cluster's key.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::corosync::{MembershipEngine, PeerAddresses};
use super::{CmanStatus, NodeStatus};
use crate::clock;
use crate::clusterconf::{ClusterConf, ClusterNode};
use crate::group::view::MembershipView;
use crate::quorum::{MemberVotes, Quorum};
use crate::wire::{self, ChannelKey, PEER_TIMEOUT};

/// How long this node's cluster.conf may be older than another member's before the daemon gives up.
const OUTDATED_CONF_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Serialize, Deserialize)]
enum PeerMessage {
    Hello,
    #[serde(rename = "Expected")]
    SetExpected(u32),
    Removed(u32),
}

#[derive(Serialize, Deserialize)]
struct HelloReply {
    votes: u32,
    expected: u32,
    version: u32,
}

struct CmanState {
    conf: ClusterConf,
    quorum: Quorum,
    addresses: BTreeMap<u32, PeerAddresses>,
    /// By node id: the generation in which the node joined, and the time.
    joined: BTreeMap<u32, (u64, u64)>,
    /// Nodes that left with `remove`, until corosync no longer sees them.
    removed: BTreeSet<u32>,
    generation: u64,
    /// The highest `config_version` that any member has reported.
    newest_version: u32,
    leaving: bool,
}

/// This node's cman.
pub struct Cman {
    conf_path: PathBuf,
    node: ClusterNode,
    secret: ChannelKey,
    state: Mutex<CmanState>,
    changed: Condvar,
}

impl Cman {
    pub fn new(conf: ClusterConf, path: PathBuf, node: ClusterNode, secret: ChannelKey) -> Self {
        let state = CmanState {
            quorum: Quorum::start(node.id, node.votes, conf.quorum_settings()),
            newest_version: conf.version,
            conf,
            addresses: BTreeMap::new(),
            joined: BTreeMap::from([(node.id, (1, clock::unix_now()))]),
            removed: BTreeSet::new(),
            generation: 1,
            leaving: false,
        };
        Self {
            conf_path: path,
            node,
            secret,
            state: Mutex::new(state),
            changed: Condvar::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, CmanState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn listen(self: &Arc<Self>, listener: TcpListener) {
        let cman = Arc::clone(self);
        wire::serve(
            listener,
            self.secret.clone(),
            move |_, message: PeerMessage| cman.handle_message(&message),
        );
    }

    fn handle_message(&self, message: &PeerMessage) -> HelloReply {
        let mut state = self.lock();
        match message {
            PeerMessage::Hello => {}
            PeerMessage::SetExpected(votes) => _ = state.quorum.set_expected(*votes),
            PeerMessage::Removed(id) => {
                state.removed.insert(*id);
                state.quorum.leave_removed(*id);
            }
        }

        let MemberVotes { votes, expected } = state.quorum.own_votes();
        let hello = HelloReply {
            votes,
            expected,
            version: state.conf.version,
        };
        drop(state);
        self.changed.notify_all();
        hello
    }

    fn broadcast(&self, message: &PeerMessage) {
        let (addresses, members) = {
            let state = self.lock();
            (
                state.addresses.clone(),
                state.quorum.member_ids().collect::<Vec<_>>(),
            )
        };

        for (id, peer) in &addresses {
            if *id == self.node.id || !members.contains(id) {
                continue;
            }
            // A member that can't be reached is about to leave the membership.
            let _ = wire::call::<HelloReply>(peer.cman, &self.secret, message, PEER_TIMEOUT);
        }
    }

    /// Sets the expected votes on all members. Returns false where cman answers EINVAL.
    pub fn set_expected_votes(&self, votes: u32) -> bool {
        let accepted = self.lock().quorum.set_expected(votes);
        if accepted {
            self.broadcast(&PeerMessage::SetExpected(votes));
            self.changed.notify_all();
        }
        accepted
    }

    /// Tells the other members to lower the quorum, because this node leaves with `remove`.
    pub fn announce_removal(&self) {
        self.broadcast(&PeerMessage::Removed(self.node.id));
    }

    /// Makes the daemon exit.
    pub fn leave(&self) {
        self.lock().leaving = true;
        self.changed.notify_all();
    }

    /// Reloads cluster.conf if it is newer. The real cman does so only on `cman_tool version -r`;
    /// the stand-in also polls the file.
    pub fn reload_conf(&self) {
        let text = std::fs::read_to_string(&self.conf_path).unwrap_or_default();
        let Ok(conf) = ClusterConf::parse(&text) else {
            return;
        };

        let mut state = self.lock();
        if conf.version <= state.conf.version || conf.reason_to_refuse().is_some() {
            return;
        }

        state.quorum.reload(conf.quorum_settings(), &conf.votes());
        state.conf = conf;
        state.generation += 1;
        drop(state);
        self.changed.notify_all();
    }

    /// Polls corosync until it exits or this node leaves.
    pub fn follow_engine(
        &self,
        engine: &mut dyn MembershipEngine,
        poll_interval: Duration,
    ) -> Result<()> {
        let mut outdated_since = None;
        let mut configured_version = self.lock().conf.version;
        while !self.lock().leaving {
            let Some(members) = engine.members() else {
                anyhow::bail!("corosync has ended")
            };
            self.update_members(&members);
            self.reload_conf();

            let (conf, newest) = {
                let state = self.lock();
                (state.conf.clone(), state.newest_version)
            };
            if conf.version != configured_version {
                engine.configure(&conf, true)?;
                configured_version = conf.version;
            }

            if newest <= conf.version {
                outdated_since = None;
            } else {
                let since = *outdated_since.get_or_insert_with(Instant::now);
                if since.elapsed() > OUTDATED_CONF_TIMEOUT {
                    anyhow::bail!("Failed to get an up-to-date config file, will not start");
                }
            }

            self.wait_for_change(poll_interval);
        }
        Ok(())
    }

    /// Drops the members that corosync no longer sees, and asks new ones for their votes.
    pub fn update_members(&self, members: &BTreeMap<u32, PeerAddresses>) {
        let known: BTreeSet<u32> = {
            let mut state = self.lock();
            state.addresses.clone_from(members);
            state.removed.retain(|id| members.contains_key(id));
            let known: BTreeSet<u32> = state.quorum.member_ids().collect();
            for gone in known
                .iter()
                .filter(|id| !members.contains_key(id) && **id != self.node.id)
            {
                state.quorum.lose_member(*gone);
                state.generation += 1;
            }
            known.union(&state.removed).copied().collect()
        };

        for (id, addresses) in members.iter().filter(|(id, _)| !known.contains(id)) {
            let Ok(hello) = wire::call::<HelloReply>(
                addresses.cman,
                &self.secret,
                &PeerMessage::Hello,
                PEER_TIMEOUT,
            ) else {
                continue;
            };

            let mut state = self.lock();
            state.quorum.join(
                *id,
                MemberVotes {
                    votes: hello.votes,
                    expected: hello.expected,
                },
            );
            state.newest_version = state.newest_version.max(hello.version);
            state.generation += 1;
            let generation = state.generation;
            state.joined.insert(*id, (generation, clock::unix_now()));
        }
        self.changed.notify_all();
    }

    /// Waits for a change, for at most `limit`.
    pub fn wait_for_change(&self, limit: Duration) {
        let state = self.lock();
        drop(self.changed.wait_timeout(state, limit));
    }

    /// What pmxcfs sees.
    pub fn view(&self) -> MembershipView {
        let state = self.lock();
        if state.leaving {
            return MembershipView::default();
        }
        let members = state.quorum.member_ids();
        MembershipView {
            me: self.node.id,
            quorate: state.quorum.is_quorate(),
            members: members
                .filter_map(|id| Some((id, state.addresses.get(&id)?.pmxcfs)))
                .collect(),
            loaded_conf: None,
        }
    }

    /// What `cman_tool` shows.
    pub fn status(&self) -> CmanStatus {
        let state = self.lock();
        let members: BTreeSet<u32> = state.quorum.member_ids().collect();
        let node = |node: &ClusterNode| {
            let (incarnation, joined) = state.joined.get(&node.id).copied().unwrap_or_default();
            NodeStatus {
                id: node.id,
                name: node.name.clone(),
                is_member: members.contains(&node.id),
                incarnation,
                joined_at: joined,
            }
        };

        let mut nodes: Vec<NodeStatus> = state.conf.nodes.iter().map(node).collect();
        // A deleted node that came back has a vote, but no name in cluster.conf.
        for id in members
            .iter()
            .filter(|id| state.conf.nodes.iter().all(|node| node.id != **id))
        {
            let name = format!("Node{id}");
            nodes.push(node(&ClusterNode {
                name,
                votes: 1,
                id: *id,
                address: None,
            }));
        }
        nodes.sort_by_key(|node| node.id);

        CmanStatus {
            config_version: state.conf.version,
            cluster: state.conf.name.clone(),
            cluster_id: state.conf.cluster_id(),
            generation: state.generation,
            expected_votes: state.quorum.expected_votes(),
            total_votes: state.quorum.present_votes(),
            votes: state.quorum.own_votes().votes,
            quorum: state.quorum.quorum(),
            quorate: state.quorum.is_quorate(),
            two_node: state.quorum.two_node(),
            config_error: state.newest_version > state.conf.version,
            name: self.node.name.clone(),
            id: self.node.id,
            address: state
                .addresses
                .get(&self.node.id)
                .map_or_else(String::new, |addresses| addresses.cman.ip().to_string()),
            nodes,
        }
    }
}
