//! Resets the connections that this node's daemons and mounts have to a former Master, or to a dead
//! chunkserver.
//!
//! By themselves they notice only at their next retransmission, and TCP doubles the pause before
//! each one: 3, 6, 13 and 26 s after the fault.

use std::net::SocketAddrV4;
use std::time::Duration;

use super::{CALM, Steward};
use crate::host::clock;
use crate::host::tickle::tickle;
use crate::master::guard::seat::just_silent;
use crate::master::guard::state::Phase;
use crate::services::moosefs::ask::PORT;
use crate::services::moosefs::{CHUNKS, LOGGERS, SERVERS};

/// Runs until the process must exit.
pub(super) fn keep(manager: &Steward) {
    let node = &manager.node;
    let mut previous_leader = None;
    let mut tickled_at = Duration::ZERO;

    manager.repeat("reconnect", |view| {
        let mut endpoints = Vec::new();

        let leader = view
            .leader()
            .map(|(_, status)| (status.ballot, status.phase));
        if leader != previous_leader
            && let Some((_, phase)) = leader
        {
            let on_vip = |port| SocketAddrV4::new(node.site.network.vip, port);
            endpoints.extend([on_vip(LOGGERS), on_vip(SERVERS)]);
            // Clients are left alone until they can get in, because one that is refused sleeps for
            // 2 s.
            if phase == Phase::Master {
                endpoints.push(on_vip(PORT));
            }
        }
        previous_leader = leader;

        if view.is_fresh() && clock::since(tickled_at) >= CALM {
            for address in just_silent(&view.peers, view.at) {
                endpoints.push(SocketAddrV4::new(address, CHUNKS));
            }
        }

        if endpoints.is_empty() {
            return Ok(());
        }
        tickled_at = clock::monotonic();
        tickle(&node.root, &endpoints)
    });
}
