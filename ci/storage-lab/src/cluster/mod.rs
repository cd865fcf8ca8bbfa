//! MooseFS daemons on nodes that can lose power. Nothing takes over or restarts by itself.

mod daemon;
mod descriptors;
mod key;
mod node;
mod plan;
mod programs;
mod sandbox;
mod slow_disk;

use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};

pub use self::daemon::{Daemon, MASTER_ADDRESS};
pub use self::descriptors::detach_descriptors;
pub use self::key::STORAGE_KEY;
pub use self::node::{GIGABIT_QDISC, Node, flushes_of};
pub use self::plan::Plan;
pub use self::programs::Programs;
use self::sandbox::Sandbox;
pub use self::slow_disk::{SLOW_FLUSH, SlowDisk};
use crate::host::wait_until;

/// Dropping a cluster ends its processes, and removes its disks and its network.
pub struct Cluster {
    nodes: Vec<Node>,
    planned: Vec<Vec<Daemon>>,
    is_measured: bool,
}

impl Cluster {
    fn create(plan: Plan) -> Result<Self> {
        let parent = plan.allocated_in.clone().unwrap_or_else(std::env::temp_dir);
        let sandbox = Arc::new(Sandbox::create(&parent)?);
        let nodes = (0..plan.daemons.len())
            .map(|number| Node::create(&sandbox, &plan, number))
            .collect::<Result<Vec<_>>>()?;
        for (number, daemon, programs) in plan.other_programs {
            nodes[number].set_programs(daemon, programs);
        }
        Ok(Self {
            nodes,
            planned: plan.daemons,
            is_measured: plan.allocated_in.is_some(),
        })
    }

    pub fn node(&self, number: usize) -> &Node {
        &self.nodes[number]
    }

    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    pub fn sync(&self) -> Result<()> {
        self.nodes.iter().try_for_each(Node::sync)
    }

    /// Kills all processes of these nodes, and drops what they have not synced. Afterwards their
    /// disks are mounted again, and their links are cut.
    pub fn cut_power(&self, numbers: &[usize]) -> Result<()> {
        let nodes = || numbers.iter().map(|&number| self.node(number));

        // The daemons stand still first, so that none reacts to the end of a disk or of a peer.
        let daemons: Vec<_> = nodes()
            .flat_map(|node| Daemon::ALL.map(|daemon| node.pid(daemon)))
            .flatten()
            .collect();
        for &pid in &daemons {
            kill(pid, Signal::SIGSTOP)?;
        }
        nodes().try_for_each(Node::cut_link)?;
        nodes().try_for_each(Node::shut_disks_down)?;

        for node in nodes() {
            // QEMU dies before its mount, so that it reports no I/O error.
            let mut processes = node.processes()?;
            processes.sort_by_key(|pid| daemons.contains(pid));
            for pid in processes {
                // The process may have ended by itself.
                let _ = kill(pid, Signal::SIGKILL);
            }
            for daemon in Daemon::ALL {
                node.clean_up_after(daemon)?;
            }
            node.detach()?;
            node.attach()?;
        }
        Ok(())
    }

    /// Restores the links of these nodes, starts those of their planned daemons that do not run, and
    /// waits until the chunkservers among them offer space.
    pub fn power_on(&self, numbers: &[usize]) -> Result<()> {
        let nodes_with = |daemon| {
            let planned = numbers
                .iter()
                .filter(move |&&number| self.planned[number].contains(&daemon));
            planned.map(|&number| self.node(number))
        };
        for &number in numbers {
            self.node(number).restore_link()?;
        }
        for daemon in Daemon::ALL {
            for node in nodes_with(daemon).filter(|node| node.pid(daemon).is_none()) {
                node.start(daemon)?;
            }
        }
        for node in nodes_with(Daemon::Chunkserver) {
            wait_until(&format!("the chunkserver of {}", node.name), || {
                self.chunkservers()
                    .is_ok_and(|addresses| addresses.contains(&node.address()))
            })?;
        }
        Ok(())
    }

    /// Waits until exactly `count` chunkservers are connected and offer space.
    pub fn wait_for_chunkservers(&self, count: usize) -> Result<()> {
        wait_until(&format!("{count} chunkservers"), || {
            self.chunkservers()
                .is_ok_and(|addresses| addresses.len() == count)
        })
    }

    /// Asks the metadata server, which is much quicker than running `mfscli`.
    fn chunkservers(&self) -> Result<Vec<Ipv4Addr>> {
        const CLIENT_PORT: u16 = 9421;
        const CLTOMA_CSERV_LIST: u64 = 500;
        const ENTRY_BYTES: usize = 73;
        const TOTAL_SPACE: std::ops::Range<usize> = 24..32;

        let master = self
            .nodes
            .iter()
            .find(|node| node.pid(Daemon::Master).is_some());
        let master = master.context("no metadata server runs")?;
        let mut stream = master.connect(MASTER_ADDRESS, CLIENT_PORT)?;
        master.prove_key(&stream)?;
        // A packet begins with its type and its length. Both are zero in a keep-alive.
        stream.write_all(&(CLTOMA_CSERV_LIST << 32).to_be_bytes())?;
        let mut header = [0; 8];
        stream.read_exact(&mut header)?;
        ensure!(header != [0; 8], "the metadata server has not answered yet");
        let mut list = vec![0; usize::try_from(u64::from_be_bytes(header) & 0xffff_ffff)?];
        stream.read_exact(&mut list)?;

        Ok(list
            .as_chunks::<ENTRY_BYTES>()
            .0
            .iter()
            .filter(|entry| entry[TOTAL_SPACE] != [0; 8])
            .map(|entry| Ipv4Addr::new(entry[4], entry[5], entry[6], entry[7]))
            .collect())
    }
}

impl Drop for Cluster {
    /// Prints the end of each log, which the test harness shows only after a failure. A measured cluster
    /// is no test, and stays quiet.
    fn drop(&mut self) {
        const LINES: usize = 12;
        if self.is_measured {
            return;
        }
        for node in &self.nodes {
            for daemon in Daemon::ALL {
                let log = node.log(daemon);
                for line in log.lines().skip(log.lines().count().saturating_sub(LINES)) {
                    eprintln!("{} {}: {line}", node.name, daemon.program());
                }
            }
        }
    }
}
