//! Ends the connections that this node's daemons and mounts have to a former Master, or to a dead chunkserver.
//!
//! By themselves they learn of that only when they next repeat a segment, and TCP doubles the pause before each:
//! 3, 6, 13 and 26 s after the fault.

use std::net::SocketAddrV4;
use std::time::Duration;

use super::{CALM, Steward};
use crate::host::clock;
use crate::host::tickle::tickle;
use crate::master::guard::seat::just_silent;
use crate::master::guard::state::Phase;
use crate::services::moosefs::ask::PORT;
use crate::services::moosefs::{CHUNKS, LOGGERS, SERVERS};

/// Runs until the process must end. Clients are left alone until they can get in, because one that is refused
/// sleeps for 2 s.
pub(super) fn keep(steward: &Steward) {
    let node = &steward.node;
    let mut seen = None;
    let mut tickled = Duration::ZERO;
    steward.repeat(|view| {
        let leader = view.leader().map(|(_, card)| (card.ballot, card.phase));
        let mut ends = Vec::new();
        if let Some((_, phase)) = leader.filter(|_| leader != seen) {
            let ports = [LOGGERS, SERVERS]
                .into_iter()
                .chain((phase == Phase::Master).then_some(PORT));
            ends.extend(ports.map(|port| SocketAddrV4::new(node.site.network.vip, port)));
        }
        seen = leader;
        if view.is_fresh() && clock::since(tickled) >= CALM {
            ends.extend(
                just_silent(&view.peers, view.at)
                    .into_iter()
                    .map(|at| SocketAddrV4::new(at, CHUNKS)),
            );
        }
        if ends.is_empty() {
            return Ok(());
        }
        tickled = clock::monotonic();
        tickle(&node.root, &ends).or_else(|error| steward.logged(|_| Err(error)))
    });
}
