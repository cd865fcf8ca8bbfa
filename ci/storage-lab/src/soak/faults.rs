//! The faults of the soak. Node 0 has the metadata server.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use fastrand::Rng;

use super::NODES;
use super::network::{self, Direction};
use super::obstacle::Obstacle;
use crate::{Cluster, Daemon};

const DATA_PORT: u16 = 9422;
const PORTS: [u16; 3] = [9420, 9421, DATA_PORT];

/// How long writes wait before a power cut or a kill ends their QEMU.
const WAITING_TIME: Duration = Duration::from_millis(1500);

#[derive(Debug)]
pub(super) enum Fault {
    PowerCut {
        nodes: Vec<usize>,
        /// Whether all chunkservers stall first, so that only a mount has the last writes.
        follows_stall: bool,
    },
    /// A VM of this node is killed, and starts on another node. The obstacle ends when the VM has
    /// written there, or at the latest after `time`.
    Kill {
        node: usize,
        obstacle: Option<Obstacle>,
        time: Duration,
    },
    /// A VM has just migrated to this node when the storage becomes full.
    FullStorage {
        node: usize,
        obstacle: Obstacle,
        time: Duration,
    },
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
    /// The packets on one or all open connections from a node to other chunkservers arrive late, even
    /// if their sender has given them up.
    Delay { node: usize, time: Duration },
}

/// The running VMs, as far as a fault needs them.
pub(super) trait Guests {
    fn images(&self) -> Vec<&str>;

    /// Kills the QEMUs that are meant to die, and waits at most `time` until their VMs have written
    /// on other nodes.
    fn kill_and_wait(&self, time: Duration) -> Result<()>;
}

impl Fault {
    /// Twelve consecutive events have two power cuts, three kills and a full storage. The kinds of
    /// those take turns, so that a short soak has each.
    pub fn choose(event: usize, random: &mut Rng) -> Self {
        match event % 12 {
            0 | 6 => Self::PowerCut {
                nodes: match random.u8(..4) {
                    0 => (0..NODES).collect(),
                    _ => vec![random.usize(..NODES)],
                },
                follows_stall: event % 12 == 6,
            },
            2 => Self::choose_kill(event / 12 * 3, random),
            8 => Self::choose_kill(event / 12 * 3 + 1, random),
            10 => Self::choose_kill(event / 12 * 3 + 2, random),
            4 => Self::FullStorage {
                node: random.usize(..NODES),
                obstacle: [Obstacle::FullDisks, Obstacle::NoSpaceForChunks][event / 12 % 2],
                time: Duration::from_millis(random.u64(3000..6000)),
            },
            _ => Self::choose_disturbance(random),
        }
    }

    fn choose_kill(turn: usize, random: &mut Rng) -> Self {
        // The other nodes could not start a VM without the metadata server.
        let other_than_master = random.usize(1..NODES);
        let (node, obstacle) = match turn % 5 {
            0 => (other_than_master, Some(Obstacle::CutOff(other_than_master))),
            1 => (random.usize(..NODES), Some(Obstacle::FullDisks)),
            2 => (random.usize(..NODES), Some(Obstacle::StalledChunkservers)),
            3 => (random.usize(..NODES), Some(Obstacle::NoSpaceForChunks)),
            _ => (random.usize(..NODES), None),
        };
        let seconds = match obstacle {
            // The Master gives a mount up after ten seconds.
            Some(Obstacle::CutOff(_)) => random.u64(5..40),
            _ => random.u64(2..6),
        };
        Self::Kill {
            node,
            obstacle,
            time: Duration::from_secs(seconds),
        }
    }

