//! Routes replies from the Master's WAN address through the upstream router. That takes a routing
//! table and a rule for that source address, and keepalived 1.2.2 cannot set rules
//! (docs/dev/facts.md 17).
//!
//! The table also has the networks that the bridge reaches directly, without the router.

use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::interfaces;
use cias_host::runner::Runner;
use cias_host::system::System;
use cias_site::{InterfaceAddress, Network, NetworkConfig};

use crate::default_route::{self, ip, list_rules};
use crate::keepalived::BRIDGE;

/// The number of our table, and the priority of its rule, which comes before the main table's.
const WAN_TABLE: &str = "7322";

/// The Master's WAN address and its upstream router.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WanRoute {
    wan: InterfaceAddress,
    router: Ipv4Addr,
    lan: Network,
}

impl WanRoute {
    /// `None` for a site without a WAN address.
    pub(crate) fn of(network: &NetworkConfig) -> Option<Self> {
        let (wan, router) = network.wan_address.zip(network.wan_gateway)?;
        Some(Self {
            wan,
            router,
            lan: network.lan,
        })
    }

    pub(crate) fn describe(&self) -> String {
        format!(
            "traffic from {} leaves through {}",
            self.wan.address, self.router
        )
    }

    pub(crate) fn is_address_here(&self) -> Result<bool> {
        interfaces::has_address(self.wan.address)
    }

    /// Adds what is missing, and removes rules for an address that the site had before.
    pub(crate) fn add(&self, runner: &dyn Runner) -> Result<()> {
        let wan_address = self.wan.address.to_string();
        for (network, source) in [(self.wan.network, Some(&wan_address)), (self.lan, None)] {
            let route = network.to_string();
            let mut command = ip([
                "route", "replace", &route, "dev", BRIDGE, "table", WAN_TABLE,
            ]);
            if let Some(source) = source {
                command = command.args(["src", source]);
            }
            runner.run(&command)?;
        }

        let router = self.router.to_string();
        let default = [
            "route",
            "replace",
            "default",
            "via",
            &router,
            "dev",
            BRIDGE,
            "src",
            &wan_address,
            "table",
            WAN_TABLE,
        ];
        runner.run(&ip(default))?;

        let sources = rule_sources(&list_rules(runner)?);
        let mut has_rule = false;
        for source in sources {
            if source == wan_address && !has_rule {
                has_rule = true;
            } else {
                delete_rule(runner, &source)?;
            }
        }
        if !has_rule {
            runner.run(&ip([
                "rule",
                "add",
                "from",
                &wan_address,
                "table",
                WAN_TABLE,
                "priority",
                WAN_TABLE,
            ]))?;
        }
        Ok(())
    }
}

/// [`WanRoute::add`] sets this rule after its routes, and [`remove`] deletes it after the others.
pub(crate) fn has_rule(runner: &dyn Runner) -> Result<bool> {
    let rules = list_rules(runner)?;
    Ok(!rule_sources(&rules).is_empty())
}

/// Removes all that [`WanRoute::add`] may have added, for any address, and the Master's default
/// route. Returns whether there was something.
pub(crate) fn remove(runner: &dyn Runner) -> Result<bool> {
    let rules = list_rules(runner)?;
    default_route::remove(runner, &rules)?;

    let sources = rule_sources(&rules);
    for source in &sources {
        delete_rule(runner, source)?;
    }

    // Newer versions of `ip` fail if the table was never used.
    let routes = runner.output(&ip(["route", "show", "table", WAN_TABLE]))?;
    let has_routes = routes.code == 0 && !routes.stdout.trim().is_empty();
    if has_routes {
        runner.run(&ip(["route", "flush", "table", WAN_TABLE]))?;
    }
    Ok(has_routes || !sources.is_empty())
}

/// Removes the WAN routes from a node that has lost the Master's addresses.
pub(crate) fn remove_on_demotion(system: &System) -> Result<()> {
    let done = if remove(system.runner)? {
        "its WAN routes are removed"
    } else {
        "there are no WAN routes to remove"
    };
    log::info!("demote: {done}");
    Ok(())
}

fn delete_rule(runner: &dyn Runner, source: &str) -> Result<()> {
    runner.run(&ip(["rule", "del", "from", source, "table", WAN_TABLE]))?;
    Ok(())
}

/// The sources of the rules for our table, from lines like `7322: from 192.168.56.101 lookup 7322`.
fn rule_sources(rules: &str) -> Vec<String> {
    let mut sources = Vec::new();
    for line in rules.lines() {
        let words: Vec<_> = line.split_whitespace().collect();
        if let [_, "from", source, .., "lookup", WAN_TABLE] = words[..] {
            sources.push(source.to_owned());
        }
    }
    sources
}

#[cfg(test)]
mod tests {
    use cias_platform::programs::Fake;
    use cias_site::testing::example_with;

    use super::*;

    const KERNEL_RULES: &str = "0:\tfrom all lookup local \n32766:\tfrom all lookup main \n32767:\tfrom all lookup default \n";

    fn example_route() -> WanRoute {
        let more =
            "[network]\nwan_address = \"192.168.56.101/24\"\nwan_gateway = \"192.168.56.1\"\n";
        WanRoute::of(&example_with(more).network).unwrap()
    }

    fn rules(sources: &[&str]) -> String {
        let own: Vec<String> = sources
            .iter()
            .map(|source| format!("7322:\tfrom {source} lookup 7322 \n"))
            .collect();
        own.concat() + KERNEL_RULES
    }

    #[test]
    fn one_rule_is_left_whatever_was_there() {
        const DEL: &str = "ip rule del from 192.168.56.101 table 7322";
        const OLD: &str = "ip rule del from 192.168.56.9 table 7322";
        const ADD: &str = "ip rule add from 192.168.56.101 table 7322 priority 7322";
        for (there, wanted) in [
            (&[][..], &[ADD][..]),
            (&["192.168.56.101"], &[]),
            (&["192.168.56.101", "192.168.56.101"], &[DEL]),
            (&["192.168.56.9"], &[OLD, ADD]),
        ] {
            let fake = Fake::default().prints("ip rule show", &rules(there));
            example_route().add(&fake).unwrap();
            let lines = fake.lines();
            assert_eq!(
                lines[..4],
                [
                    "ip route replace 192.168.56.0/24 dev vmbr0 table 7322 src 192.168.56.101",
                    "ip route replace 10.0.0.0/8 dev vmbr0 table 7322",
                    "ip route replace default via 192.168.56.1 dev vmbr0 src 192.168.56.101 table 7322",
                    "ip rule show",
                ]
            );
            assert_eq!(lines[4..], *wanted, "{there:?}");
        }
    }

    #[test]
    fn nothing_of_ours_is_left_and_nothing_else_is_touched() {
        let fake = Fake::default()
            .prints("ip rule show", &rules(&["192.168.56.101", "192.168.56.9"]))
            .prints("ip route show", "default via 192.168.56.1 dev vmbr0 \n");
        assert!(remove(&fake).unwrap());
        assert_eq!(
            fake.lines(),
            [
                "ip rule show",
                "ip rule del from 192.168.56.101 table 7322",
                "ip rule del from 192.168.56.9 table 7322",
                "ip route show table 7322",
                "ip route flush table 7322",
            ]
        );
        let fake = Fake::default().prints("ip rule show", KERNEL_RULES).fails(
            "ip route show",
            2,
            "no such table",
        );
        assert!(!remove(&fake).unwrap());
        assert_eq!(fake.lines(), ["ip rule show", "ip route show table 7322"]);
    }
}
