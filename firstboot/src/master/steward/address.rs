//! Keeps keepalived and the guard from disagreeing: a node that may not be Master lets go of the addresses.

use std::time::Duration;

use anyhow::Result;

use super::Steward;
use crate::cluster::address_conflict;
use crate::host::system::System;
use crate::host::{clock, files};
use crate::master::guard::state::Phase;
use crate::master::guard::view::{CALM, View};
use crate::master::mend;
use crate::services::keepalived::BRIDGE;
use crate::services::keepalived::service::{self, Running};
use crate::site::Net;

/// This file exists while the steward has keepalived stopped. One that a person has stopped stays so.
const STOPPED: &str = "/run/cias/keepalived-rests";

/// How often the Master announces its addresses. Neighbours may have heard a former Master in between.
const ANNOUNCE: Duration = Duration::from_secs(5);

/// Runs until the process must end, and logs each change of the guard's state.
pub(super) fn keep(steward: &Steward) {
    let root = &steward.node.root;
    let mut announced = Duration::ZERO;
    let mut is_contested = false;
    let mut told = String::new();
    let mut favoured = Duration::ZERO;
    steward.repeat(|view| {
        let must_rest = view.rests || !view.is_fresh();
        let may_start = !must_rest && root.has(&format!("/sys/class/net/{BRIDGE}"));
        match service::running(root) {
            Running::Crashed => steward.logged(stop)?,
            Running::Yes if must_rest => steward.logged(stop)?,
            Running::No | Running::Yes if may_start && root.has(STOPPED) => {
                steward.logged(|system| {
                    service::start(system)?;
                    files::remove(&root.path(STOPPED))
                })?
            }
            Running::No | Running::Yes => {}
        }
        if clock::since(favoured) >= CALM {
            favoured = clock::monotonic();
            service::favour(root);
        }
        let sentence = sentence(view);
        if sentence != told {
            told = sentence;
            steward.logged(|system| {
                system.log.note(&told);
                Ok(())
            })?;
        }
        // A node that is no voter has the address, too, and has announced it.
        is_contested |= view
            .living()
            .any(|(id, card)| id != view.me && card.phase != Phase::Voter);
        let has_role = view.is_master || view.takes().is_some();
        if has_role
            && !must_rest
            && clock::since(announced) >= if is_contested { CALM } else { ANNOUNCE }
        {
            (announced, is_contested) = (clock::monotonic(), false);
            announce(&steward.node.site.network)?;
        }
        Ok(())
    });
}

/// Tells the neighbours by ARP that the VIP is here, and the upstream router the same of the WAN address.
fn announce(network: &Net) -> Result<()> {
    address_conflict::announce(BRIDGE, network.vip)?;
    match network.wan_address {
        Some(wan) => address_conflict::announce(BRIDGE, wan.address),
        None => Ok(()),
    }
}

/// Ends keepalived, and takes away the addresses that a killed one has left.
fn stop(system: &System) -> Result<()> {
    files::write(&system.root.path(STOPPED), "", 0o644)?;
    service::end(system).and(mend::release_addresses(system))
}

fn sentence(view: &View) -> String {
    if !view.is_fresh() {
        return "guard: is silent".to_owned();
    }
    let heard: Vec<&str> = view
        .living()
        .filter(|(id, _)| view.is_voter(*id))
        .map(|(_, card)| &*card.name)
        .collect();
    format!(
        "guard: {:?} in reign {}, hears the voters {}",
        view.card.phase,
        view.card.ballot.reign,
        heard.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::iptables::testing::{in_new_network, shell};
    use crate::host::runner::Host;
    use crate::host::wait::await_soon;
    use crate::master::default_route::tests::WAN;
    use crate::site::testing::example_with;

    #[test]
    fn a_router_that_knows_the_former_master_learns_the_new_one_for_both_addresses() {
        in_new_network(|| {
            shell(
                "ip link add vmbr0 address 52:54:00:00:00:02 up type veth peer name router
                 ip link set router up
                 ip address add 192.0.2.1/24 dev router
                 for address in 10.254.0.254 192.0.2.101; do
                     ip neighbour add $address lladdr 52:54:00:00:00:01 dev router nud stale
                 done",
            );

            // The Master repeats the announcement too: a neighbour ignores changes to an entry that is very new.
            let has_learned = || {
                announce(&example_with(WAN).network).unwrap();
                (shell("ip -4 neighbour show dev router")
                    .matches("52:54:00:00:00:02")
                    .count()
                    == 2)
                    .then_some(())
            };
            let learned =
                await_soon(&Host::new(|_| ()), Duration::from_secs(10), has_learned).unwrap();
            assert!(learned.is_some(), "{}", shell("ip neighbour show"));
        });
    }
}