    fn choose_disturbance(random: &mut Rng) -> Self {
        let node = random.usize(..NODES);
        let time = Duration::from_millis(random.u64(1000..=5000));
        let stall = |node, daemon| Self::Stall { node, daemon, time };
        match random.u8(..9) {
            0 => stall(0, Daemon::Master),
            1 => stall(node, Daemon::Chunkserver),
            2 => stall(node, Daemon::Mount),
            3 => Self::Delay { node, time },
            // The sender has given a chain up by then, and the receiver still waits for it.
            4 | 5 => Self::Delay {
                node,
                time: Duration::from_millis(random.u64(3000..4000)),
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

    pub fn kind(&self) -> String {
        match self {
            Self::PowerCut { .. } => "power cut".to_owned(),
            Self::Kill { obstacle: None, .. } => "killed QEMU".to_owned(),
            Self::Kill {
                obstacle: Some(obstacle),
                ..
            } => format!("killed QEMU, {}", obstacle.name()),
            Self::FullStorage { obstacle, .. } => obstacle.name().to_owned(),
            Self::Stall { .. } => "stalled daemon".to_owned(),
            Self::PacketLoss { .. } => "lost packets".to_owned(),
            Self::Delay { .. } => "delayed packets".to_owned(),
        }
    }

    /// The node on which a VM must run, or the fault would show little.
    pub fn node_that_needs_vm(&self) -> Option<usize> {
        match *self {
            Self::PowerCut { ref nodes, .. } if nodes.len() == 1 => Some(nodes[0]),
            Self::Kill { node, .. } | Self::FullStorage { node, .. } => Some(node),
            _ => None,
        }
    }

    pub fn nodes_without_power(&self) -> &[usize] {
        match self {
            Self::PowerCut { nodes, .. } => nodes,
            _ => &[],
        }
    }

    /// Returns when the fault is over, and all chunkservers are back.
    pub fn inject(&self, cluster: &Cluster, guests: &impl Guests, mut random: Rng) -> Result<()> {
        let images = guests.images();
        match *self {
            Self::PowerCut {
                ref nodes,
                follows_stall,
            } => {
                if follows_stall {
                    stall_before_power_cut(cluster, nodes)?;
                }
                cluster.cut_power(nodes)?;
                cluster.power_on(nodes)?;
            }
            Self::Kill { obstacle, time, .. } => match obstacle {
                Some(obstacle) => obstacle.during(cluster, &images, || {
                    sleep(WAITING_TIME);
                    guests.kill_and_wait(time)
                })?,
                None => guests.kill_and_wait(time)?,
            },
            Self::FullStorage { obstacle, time, .. } => {
                obstacle.during(cluster, &images, || {
                    sleep(time);
                    Ok(())
                })?;
            }
            Self::Stall { node, daemon, time } => {
                cluster.node(node).pause(daemon)?;
                sleep(time);
                cluster.node(node).resume(daemon)?;
            }
            Self::PacketLoss {
                node,
                port,
                direction,
                time,
            } => {
                let node = cluster.node(node);
                let ports = network::choose_local_ports(node, port, &mut random)?;
                network::lose_packets(cluster, &network::loss_matches(node, &ports, direction))?;
                sleep(time);
                network::end_packet_loss(cluster)?;
            }
            Self::Delay { node, time } => {
                let node = cluster.node(node);
                let ports = network::choose_local_ports(node, DATA_PORT, &mut random)?;
                network::delay_packets(cluster, node, &ports, time)?;
            }
        }
        cluster.wait_for_chunkservers(NODES)
    }
}

/// The other nodes' chunkservers go on as soon as the victims are cut off. They must not wait for the
/// victims' disks to be mounted again, which any loop device of this machine can hold up.
fn stall_before_power_cut(cluster: &Cluster, victims: &[usize]) -> Result<()> {
    for node in cluster.nodes() {
        node.pause(Daemon::Chunkserver)?;
    }
    sleep(WAITING_TIME);

    for &victim in victims {
        cluster.node(victim).cut_link()?;
    }
    for survivor in (0..NODES).filter(|node| !victims.contains(node)) {
        cluster.node(survivor).resume(Daemon::Chunkserver)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn kinds(events: usize) -> Vec<String> {
        let mut random = Rng::with_seed(1);
        (1..=events)
            .map(|event| Fault::choose(event, &mut random).kind())
            .collect()
    }

    #[test]
    fn a_short_soak_has_each_kind_of_event() {
        assert_eq!(
            BTreeSet::from_iter(kinds(24)),
            BTreeSet::from_iter(kinds(1000))
        );
    }

    #[test]
    fn every_sixth_event_is_a_power_cut() {
        let cuts = kinds(200).into_iter().filter(|kind| kind == "power cut");
        assert_eq!(cuts.count(), 33);
    }
}
