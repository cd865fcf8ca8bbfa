//! The filter of Proxmox VE 3.2, which has neither nftables nor ebtables: `tc` filters on the ingress
//! of each guest's port. They come only after the port, and see only untagged frames.

use std::fmt::Write;
use std::time::Duration;

use anyhow::Result;
use cias_host::runner::Command;
use cias_host::system::System;

use super::{AddressFilter, AddressRules};

/// Our filters come before Proxmox's rate limit, which has the priority 50.
const ARP_FILTERS: &str = "parent ffff: protocol arp prio 10";
const IP_FILTERS: &str = "parent ffff: protocol ip prio 11";

/// Just after it has connected a port, Proxmox VE adds the queue for a rate limit. The guest would
/// not start if ours were there first.
const RATE_LIMIT_DELAY: Duration = Duration::from_secs(1);

pub(super) struct TrafficControl;

impl AddressFilter for TrafficControl {
    fn script(&self, _: &System, rules: &AddressRules) -> Result<String> {
        let mut script = String::new();
        for (port, guest) in rules.proxmox_ports() {
            let name = &port.name;
            writeln!(script, "# {name} has the index {}", port.index)?;
            let is_exempt = rules.exempt_guests.contains(&guest);
            let mut networks = rules.networks.iter();
            let network = networks.find(|it| it.bridge.as_ref() == Some(&port.bridge));
            let Some(network) = network.filter(|_| !is_exempt) else {
                continue;
            };

            for source in &network.addresses {
                // The sender's address is at offset 14, and u32 compares only aligned words.
                let (high, low) = (source.to_bits() >> 16, source.to_bits() & 0xffff);
                writeln!(
                    script,
                    "filter add dev {name} {ARP_FILTERS} u32 match u16 {high:#x} 0xffff at 14 \
                     match u16 {low:#x} 0xffff at 16 flowid :1 action drop"
                )?;
                for destination in &network.addresses {
                    writeln!(
                        script,
                        "filter add dev {name} {IP_FILTERS} u32 match ip src {source}/32 \
                         match ip dst {destination}/32 flowid :1 action drop"
                    )?;
                }
            }
        }
        Ok(script)
    }

    fn load(&self, system: &System, rules: &AddressRules, script: &str) -> Result<()> {
        system.runner.sleep(RATE_LIMIT_DELAY)?;

        let mut preparation = String::new();
        for name in rules.proxmox_ports().map(|(port, _)| &port.name) {
            writeln!(preparation, "qdisc add dev {name} handle ffff: ingress")?;
            writeln!(preparation, "filter del dev {name} {ARP_FILTERS}")?;
            writeln!(preparation, "filter del dev {name} {IP_FILTERS}")?;
        }
        // Some of these fail on each port: either the queue exists, or the filters do not.
        system.runner.output(&batch(preparation))?;
        system.runner.run(&batch(script.to_owned())).map(drop)
    }

    fn listing(&self, system: &System, rules: &AddressRules) -> Result<String> {
        let mut commands = String::new();
        for (port, _) in rules.proxmox_ports() {
            writeln!(commands, "filter show dev {} {ARP_FILTERS}", port.name)?;
        }
        Ok(system.runner.output(&batch(commands))?.stdout)
    }
}

/// Runs all `commands`, and fails if one has failed.
fn batch(commands: String) -> Command {
    Command::new("tc")
        .args(["-force", "-batch", "-"])
        .stdin(commands)
}
