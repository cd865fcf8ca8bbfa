//! What a node can see of a power cut, and what follows from that.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use cias_cluster::voting::view::ElectorView;
use cias_cluster::{address_conflict, peers};
use cias_election::master::self_fencing::FencingClass;
use cias_guests::takeover::site_maintenance;
use cias_host::runner::Command;
use cias_host::system::Sysroot;
use cias_host::{interfaces, parallel};
use cias_master::keepalived::BRIDGE;
use cias_platform::guests::{GuestKind, local};
use cias_platform::pmxcfs;
use cias_state::journal;
use cias_state::role::{MasterRole, is_voting};
use serde::{Deserialize, Serialize};

use crate::common::local_node::LocalNode;

/// The configuration of NUT's client.
const UPSMON_CONF: &str = "/etc/nut/upsmon.conf";

/// What a UPS says, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum UpsStatus {
    Mains,
    Battery,
    LowBattery,
}

/// Whether something answers now, and whether it ever has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reachability {
    /// Not seen since the boot, so that its absence means nothing.
    #[default]
    #[serde(rename = "Never")]
    NeverSeen,
    #[serde(rename = "Silent")]
    Lost,
    #[serde(rename = "There")]
    Present,
}

impl Reachability {
    fn updated(self, is_there: bool) -> Self {
        match (self, is_there) {
            (_, true) => Self::Present,
            (Self::NeverSeen, false) => Self::NeverSeen,
            _ => Self::Lost,
        }
    }
}

/// Everything that a node can observe about the power.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PowerSigns {
    #[serde(skip)]
    pub(crate) ups: Option<UpsStatus>,
    pub(crate) carrier: Reachability,
    /// The upstream router, and those of `power.targets` that are in the LAN.
    pub(crate) upstream: Reachability,
    /// Whether any other of `power.targets` answers.
    pub(crate) internet: bool,
    /// On the Master, whether it hears any other node. Elsewhere, whether the node hears the
    /// Master.
    #[serde(rename = "others")]
    pub(crate) hears_others: bool,
    pub(crate) is_master: bool,
    /// In a cluster of several nodes: how many of this node's guests need no other node.
    #[serde(skip)]
    pub(crate) independent_guests: usize,
}

impl PowerSigns {
    /// Why the power counts as off, if it does. docs/dev/operations.md has these rules as a table.
    pub(crate) fn power_cut_reason(self, ups_only: bool) -> Option<&'static str> {
        match self.ups {
            Some(UpsStatus::Mains) => None,
            Some(_) => Some("the UPS runs on its battery"),
            None if ups_only => None,
            None if self.internet || self.upstream == Reachability::Present => None,
            // A pulled cable looks the same, and plain Proxmox VE would keep that guest running.
            None if self.independent_guests > 0 && !self.hears_others => None,
            None if self.carrier == Reachability::Lost && !self.hears_others => {
                Some("no NIC has a link")
            }
            None if self.upstream == Reachability::Lost
                && (self.is_master || !self.hears_others) =>
            {
                Some("neither the upstream router nor any of power.targets answers")
            }
            None => None,
        }
    }

    /// Observes the signs again. `self` remembers what has answered before.
    pub(crate) fn observe(self, local_node: &LocalNode) -> Self {
        let root = local_node.root;
        let network = &local_node.site.network;
        let all = peers::all(root).inspect_err(|error| log::warn!("{error:#}"));
        let is_maintenance_unknown = all.is_err();
        let all = all.unwrap_or_default();
        let role = journal::read(root)
            .ok()
            .flatten()
            .and_then(|state| state.role);
        let is_master = MasterRole::of(root, role).is_master();

        // Whoever repairs a node or a switch pulls cables, so only the UPS counts then.
        let in_maintenance = all
            .iter()
            .any(|peer| peer.name == local_node.identity.name && peer.in_maintenance);
        if in_maintenance || is_maintenance_unknown || site_maintenance::may_be_active(root) {
            return Self {
                ups: read_ups(local_node),
                is_master,
                ..Self::default()
            };
        }

        // The cluster's own addresses say nothing about the mains.
        let own_addresses: Vec<Ipv4Addr> = (all.iter().map(|peer| peer.address))
            .chain(interfaces::local_addresses().iter().map(|own| own.address))
            .chain([network.vip, network.gateway])
            .collect();
        let power = &local_node.site.power;
        let mut targets = power.targets.clone();
        // With `ups_only` no answer would count, so no stranger is pinged.
        targets.retain(|address| !power.ups_only && !own_addresses.contains(address));
        let answers = parallel::parallel_map(&targets, 16, |address| {
            let ping =
                Command::new("ping").args(["-n", "-c", "1", "-w", "5", &address.to_string()]);
            let has_answered = local_node.system.runner.run(&ping).is_ok();
            has_answered.then_some(*address)
        });
        let (in_lan, beyond_lan): (Vec<_>, Vec<_>) = answers
            .into_iter()
            .flatten()
            .partition(|address| network.lan.contains(*address));
        let answers_in_lan = in_lan
            .iter()
            .any(|address| !belongs_to_guest(root, *address, mac_in_arp_table(root, *address)));

        // The router is asked by ARP, because only the Master has an address in its network.
        let router = network
            .wan_gateway
            .filter(|router| !own_addresses.contains(router));
        let router_answers = router.map_or(Ok(false), |router| {
            let holder = address_conflict::find_holder(BRIDGE, router);
            holder.map(|mac| mac.is_some() && !belongs_to_guest(root, router, mac))
        });

        let hears_others = if is_voting(root) && !is_master {
            ElectorView::read_fresh(root).is_some_and(|view| view.leader().is_some())
        } else {
            let mut others = all
                .iter()
                .filter(|peer| peer.name != local_node.identity.name);
            // In a range of addresses, any node may be the founder.
            let founder = local_node.site.reserved_founder_address();
            others.any(|peer| {
                (is_master || founder.is_none_or(|founder| peer.address == founder))
                    && local_node.is_reachable(&peer.name)
            })
        };

        Self {
            ups: read_ups(local_node),
            carrier: self.carrier.updated(interfaces::has_carrier(root, BRIDGE)),
            // A probe that could not be sent says nothing.
            upstream: router_answers.map_or(Reachability::NeverSeen, |router_answers| {
                self.upstream.updated(router_answers || answers_in_lan)
            }),
            internet: !beyond_lan.is_empty(),
            hears_others,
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
    let heartbeat = ElectorView::read_fresh(root).map_or_default(|view| view.fencing.heartbeat);
    let frozen = heartbeat.frozen_guests();

    let mut vms = local::guests_with_processes(root, GuestKind::Vm);
    vms.retain(|id| !frozen.contains(id) || heartbeat.fencing_class(*id) == FencingClass::Local);
    vms.len() + local::containers_with_processes(root).len()
}

fn mac_in_arp_table(root: &Sysroot, address: Ipv4Addr) -> Option<String> {
    let table = root.read_trimmed("/proc/net/arp")?;
    let beginning = format!("{address} ");
    table
        .lines()
        .find_map(|line| line.strip_prefix(&beginning)?.split_whitespace().nth(2))
        .map(str::to_owned)
}

/// Whether the host that answered for this IP address, with this MAC address, is a guest of any
/// node.
fn belongs_to_guest(root: &Sysroot, address: Ipv4Addr, mac: Option<String>) -> bool {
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
        for kind in GuestKind::ALL {
            let directory = kind.config_dir(&node);
            let names = root.list_dir(&directory);
            let mut configs = names
                .iter()
                .filter_map(|name| root.read_trimmed(&format!("{directory}/{name}")));
            if configs.any(mentions_address) {
                return true;
            }
        }
    }
    false
}

