//! What a node can see of a power cut, and what follows from that.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use cias_platform::pmxcfs;
use serde::{Deserialize, Serialize};

use crate::cluster::{address_conflict, peers};
use crate::host::runner::Command;
use crate::host::system::Sysroot;
use crate::host::{crew, port};
use crate::master::guard::view::View;
use crate::master::guests::site_maintenance;
use crate::master::guests::terms::Handling;
use crate::operations::member::Member;
use crate::services::guests::own::{self, Kind};
use crate::services::keepalived::BRIDGE;
use crate::state::journal;
use crate::state::role::{Office, is_voting};

/// The configuration of NUT's client.
const UPSMON_CONF: &str = "/etc/nut/upsmon.conf";

/// What a UPS says, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ups {
    Mains,
    Battery,
    Low,
}

/// Whether something answers now, and whether it ever has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sign {
    /// Not seen since the boot, so that its absence means nothing.
    #[default]
    Never,
    Silent,
    There,
}

impl Sign {
    fn then(self, is_there: bool) -> Self {
        match (self, is_there) {
            (_, true) => Self::There,
            (Self::Never, false) => Self::Never,
            _ => Self::Silent,
        }
    }
}

/// Everything that a node can observe about the power.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signs {
    #[serde(skip)]
    pub ups: Option<Ups>,
    pub carrier: Sign,
    /// The upstream router, and those of `power.targets` that are in the LAN.
    pub upstream: Sign,
    /// Whether any other of `power.targets` answers.
    pub internet: bool,
    /// On the Master, whether it hears any other node. Elsewhere, whether the node hears the
    /// Master.
    pub others: bool,
    pub is_master: bool,
    /// In a cluster of several nodes: how many of this node's guests need no other node.
    #[serde(skip)]
    pub independent_guests: usize,
}

impl Signs {
    /// Why the power counts as off, if it does. docs/operations.md has these rules as a table.
    pub fn cut(self) -> Option<&'static str> {
        match self.ups {
            Some(Ups::Mains) => None,
            Some(_) => Some("the UPS runs on its battery"),
            None if self.internet || self.upstream == Sign::There => None,
            // A pulled cable looks the same, and plain Proxmox VE would keep that guest running.
            None if self.independent_guests > 0 && !self.others => None,
            None if self.carrier == Sign::Silent && !self.others => Some("no NIC has a link"),
            None if self.upstream == Sign::Silent && (self.is_master || !self.others) => {
                Some("neither the upstream router nor any of power.targets answers")
            }
            None => None,
        }
    }

    /// Observes the signs again. `self` remembers what has answered before.
    pub fn look(self, local_node: &Member) -> Self {
        let root = local_node.root;
        let network = &local_node.site.network;
        let all = peers::all(local_node.root);
        let role = journal::read(root)
            .ok()
            .flatten()
            .and_then(|state| state.role);
        let is_master = Office::of(root, role).is_master();

        // Whoever repairs a node or a switch pulls cables, so only the UPS counts then.
        let in_maintenance = all
            .iter()
            .any(|peer| peer.name == local_node.place.name && peer.in_maintenance);
        if in_maintenance || site_maintenance::is_on(root) {
            return Self {
                ups: ups(local_node),
                is_master,
                ..Self::default()
            };
        }

        // The cluster's own addresses say nothing about the mains.
        let own_addresses: Vec<Ipv4Addr> = (all.iter().map(|peer| peer.address))
            .chain(port::addresses().iter().map(|own| own.address))
            .chain([network.vip, network.gateway])
            .collect();
        let mut targets = local_node.site.power.targets.clone();
        targets.retain(|address| !own_addresses.contains(address));
        let answers = crew::each(&targets, 16, |address| {
            let ping =
                Command::new("ping").args(["-n", "-c", "1", "-w", "5", &address.to_string()]);
            local_node
                .system
                .runner
                .run(&ping)
                .is_ok()
                .then_some(*address)
        });
        let (in_lan, beyond_lan): (Vec<_>, Vec<_>) = answers
            .into_iter()
            .flatten()
            .partition(|address| network.lan.contains(*address));
        let answers_in_lan = in_lan
            .iter()
            .any(|address| !is_a_guests(root, *address, neighbour(root, *address)));

        // The router is asked by ARP, because only the Master has an address in its network.
        let router = network
            .wan_gateway
            .filter(|router| !own_addresses.contains(router));
        let router_answers = router.map_or(Ok(false), |router| {
            let holder = address_conflict::holder(BRIDGE, router);
            holder.map(|mac| mac.is_some() && !is_a_guests(root, router, mac))
        });

        let others = if is_voting(root) && !is_master {
            View::read(root).is_some_and(|view| view.leader().is_some())
        } else {
            let mut others = all.iter().filter(|peer| peer.name != local_node.place.name);
            others.any(|peer| {
                (is_master || peer.address == network.founder) && local_node.hears(&peer.name)
            })
        };

        Self {
            ups: ups(local_node),
            carrier: self.carrier.then(port::has_carrier(root, BRIDGE)),
            // A probe that could not be sent says nothing.
            upstream: router_answers.map_or(Sign::Never, |router_answers| {
                self.upstream.then(router_answers || answers_in_lan)
            }),
            internet: !beyond_lan.is_empty(),
            others,
            is_master,
            independent_guests: if all.len() > 1 {
                independent_guests(root)
            } else {
                0
            },
        }
    }
}

