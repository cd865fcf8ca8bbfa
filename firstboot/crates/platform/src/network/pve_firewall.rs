//! Whether Proxmox's firewall lets a kind of traffic pass between the nodes.
//!
//! The firewall is off by default, and Proxmox VE 3.2 has none. Once it is on, it drops all that a
//! node receives except for Proxmox's own ports (docs/dev/facts-pve-9.md 6.3). Its two
//! implementations read the same files, so those are judged here, and not the kernel's rules.

use std::fmt;
use std::ops::RangeInclusive;

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_site::Network;

use crate::pmxcfs;

/// The cluster's firewall settings, relative to `/etc/pve`.
pub(crate) const CLUSTER_FIREWALL: &str = "firewall/cluster.fw";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Traffic {
    Vrrp,
    Tcp(RangeInclusive<u16>),
    Udp(u16),
    Icmp,
}

impl fmt::Display for Traffic {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Vrrp => out.write_str("VRRP"),
            Self::Tcp(ports) => write!(out, "TCP {}", port_range(ports)),
            Self::Udp(port) => write!(out, "UDP {port}"),
            Self::Icmp => out.write_str("ICMP"),
        }
    }
}

impl Traffic {
    /// The protocol, followed by the ports as the value of `port_option`.
    pub(super) fn as_arguments(&self, port_option: &str) -> String {
        match self {
            Self::Vrrp => "vrrp".to_owned(),
            Self::Tcp(ports) => format!("tcp {port_option} {}", port_range(ports)),
            Self::Udp(port) => format!("udp {port_option} {port}"),
            Self::Icmp => "icmp".to_owned(),
        }
    }
}

/// As a rule spells it: `22`, or `9419:9422`.
fn port_range(ports: &RangeInclusive<u16>) -> String {
    if ports.start() == ports.end() {
        ports.start().to_string()
    } else {
        format!("{}:{}", ports.start(), ports.end())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    In,
    Out,
}

impl Direction {
    fn as_str(self) -> &'static str {
        match self {
            Self::In => "in",
            Self::Out => "out",
        }
    }
}

/// The firewall's settings for one node.
pub struct PveFirewall {
    cluster: String,
    host: String,
}

impl PveFirewall {
    /// `None` if the firewall is off on `node`. `/etc/pve` must answer.
    pub fn read(root: &Sysroot, node: &str) -> Result<Option<Self>> {
        let read = |name: &str| pmxcfs::read_or_empty(root, &pmxcfs::path(name));
        let firewall = Self {
            cluster: read(CLUSTER_FIREWALL)?,
            host: read(&format!("nodes/{node}/host.fw"))?,
        };
        let is_on = is_enabled(&firewall.cluster) && option(&firewall.host, "enable") != Some("0");
        Ok(is_on.then_some(firewall))
    }

    /// Whether the firewall drops any of `traffic`. Addresses and interfaces are not compared: a
    /// rule that names some is taken to accept the nodes, and to drop only others.
    pub fn drops(&self, direction: Direction, traffic: &Traffic) -> bool {
        let default = match direction {
            Direction::In => "DROP",
            Direction::Out => "ACCEPT",
        };
        let policy = option(&self.cluster, &format!("policy_{}", direction.as_str()));
        let rules = self.rules(direction);

        let is_dropped = |protocols: &[&str], port: Option<u16>| {
            let first = rules.iter().find(|rule| rule.matches(protocols, port));
            first.map_or(policy.unwrap_or(default), |rule| rule.action) != "ACCEPT"
        };
        match traffic {
            Traffic::Vrrp => is_dropped(&["vrrp", "112"], None),
            Traffic::Icmp => is_dropped(&["icmp", "1"], None),
            Traffic::Udp(port) => is_dropped(&["udp", "17"], Some(*port)),
            Traffic::Tcp(ports) => ports
                .clone()
                .any(|port| is_dropped(&["tcp", "6"], Some(port))),
        }
    }

    /// The active rules in the order in which they apply, with each security group in its place.
    fn rules(&self, direction: Direction) -> Vec<Rule<'_>> {
        let mut lines = Vec::new();
        for line in section(&self.host, "rules").chain(section(&self.cluster, "rules")) {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                [kind, name, ..] if kind.eq_ignore_ascii_case("group") => {
                    lines.extend(section(&self.cluster, &format!("group {name}")));
                }
                _ => lines.push(line),
            }
        }
        lines
            .into_iter()
            .filter_map(|line| Rule::parse(line, direction))
            .collect()
    }
}

/// The command that makes all nodes accept `traffic` within `lan`.
pub fn accept_command(direction: Direction, traffic: &Traffic, lan: Network) -> String {
    let what = traffic.as_arguments("--dport");
    format!(
        "pvesh create /cluster/firewall/rules --enable 1 --type {} --action ACCEPT --source {lan} --proto {what}",
        direction.as_str()
    )
}

/// Whether the text of [`CLUSTER_FIREWALL`] switches the firewall on.
pub(crate) fn is_enabled(cluster: &str) -> bool {
    option(cluster, "enable").is_some_and(|value| value != "0")
}

/// The lines below the heading `[name]`, without their comments.
fn section<'a>(text: &'a str, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let heading = format!("[{name}]");
    text.lines()
        .map(|line| line.split('#').next().unwrap_or_default().trim())
        .skip_while(move |line| !line.eq_ignore_ascii_case(&heading))
        .skip(1)
        .take_while(|line| !line.starts_with('['))
}

fn option<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    section(text, "options")
        .find_map(|line| Some(line.strip_prefix(key)?.strip_prefix(':')?.trim()))
}

