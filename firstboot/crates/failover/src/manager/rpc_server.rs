//! Answers the requests of other nodes, and of commands such as `cias switch`.

use std::collections::BTreeMap;
use std::net::{IpAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use cias_cluster::voting::view::ElectorView;
use cias_guests::failover_context::lock;
use cias_host::system::System;
use cias_master::keepalived::step::ConfigureKeepalived;
use cias_storage::moosefs::history::{LocalMetadata, MetadataSummary};
use serde::Serialize;

use super::guest_takeover::requests::{
    accept_dead_node, confirm_no_guest_taken, guest_ownership, restore_local_guests,
};
use super::{FailoverManager, metadata_sources, stop_metadata_server};
use crate::channel::RpcChannel;
use crate::rpc::{Reply, Request};
use crate::succession;

/// How long a client may take to prove that it has the site's key.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

const MAX_CONNECTIONS_PER_NODE: usize = 8;

/// Counts the open connections of each node.
#[derive(Default)]
struct ConnectionLimiter(BTreeMap<IpAddr, Arc<()>>);

impl ConnectionLimiter {
    /// Returns a permit, which counts as a connection until it is dropped. `None` if `node` has
    /// reached its limit.
    fn admit(&mut self, node: IpAddr) -> Option<Arc<()>> {
        let permit = self.0.entry(node).or_default();
        // One of the references is the map's own.
        let open_connections = Arc::strong_count(permit) - 1;
        if open_connections >= MAX_CONNECTIONS_PER_NODE {
            return None;
        }
        Some(Arc::clone(permit))
    }
}

/// Accepts connections from the nodes that the election daemon has heard, and serves each in a
/// thread.
pub(super) fn listen(manager: &Arc<FailoverManager>, listener: &TcpListener) {
    let mut limiter = ConnectionLimiter::default();
    for stream in listener.incoming().flatten() {
        let Ok(client) = stream.peer_addr() else {
            continue;
        };
        if !is_known_node(manager, client.ip()) {
            continue;
        }

        let Some(permit) = limiter.admit(client.ip()) else {
            continue;
        };

        manager.spawn(move |manager| {
            // The client logs a failed request. A line here would let anybody who can connect fill
            // the log.
            let _ = serve_connection(manager, stream);
            drop(permit);
        });
    }
}

fn is_known_node(manager: &FailoverManager, address: IpAddr) -> bool {
    let Some(view) = ElectorView::read_last(&manager.node.root) else {
        return false;
    };
    view.peers
        .values()
        .filter_map(|peer| peer.status.address)
        .chain(view.status.address)
        .any(|node| IpAddr::V4(node) == address)
}

/// Reads one request and answers it. If the request fails, the client gets the error.
fn serve_connection(manager: &FailoverManager, stream: TcpStream) -> Result<()> {
    let keep_waiting = |waited| waited < HANDSHAKE_TIMEOUT;
    let channel = &mut RpcChannel::new(stream, &manager.node.site.secrets.key, &keep_waiting)?;
    let metadata = || manager.with_log(|system| read_metadata(manager, system));

    match channel.receive_json()? {
        Request::Summary => reply(channel, metadata().map(|metadata| metadata.summary)),
        Request::Metadata => match metadata() {
            Ok(metadata) => send_metadata(channel, metadata),
            Err(error) => reply::<MetadataSummary>(channel, Err(error)),
        },
        Request::Manual(is_manual) => reply(channel, set_manual_priority(manager, is_manual)),
        Request::TakeRole => {
            let taken = manager.with_log(|system| succession::take_role(system, &manager.node));
            reply(channel, taken)
        }
        Request::Guests(node) => reply(channel, guest_ownership(manager, node)),
        Request::DeadWithPlan(name) => {
            let shown = serde_json::from_slice(&channel.receive_bytes()?)?;
            reply(channel, accept_dead_node(manager, &name, shown))
        }
        Request::Restore(name) => reply(channel, restore_local_guests(manager, &name)),
        Request::Untouched(node) => reply(channel, confirm_no_guest_taken(manager, node)),
    }
}

fn reply<T: Serialize>(channel: &mut RpcChannel, result: Result<T>) -> Result<()> {
    let reply: Reply<T> = result.map_err(|error| format!("{error:#}"));
    channel.send_json(&reply)
}

fn send_metadata(channel: &mut RpcChannel, metadata: LocalMetadata) -> Result<()> {
    reply(channel, Ok(metadata.summary))?;
    channel.send_stream(metadata.base)?;
    channel.send_stream(metadata.changes.reader())?;
    channel.send_stream(metadata.changes.unlocks()?.as_slice())?;
    channel.send_stream(metadata.sessions.as_slice())
}

fn set_manual_priority(manager: &FailoverManager, is_manual: bool) -> Result<()> {
    let keepalived = ConfigureKeepalived::new(&manager.node);
    let before = ElectorView::read_last(&manager.node.root);
    let changed = manager.with_log(|system| keepalived.set_manual(system, is_manual));

    if is_manual && let Some(before) = before {
        manager.context.spawn(move |context| {
            // `with_log` logs an error, and nobody waits for the result.
            let _ =
                context.with_log(|system| succession::watch_switch(system, &context.node, &before));
        });
    }
    changed
}

/// A metadata server whose term is over is stopped first, so that its files have its last changes.
fn read_metadata(manager: &FailoverManager, system: &System) -> Result<LocalMetadata> {
    if let Some(view) = ElectorView::read_fresh(&system.root)
        && view.voter_set.is_some()
        && view.leading_term().is_none()
    {
        stop_metadata_server(system, manager.dialect()?)?;
    }

    let _metadata_lock = lock(&manager.metadata_lock);
    metadata_sources::read_own(manager)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_gets_its_full_number_of_connections_and_no_more() {
        let [node, other_node] = [1, 2].map(|host| IpAddr::from([10, 254, 1, host]));
        let mut limiter = ConnectionLimiter::default();

        let mut permits: Vec<_> = (0..MAX_CONNECTIONS_PER_NODE)
            .map(|_| limiter.admit(node).unwrap())
            .collect();
        assert!(limiter.admit(node).is_none());
        assert!(limiter.admit(other_node).is_some());

        permits.pop();
        assert!(limiter.admit(node).is_some());
    }
}