/// Counts the guests of this node that the loss of the other nodes does not stop at once.
fn independent_guests(root: &Sysroot) -> usize {
    let heartbeat = View::read(root)
        .map(|view| view.guests.pulse)
        .unwrap_or_default();
    let frozen = heartbeat.frozen_guests();

    let mut vms = own::alive(root, Kind::Machine);
    vms.retain(|id| !frozen.contains(id) || heartbeat.handling(*id) == Handling::Local);
    vms.len() + own::alive(root, Kind::Container).len()
}

fn neighbour(root: &Sysroot, address: Ipv4Addr) -> Option<String> {
    let table = root.attribute("/proc/net/arp")?;
    let beginning = format!("{address} ");
    table
        .lines()
        .find_map(|line| line.strip_prefix(&beginning)?.split_whitespace().nth(2))
        .map(str::to_owned)
}

/// Whether the host that answered for this IP address, with this MAC address, is a guest of any
/// node.
fn is_a_guests(root: &Sysroot, address: Ipv4Addr, mac: Option<String>) -> bool {
    let address = address.to_string();
    let mac = mac.map(|mac| mac.to_lowercase());
    let mentions_address = |config: String| {
        let mut addresses = config
            .lines()
            .filter(|line| line.starts_with("IP_ADDRESS="));
        mac.as_ref()
            .is_some_and(|mac| config.to_lowercase().contains(mac))
            || addresses.any(|line| line.split(['"', ' ']).any(|word| word == address))
    };

    for node in pmxcfs::node_names(root) {
        for kind in Kind::ALL {
            let directory = kind.config_dir(&node);
            let names = root.names(&directory);
            let mut configs = names
                .iter()
                .filter_map(|name| root.attribute(&format!("{directory}/{name}")));
            if configs.any(mentions_address) {
                return true;
            }
        }
    }
    false
}