/// A line such as `IN ACCEPT -source 10.0.0.0/8 -p tcp -dport 9419:9425`.
struct Rule<'a> {
    action: &'a str,
    protocol: Option<&'a str>,
    ports: Option<&'a str>,
}

impl<'a> Rule<'a> {
    /// `None` for a rule of the other direction, a disabled one, which begins with `|`, and one
    /// with a macro such as `SSH(ACCEPT)`. Of the macros, only `Ceph` has ports of ours.
    fn parse(line: &'a str, direction: Direction) -> Option<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [kind, action, options @ ..] = &words[..] else {
            return None;
        };
        if !kind.eq_ignore_ascii_case(direction.as_str()) {
            return None;
        }
        if action.eq_ignore_ascii_case("Ceph(ACCEPT)") {
            return Some(Self {
                action: "ACCEPT",
                protocol: Some("tcp"),
                ports: Some("3300,6789,6800:7300"),
            });
        }
        if action.contains('(') {
            return None;
        }

        let value = |names: &[&str]| {
            let is_named = |pair: &&[&str; 2]| names.contains(&pair[0].trim_start_matches('-'));
            options
                .as_chunks()
                .0
                .iter()
                .find(is_named)
                .map(|pair| pair[1])
        };
        if *action != "ACCEPT" && value(&["source", "dest", "i", "iface", "sport"]).is_some() {
            return None;
        }
        Some(Self {
            action,
            protocol: value(&["p", "proto"]),
            ports: value(&["dport"]),
        })
    }

    fn matches(&self, protocols: &[&str], port: Option<u16>) -> bool {
        let has_port = |list: &str| {
            list.split(',').any(|item| {
                let (first, last) = item.split_once(':').unwrap_or((item, item));
                match (first.parse::<u16>(), last.parse(), port) {
                    (Ok(first), Ok(last), Some(port)) => (first..=last).contains(&port),
                    _ => false,
                }
            })
        };
        self.protocol.is_none_or(|own| protocols.contains(&own)) && self.ports.is_none_or(has_port)
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;

    use super::*;

    const ON: &str = "[OPTIONS]\n\nenable: 1\n";

    /// Whether VRRP and the ports 9419 to 9425 are dropped on their way in.
    fn dropped(cluster: &str, host: &str) -> Option<[bool; 2]> {
        let tree = Tree::from_text("/etc/pve/local -> nodes/n\n");
        put(&tree.root().path("/etc/pve/firewall/cluster.fw"), cluster);
        put(&tree.root().path("/etc/pve/nodes/n/host.fw"), host);
        let firewall = PveFirewall::read(&tree.root(), "n").unwrap()?;
        assert!(!firewall.drops(Direction::Out, &Traffic::Vrrp));
        Some(
            [Traffic::Vrrp, Traffic::Tcp(9419..=9425)]
                .map(|traffic| firewall.drops(Direction::In, &traffic)),
        )
    }

    #[test]
    fn a_firewall_that_is_off_for_the_cluster_or_the_node_drops_nothing() {
        assert_eq!(dropped("[RULES]\nIN DROP\n", ON), None);
        assert_eq!(dropped("[OPTIONS]\nenable: 0\n", ""), None);
        assert_eq!(dropped(ON, "[OPTIONS]\nenable: 0\n"), None);
    }

    #[test]
    fn the_macro_for_ceph_opens_only_its_ports() {
        let tree = Tree::from_text("/etc/pve/local -> nodes/n\n");
        let rules = format!("{ON}[RULES]\nIN Ceph(ACCEPT) -source 10.0.0.0/8\n");
        put(&tree.root().path("/etc/pve/firewall/cluster.fw"), rules);
        let firewall = PveFirewall::read(&tree.root(), "n").unwrap().unwrap();
        assert!(!firewall.drops(Direction::In, &Traffic::Tcp(6800..=7300)));
        assert!(firewall.drops(Direction::In, &Traffic::Tcp(7322..=7322)));
    }

    #[test]
    fn the_first_active_rule_decides_and_else_the_policy() {
        for (more, host, wanted) in [
            ("", "", [true, true]),
            ("policy_in: ACCEPT\n", "", [false, false]),
            (
                "policy_in: ACCEPT\n",
                "[RULES]\nIN REJECT -p tcp -dport 9421",
                [false, true],
            ),
            (
                "[RULES]\nIN ACCEPT -source +dc/nodes -log nolog # all",
                "",
                [false, false],
            ),
            (
                "[RULES]\n|IN ACCEPT\nOUT ACCEPT\nIN SSH(ACCEPT)",
                "",
                [true, true],
            ),
            (
                "[RULES]\nIN ACCEPT -p vrrp\nIN ACCEPT -p tcp -dport 9419:9424",
                "",
                [false, true],
            ),
            (
                "[RULES]\nIN ACCEPT -p tcp -dport ssh,9419:9424,9425",
                "",
                [true, false],
            ),
            (
                "[RULES]\nIN ACCEPT",
                "[RULES]\nIN DROP -p 112",
                [true, false],
            ),
            (
                "[RULES]\nIN DROP -source 192.0.2.1\nIN ACCEPT",
                "",
                [false, false],
            ),
            (
                "[group cias] # ours\nIN ACCEPT -p vrrp",
                "[RULES]\nGROUP cias -i vmbr0",
                [false, true],
            ),
            (
                "[group cias]\nIN ACCEPT\n[RULES]\n|GROUP cias",
                "",
                [true, true],
            ),
        ] {
            assert_eq!(
                dropped(&format!("{ON}{more}"), host),
                Some(wanted),
                "{more} {host}"
            );
        }
    }
}
