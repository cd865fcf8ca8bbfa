//! Decides which round comes next. Does no I/O.
//!
//! A round is the content of the key file, without the site's clients. The next one begins only
//! once every node has the current one, also a node that is off. So two nodes are at most one round
//! apart, and each round accepts what the rounds next to it send.

#[cfg(test)]
mod tests;

use cias_host::hex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::moosefs::key_file::{KeyFile, StorageKey};

/// How much of a node can prove a key, from the least on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum ProofAbility {
    /// Its release or its package of `MooseFS` knows no key.
    Nothing,
    /// The installed programs can, but a daemon has yet to restart or to reload.
    Package,
    /// All but the mount.
    Daemons,
    Everything,
}

/// What a node publishes. It holds no secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeyReport {
    /// The [`fingerprint`] of the round that is on the node's disk.
    pub(super) round: String,
    pub(super) wants_proof: bool,
    pub(super) ability: ProofAbility,
}

#[derive(Clone, Debug)]
pub(super) struct NodeFacts {
    pub(super) name: String,
    pub(super) is_online: bool,
    pub(super) report: Option<KeyReport>,
}

/// Why the rounds wait for a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyObstacle {
    Unreachable,
    /// It is online, and has not reported the current round.
    Behind,
    OldPackages,
    OldDaemons,
    OldMount,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Done,
    Begin(KeyFile),
    Wait(Vec<(String, KeyObstacle)>),
}

/// The round that sends and accepts only `key`; without one, only the stock protocol.
pub(super) fn final_round(key: Option<StorageKey>) -> KeyFile {
    KeyFile {
        send: key,
        accept: Vec::from_iter(key),
        admits_any_stock_peer: key.is_none(),
        stock_networks: Vec::new(),
    }
}

/// Whether `round` admits a peer that sends `key`, or that proves nothing.
pub(super) fn accepts(round: &KeyFile, key: Option<StorageKey>) -> bool {
    key.map_or(round.admits_any_stock_peer, |key| {
        round.accept.contains(&key)
    })
}

pub(super) fn fingerprint(round: &KeyFile) -> String {
    hex::encode(&Sha256::digest(round.render())[..8])
}

/// The rounds lead to `newest_key`, or to the stock protocol if one of the `nodes` needs or wants
/// that.
pub(super) fn decide(round: &KeyFile, newest_key: StorageKey, nodes: &[NodeFacts]) -> Decision {
    let named = |obstacle, is_obstacle: &dyn Fn(&NodeFacts) -> bool| {
        let found = nodes.iter().filter(|node| is_obstacle(node));
        let names = found.map(|node| (node.name.clone(), obstacle));
        names.collect::<Vec<_>>()
    };
    let lacking = |ability, obstacle| {
        named(obstacle, &|node| {
            node.report.as_ref().is_some_and(|it| it.ability < ability)
        })
    };

    let mut reports = nodes.iter().filter_map(|node| node.report.as_ref());
    let is_wanted = reports.all(|report| report.wants_proof);
    let unable = lacking(ProofAbility::Package, KeyObstacle::OldPackages);
    let target = (is_wanted && unable.is_empty()).then_some(newest_key);
    if *round == final_round(target) {
        // A node may have died while it asked for the stock protocol.
        let gone = named(KeyObstacle::Unreachable, &|node| {
            !node.is_online && node.report.as_ref().is_some_and(|it| !it.wants_proof)
        });
        let awaited = if is_wanted { unable } else { gone };
        if awaited.is_empty() {
            return Decision::Done;
        }
        return Decision::Wait(awaited);
    }

    // A chunkserver that cannot prove is of no use to nodes that send a key. So it is admitted only
    // if the round after that can follow at once.
    let needs_all_online = !unable.is_empty() && !round.admits_any_stock_peer;
    let current = fingerprint(round);
    let is_behind = |node: &NodeFacts| node.report.as_ref().is_none_or(|it| it.round != current);
    let mut awaited = named(KeyObstacle::Unreachable, &|node| {
        !node.is_online && (needs_all_online || is_behind(node))
    });
    awaited.extend(named(KeyObstacle::Behind, &|node| {
        node.is_online && is_behind(node)
    }));
    if !awaited.is_empty() {
        return Decision::Wait(awaited);
    }

    let mut next = round.clone();
    if !accepts(round, target) {
        next.accept = round.send.into_iter().chain(target).collect();
        next.admits_any_stock_peer |= target.is_none();
    } else if round.send != target {
        let old_daemons = lacking(ProofAbility::Daemons, KeyObstacle::OldDaemons);
        if round.send.is_none() && !old_daemons.is_empty() {
            return Decision::Wait(old_daemons);
        }
        next.send = target;
    } else {
        // A replaced key goes even while an old mount still needs the stock protocol.
        let old_mounts = lacking(ProofAbility::Everything, KeyObstacle::OldMount);
        next = final_round(target);
        next.admits_any_stock_peer |= round.admits_any_stock_peer && !old_mounts.is_empty();
        if next == *round {
            return Decision::Wait(old_mounts);
        }
    }
    Decision::Begin(next)
}