/// What apcupsd or NUT say. Of several UPSes the best counts, because a server with two power
/// supplies needs only one.
pub fn ups(local_node: &Member) -> Option<Ups> {
    let stdout_of = |command: Command| {
        local_node
            .system
            .runner
            .run(&command.limit(Duration::from_secs(10)))
            .map(|output| output.stdout)
            .unwrap_or_default()
    };
    let apc = stdout_of(Command::new("apcaccess").arg("status"));

    // `upsc -l` knows only a server on this node. A client of another host's server names its UPS
    // in upsmon.conf.
    let served_here = stdout_of(Command::new("upsc").arg("-l"));
    let upsmon = local_node.root.attribute(UPSMON_CONF).unwrap_or_default();
    let mut names: BTreeSet<&str> = served_here.lines().collect();
    names.extend(upsmon.lines().filter_map(monitored_ups));
    names.extend(local_node.site.power.ups.iter().map(String::as_str));

    let nut = names
        .into_iter()
        .filter_map(|name| status(&stdout_of(Command::new("upsc").args([name, "ups.status"]))));
    apc.lines()
        .filter(|line| line.starts_with("STATUS"))
        .filter_map(status)
        .chain(nut)
        .min()
}

/// The UPS in a line `MONITOR ups@host POWERVALUE ...` of upsmon.conf. One with the power value 0
/// does not feed this node.
fn monitored_ups(line: &str) -> Option<&str> {
    let words: Vec<&str> = line
        .split_whitespace()
        .map(|word| word.trim_matches('"'))
        .collect();
    match words[..] {
        ["MONITOR", name, power_value, ..] if power_value != "0" => Some(name),
        _ => None,
    }
}

fn status(line: &str) -> Option<Ups> {
    let has_any = |flags: &[&str]| line.split_whitespace().any(|flag| flags.contains(&flag));
    // A UPS that calibrates itself runs on its battery, although the mains is there.
    if has_any(&["ONLINE", "OL", "CAL"]) {
        Some(Ups::Mains)
    } else if !has_any(&["ONBATT", "OB"]) {
        None
    } else if has_any(&["LOWBATT", "LB"]) {
        Some(Ups::Low)
    } else {
        Some(Ups::Battery)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_row_of_the_manual_s_table_that_fits_decides() {
        let manual = include_str!("../../../../docs/operations.md")
            .lines()
            .skip_while(|line| !line.starts_with("| UPS |"));
        let rows: Vec<Vec<&str>> = manual
            .skip(2)
            .take_while(|line| line.starts_with('|'))
            .map(|line| line.split('|').skip(1).map(str::trim).collect())
            .collect();
        for case in 0..432_usize {
            let ups = [
                ("none", None),
                ("mains", Some(Ups::Mains)),
                ("battery", Some(Ups::Battery)),
            ][case % 3];
            let [carrier, upstream] = [3, 9].map(|by| {
                [
                    ("never", Sign::Never),
                    ("lost", Sign::Silent),
                    ("yes", Sign::There),
                ][case / by % 3]
            });
            let [internet, others, master, guest] =
                [27, 54, 108, 216].map(|by| [("no", false), ("yes", true)][case / by % 2]);
            let words = [
                ups.0, carrier.0, upstream.0, internet.0, others.0, master.0, guest.0,
            ];
            let row = rows
                .iter()
                .find(|row| {
                    row.iter()
                        .zip(words)
                        .all(|(cell, word)| cell.is_empty() || *cell == word)
                })
                .unwrap();
            let signs = Signs {
                ups: ups.1,
                carrier: carrier.1,
                upstream: upstream.1,
                internet: internet.1,
                others: others.1,
                is_master: master.1,
                independent_guests: usize::from(guest.1),
            };
            assert_eq!(
                signs.cut().is_some(),
                row[7].starts_with("**off**"),
                "{words:?}"
            );
        }
    }

    #[test]
    fn a_ups_is_believed_only_where_it_knows() {
        for (line, wanted) in [
            ("STATUS   : ONLINE LOWBATT", Some(Ups::Mains)),
            ("OB CAL", Some(Ups::Mains)),
            ("STATUS   : ONBATT ", Some(Ups::Battery)),
            ("OB DISCHRG LB\n", Some(Ups::Low)),
            ("STATUS   : COMMLOST", None),
        ] {
            assert_eq!(status(line), wanted, "{line}");
        }
    }
}
