//! Answers the requests of other nodes, and of commands such as `cias switch`.

use std::collections::BTreeMap;
use std::net::{IpAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use cias_cluster::voting::view::ElectorView;
use cias_election::founder::MachineId;
use cias_guests::Plan;
use cias_guests::failover_context::lock;
use cias_guests::takeover::ownership_check::OwnershipReply;
use cias_host::system::System;
use cias_master::keepalived::step::ConfigureKeepalived;
use cias_storage::moosefs::history::{self, LocalMetadata};

use super::{FailoverManager, guest_takeover, stop_metadata_server};
use crate::channel::RpcChannel;
use crate::{rpc, succession};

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

fn serve_connection(manager: &FailoverManager, stream: TcpStream) -> Result<()> {
    let keep_waiting = |waited| waited < HANDSHAKE_TIMEOUT;
    let mut channel = RpcChannel::new(stream, &manager.node.site.secrets.key, &keep_waiting)?;
    rpc::serve(manager, &mut channel)
}

impl rpc::Handler for FailoverManager {
    fn metadata(&self) -> Result<LocalMetadata> {
        self.with_log(|system| read_metadata(self, system))
    }

    fn set_manual_priority(&self, is_manual: bool) -> Result<()> {
        let keepalived = ConfigureKeepalived::new(&self.node.site, &self.node.identity);
        let before = ElectorView::read_last(&self.node.root);
        let changed = self.with_log(|system| keepalived.set_manual(system, is_manual));
        if is_manual && let Some(before) = before {
            self.context.spawn(move |context| {
                // `with_log` logs an error, and nobody waits for the result.
                let _ = context
                    .with_log(|system| succession::watch_switch(system, &context.node, &before));
            });
        }
        changed
    }

    fn take_role(&self) -> Result<()> {
        self.with_log(|system| succession::take_role(system, &self.node))
    }

    fn guest_ownership(&self, node: MachineId) -> Result<OwnershipReply> {
        guest_takeover::guest_ownership(self, node)
    }

    fn declare_dead(&self, name: &str, shown: Plan) -> Result<()> {
        guest_takeover::accept_dead_node(self, name, shown)
    }

    fn restore_local_guests(&self, name: &str) -> Result<()> {
        guest_takeover::restore_local_guests(self, name)
    }

    fn confirm_no_guest_taken(&self, node: MachineId) -> Result<()> {
        guest_takeover::confirm_no_guest_taken(self, node)
    }
}

/// A metadata server whose term is over is stopped first, so that its files have its last changes.
fn read_metadata(manager: &FailoverManager, system: &System) -> Result<LocalMetadata> {
    if let Some(view) = ElectorView::read_fresh(&system.root)
        && view.voter_set.is_some()
        && view.serving_term.or(view.takeover_term()).is_none()
    {
        stop_metadata_server(system, manager.dialect()?)?;
    }

    let _metadata_lock = lock(&manager.metadata_lock);
    ensure!(
        !history::is_unfinished(&system.root),
        "its metadata is half replaced"
    );
    history::read_local_metadata(&system.root, &mut lock(&manager.log_index))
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
