//! Resets the connections that this node's daemons and mounts have to a former Master, or to a dead
//! chunkserver.
//!
//! By themselves they notice only at their next retransmission, and TCP doubles the pause before
//! each one: 3, 6, 13 and 26 s after the fault.

use std::net::SocketAddrV4;
use std::time::Duration;

use cias_election::master::participant::newly_unreachable;
use cias_election::master::state::ElectorPhase;
use cias_host::clock;
use cias_host::tickle::tickle;
use cias_storage::moosefs::protocol::MASTER_CLIENT_PORT;
use cias_storage::moosefs::{CHUNKSERVER_PORT, MASTER_CHUNKSERVER_PORT, MASTER_METALOGGER_PORT};

use super::{CALM_TICK_INTERVAL, FailoverManager};

/// Runs until the process must exit.
pub(super) fn run(manager: &FailoverManager) {
    let node = &manager.node;
    let mut previous_leader = None;
    let mut tickled_at = Duration::ZERO;

    manager.poll_election("reconnect", |view| {
        let mut endpoints = Vec::new();

        let leader = view
            .leader()
            .map(|(_, status)| (status.ballot, status.phase));
        if leader != previous_leader
            && let Some((_, phase)) = leader
        {
            let on_vip = |port| SocketAddrV4::new(node.site.network.vip, port);
            endpoints.extend([
                on_vip(MASTER_METALOGGER_PORT),
                on_vip(MASTER_CHUNKSERVER_PORT),
            ]);
            // Clients are left alone until they can get in, because one that is refused sleeps for
            // 2 s.
            if phase == ElectorPhase::Master {
                endpoints.push(on_vip(MASTER_CLIENT_PORT));
            }
        }
        previous_leader = leader;

        if view.is_fresh() && clock::since(tickled_at) >= CALM_TICK_INTERVAL {
            for address in newly_unreachable(&view.peers, view.written_at) {
                endpoints.push(SocketAddrV4::new(address, CHUNKSERVER_PORT));
            }
        }

        if endpoints.is_empty() {
            return Ok(());
        }
        tickled_at = clock::monotonic();
        tickle(&node.root, &endpoints)
    });
}
