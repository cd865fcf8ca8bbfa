//! Single connections lose or delay their packets.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use fastrand::Rng;

use crate::{Cluster, Node};

/// The routing table of delayed connections.
const DELAY_TABLE: u8 = 100;

/// How long the answers to delayed requests are lost after those have arrived.
const ANSWER_LOSS_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Direction {
    Requests,
    Answers,
    Both,
}

/// The local ports of one or all of the node's connections to `port`.
pub(super) fn choose_local_ports(node: &Node, port: u16, random: &mut Rng) -> Result<Vec<u16>> {
    // The loopback interface loses nothing.
    let filter = format!("dport = {port} and not dst {}", node.address());
    let listing = node.run("ss", &[&"-Htn", &filter])?;
    let mut ports: Vec<u16> = listing
        .lines()
        .filter_map(|line| {
            line.split_whitespace()
                .nth(3)?
                .split_once(':')?
                .1
                .parse()
                .ok()
        })
        .collect();
    let takes_one = random.u8(..4) == 0;
    random.shuffle(&mut ports);
    if takes_one {
        ports.truncate(1);
    }
    println!("  connections: {}", ports.len());
    Ok(ports)
}

/// nft's expressions for the packets of the node's connections with these local ports.
pub(super) fn loss_matches(node: &Node, ports: &[u16], direction: Direction) -> Vec<String> {
    let address = node.address();
    let mut matches = Vec::new();
    for port in ports {
        if direction != Direction::Answers {
            matches.push(format!("ip saddr {address} tcp sport {port}"));
        }
        if direction != Direction::Requests {
            matches.push(format!("ip daddr {address} tcp dport {port}"));
        }
    }
    matches
}

/// The receiver drops the packets, because a sender's kernel would notice its own firewall.
pub(super) fn lose_packets(cluster: &Cluster, matches: &[String]) -> Result<()> {
    let mut rules =
        vec!["add table loss; add chain loss in { type filter hook input priority 0; }".to_owned()];
    rules.extend(
        matches
            .iter()
            .map(|packets| format!("add rule loss in {packets} drop")),
    );
    change_firewalls(cluster, &rules.join("\n"))
}

pub(super) fn end_packet_loss(cluster: &Cluster) -> Result<()> {
    change_firewalls(cluster, "delete table loss")
}

fn change_firewalls(cluster: &Cluster, commands: &str) -> Result<()> {
    for node in cluster.nodes() {
        node.run("nft", &[&commands])?;
    }
    Ok(())
}

/// The kernel may lack netem. But it queues the packets for a router whose MAC address it does not
/// know, and sends them when it learns that. So each peer gets a second address as its own router.
pub(super) fn delay_packets(
    cluster: &Cluster,
    node: &Node,
    ports: &[u16],
    time: Duration,
) -> Result<()> {
    let (mut hold, mut release) = (Vec::new(), Vec::new());
    for peer in cluster.nodes() {
        let (address, mac) = (peer.address(), peer.mac_address());
        let router = Ipv4Addr::from_bits(address.to_bits() + 200);
        hold.push(format!(
            "neighbour replace {router} dev eth0 nud incomplete"
        ));
        hold.push(format!(
            "route replace {address} via {router} table {DELAY_TABLE}"
        ));
        release.push(format!("neighbour replace {router} dev eth0 lladdr {mac}"));
    }
    for port in ports {
        hold.push(format!("rule add sport {port} table {DELAY_TABLE}"));
        release.push(format!("rule delete sport {port} table {DELAY_TABLE}"));
    }

    // A socket that has been closed answers data with a reset, which would end its late request.
    let mut answers = loss_matches(node, ports, Direction::Answers);
    for packets in &mut answers {
        packets.push_str(" tcp flags psh");
    }
    lose_packets(cluster, &answers)?;
    run_ip(node, &hold)?;
    std::thread::sleep(time);
    run_ip(node, &release)?;
    std::thread::sleep(ANSWER_LOSS_TIME);
    end_packet_loss(cluster)
}

fn run_ip(node: &Node, commands: &[String]) -> Result<()> {
    let script = r#"echo "$0" | ip -batch -"#;
    node.run("sh", &[&"-c", &script, &commands.join("\n")])
        .map(drop)
}
