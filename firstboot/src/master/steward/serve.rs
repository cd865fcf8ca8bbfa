//! Answers the requests of other nodes, and of commands such as `cias switch`.

use std::collections::BTreeMap;
use std::net::{IpAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::{Steward, end_server, locked, rehome};
use crate::election::MachineId;
use crate::host::system::System;
use crate::master::channel::Channel;
use crate::master::guard::view::View;
use crate::master::guests::comparison::Answer;
use crate::master::rpc;
use crate::services::keepalived::step::Keepalived;
use crate::services::moosefs::history::{self, Holding};

/// How long a client may take to prove that it has the site's key.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The limit on the references to a node's connection counter. The listener holds one of them.
const MAX_CONNECTIONS_PER_NODE: usize = 8;

/// Accepts connections from the nodes that the election daemon has heard, and serves each in a
/// thread.
pub(super) fn listen(manager: &Arc<Steward>, listener: &TcpListener) {
    let mut connection_counters: BTreeMap<IpAddr, Arc<()>> = BTreeMap::new();
    for stream in listener.incoming().flatten() {
        let Ok(client) = stream.peer_addr() else {
            continue;
        };
        if !is_known_node(manager, client.ip()) {
            continue;
        }

        let counter = connection_counters.entry(client.ip()).or_default().clone();
        if Arc::strong_count(&counter) > MAX_CONNECTIONS_PER_NODE {
            continue;
        }

        manager.beside(move |manager| {
            // The client logs a failed request. A line here would let anybody who can connect fill
            // the log.
            let _ = serve_connection(manager, stream);
            drop(counter);
        });
    }
}

fn is_known_node(manager: &Steward, address: IpAddr) -> bool {
    let Some(view) = View::last(&manager.node.root) else {
        return false;
    };
    view.peers
        .values()
        .filter_map(|peer| peer.card.address)
        .chain(view.card.address)
        .any(|node| IpAddr::V4(node) == address)
}

fn serve_connection(manager: &Steward, stream: TcpStream) -> Result<()> {
    let keep_waiting = |waited| waited < HANDSHAKE_TIMEOUT;
    let mut channel = Channel::new(stream, &manager.node.site.secrets.key, &keep_waiting)?;
    rpc::serve(manager, &mut channel)
}

impl rpc::Handler for Steward {
    fn metadata(&self) -> Result<Holding> {
        self.logged(|system| read_metadata(self, system))
    }

    fn set_manual_priority(&self, is_manual: bool) -> Result<()> {
        let keepalived = Keepalived::new(&self.node.site, &self.node.place);
        self.logged(|system| keepalived.set_manual(system, is_manual))
    }

    fn guest_ownership(&self, node: MachineId) -> Result<Answer> {
        rehome::ownership(self, node)
    }

    fn declare_dead(&self, name: &str) -> Result<()> {
        rehome::declare(self, name)
    }

    fn restore_local_guests(&self, name: &str) -> Result<()> {
        rehome::request_restore(self, name)
    }

    fn confirm_no_guest_taken(&self, node: MachineId) -> Result<()> {
        rehome::confirm_untouched(self, node)
    }
}

/// A metadata server whose term is over is stopped first, so that its files have its last changes.
fn read_metadata(manager: &Steward, system: &System) -> Result<Holding> {
    if let Some(view) = View::read(&system.root)
        && view.roster.is_some()
        && view.serves.or(view.takes()).is_none()
    {
        end_server(system, manager.dialect)?;
    }

    let _metadata_lock = locked(&manager.files);
    ensure!(
        !history::is_unfinished(&system.root),
        "its metadata is half replaced"
    );
    history::holding(&system.root)
}