/// What apcupsd or NUT say. Of several UPSes the best counts, because a server with two power
/// supplies needs only one.
pub(crate) fn read_ups(local_node: &LocalNode) -> Option<UpsStatus> {
    let stdout_of = |command: Command| {
        local_node
            .system
            .runner
            .run(&command.timeout(Duration::from_secs(10)))
            .map_or_default(|output| output.stdout)
    };
    let apc = stdout_of(Command::new("apcaccess").arg("status"));

    // `upsc -l` knows only a server on this node. A client of another host's server names its UPS
    // in upsmon.conf.
    let served_here = stdout_of(Command::new("upsc").arg("-l"));
    let upsmon = local_node
        .root
        .read_trimmed(UPSMON_CONF)
        .unwrap_or_default();
    let mut names: BTreeSet<&str> = served_here.lines().collect();
    names.extend(upsmon.lines().filter_map(monitored_ups));
    names.extend(local_node.site.power.ups.iter().map(String::as_str));

    let nut = names.into_iter().filter_map(|name| {
        parse_ups_status(&stdout_of(Command::new("upsc").args([name, "ups.status"])))
    });
    apc.lines()
        .filter(|line| line.starts_with("STATUS"))
        .filter_map(parse_ups_status)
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

fn parse_ups_status(line: &str) -> Option<UpsStatus> {
    let has_any = |flags: &[&str]| line.split_whitespace().any(|flag| flags.contains(&flag));
    // A UPS that calibrates itself runs on its battery, although the mains is there.
    if has_any(&["ONLINE", "OL", "CAL"]) {
        Some(UpsStatus::Mains)
    } else if !has_any(&["ONBATT", "OB"]) {
        None
    } else if has_any(&["LOWBATT", "LB"]) {
        Some(UpsStatus::LowBattery)
    } else {
        Some(UpsStatus::Battery)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_row_of_the_manual_s_table_that_fits_decides() {
        let manual = include_str!("../../../../../docs/dev/operations.md")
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
                ("mains", Some(UpsStatus::Mains)),
                ("battery", Some(UpsStatus::Battery)),
            ][case % 3];
            let [carrier, upstream] = [3, 9].map(|by| {
                [
                    ("never", Reachability::NeverSeen),
                    ("lost", Reachability::Lost),
                    ("yes", Reachability::Present),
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
            let signs = PowerSigns {
                ups: ups.1,
                carrier: carrier.1,
                upstream: upstream.1,
                internet: internet.1,
                hears_others: others.1,
                is_master: master.1,
                independent_guests: usize::from(guest.1),
            };
            assert_eq!(
                signs.power_cut_reason(true).is_some(),
                ups.0 == "battery",
                "with ups_only: {words:?}"
            );
            assert_eq!(
                signs.power_cut_reason(false).is_some(),
                row[7].starts_with("**off**"),
                "{words:?}"
            );
        }
    }

    #[test]
    fn a_ups_is_believed_only_where_it_knows() {
        for (line, wanted) in [
            ("STATUS   : ONLINE LOWBATT", Some(UpsStatus::Mains)),
            ("OB CAL", Some(UpsStatus::Mains)),
            ("STATUS   : ONBATT ", Some(UpsStatus::Battery)),
            ("OB DISCHRG LB\n", Some(UpsStatus::LowBattery)),
            ("STATUS   : COMMLOST", None),
        ] {
            assert_eq!(parse_ups_status(line), wanted, "{line}");
        }
    }
}
