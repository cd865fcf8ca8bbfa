//! The faults of the soak. Node 0 has the metadata server.

use std::time::Duration;

use anyhow::Result;
use fastrand::Rng;

use super::NODES;
use crate::{Cluster, Daemon, Node};

const EVENTS_PER_POWER_CUT: usize = 6;

const DATA_PORT: u16 = 9422;
const PORTS: [u16; 3] = [9420, 9421, DATA_PORT];

#[derive(Debug)]
pub(super) enum Fault {
    PowerCut(Vec<usize>),
    Stall {
        node: usize,
        daemon: Daemon,
        time: Duration,
    },
    /// One or all open connections from a node to a port lose their packets, as when one member of a bond
    /// fails. TCP delivers the data late, unless somebody gives up first.
    PacketLoss {
        node: usize,
        port: u16,
        direction: Direction,
        time: Duration,
    },
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Direction {
    Requests,
    Answers,
    Both,
}

impl Fault {
    pub fn choose(event: usize, random: &mut Rng) -> Self {
        let node = random.usize(..NODES);
        let time = Duration::from_millis(random.u64(1000..=5000));
        if event.is_multiple_of(EVENTS_PER_POWER_CUT) {
            let hits_site = random.u8(..4) == 0;
            return Self::PowerCut(if hits_site {
                (0..NODES).collect()
            } else {
                vec![node]
            });
        }
        let stall = |node, daemon| Self::Stall { node, daemon, time };
        match random.u8(..9) {
            0 => stall(0, Daemon::Master),
            1 => stall(node, Daemon::Chunkserver),
            2 => stall(node, Daemon::Mount),
            // A chain is given up by then, and its data is sent once more after 3 s.
            3..=5 => Self::PacketLoss {
                node,
                port: DATA_PORT,
                direction: Direction::Both,
                time: Duration::from_millis(random.u64(2500..3000)),
            },
            _ => Self::PacketLoss {
                node,
                port: PORTS[random.usize(..PORTS.len())],
                direction: [Direction::Requests, Direction::Answers, Direction::Both]
                    [random.usize(..3)],
                time,
            },
        }
    }

    pub fn nodes_without_power(&self) -> &[usize] {
        match self {
            Self::PowerCut(nodes) => nodes,
            _ => &[],
        }
    }

    /// Returns when the fault is over, and all chunkservers are back.
    pub fn inject(&self, cluster: &Cluster, mut random: Rng) -> Result<()> {
        match *self {
            Self::PowerCut(ref nodes) => {
                cluster.cut_power(nodes)?;
                cluster.power_on(nodes)?;
            }
            Self::Stall { node, daemon, time } => {
                cluster.node(node).pause(daemon)?;
                std::thread::sleep(time);
                cluster.node(node).resume(daemon)?;
            }
            Self::PacketLoss {
                node,
                port,
                direction,
                time,
            } => {
                let rules = loss_rules(cluster.node(node), port, direction, &mut random)?;
                change_firewalls(cluster, &rules)?;
                std::thread::sleep(time);
                change_firewalls(cluster, "delete table loss")?;
            }
        }
        cluster.wait_for_chunkservers(NODES)
    }
}

/// The receiver drops the packets, because a sender's kernel would notice its own firewall.
fn loss_rules(node: &Node, port: u16, direction: Direction, random: &mut Rng) -> Result<String> {
    // The loopback interface loses nothing.
    let filter = format!("dport = {port} and not dst {}", node.address());
    let listing = node.run("ss", &[&"-Htn", &filter])?;
    let mut local_ends: Vec<_> = listing
        .lines()
        .filter_map(|line| line.split_whitespace().nth(3)?.split_once(':'))
        .collect();
    random.shuffle(&mut local_ends);
    if random.u8(..4) == 0 {
        local_ends.truncate(1);
    }
    println!("  connections: {}", local_ends.len());

    let mut rules =
        vec!["add table loss; add chain loss in { type filter hook input priority 0; }".to_owned()];
    for (address, port) in local_ends {
        if direction != Direction::Answers {
            rules.push(format!(
                "add rule loss in ip saddr {address} tcp sport {port} drop"
            ));
        }
        if direction != Direction::Requests {
            rules.push(format!(
                "add rule loss in ip daddr {address} tcp dport {port} drop"
            ));
        }
    }
    Ok(rules.join("\n"))
}

fn change_firewalls(cluster: &Cluster, commands: &str) -> Result<()> {
    for node in cluster.nodes() {
        node.run("nft", &[&commands])?;
    }
    Ok(())
}
