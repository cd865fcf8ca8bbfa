//! Whether a disk or the network makes the storage very slow.
//!
//! The time of a write would not tell: busy guests lengthen it just as much. So these probes measure
//! what load leaves alone: how long a disk works on one request, and whether packets are lost.

use std::collections::{BTreeMap, VecDeque};
use std::net::Ipv4Addr;

use anyhow::Result;
use cias_cluster::peers;
use cias_host::parallel::parallel_map;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_site::networks::Traffic;
use cias_storage::moosefs::mount_point::is_moosefs_mounted;

use super::disks::fixed_disks;
use super::{Check, Outcome, ProbedNode, warning};

/// A fault begins when most of the last samples are bad, and ends when hardly any is.
const SAMPLE_COUNT: usize = 12;
const BAD_SAMPLES_TO_BEGIN: usize = 7;
const BAD_SAMPLES_TO_LAST: usize = 3;

/// A hard disk that does nothing but seek takes a tenth of this.
const SLOW_REQUEST_MS: u64 = 250;

/// Each node pings only the next few, so the cost does not grow with the square of their number.
const PINGED_NODES: usize = 2;

#[derive(Default)]
struct Samples {
    are_bad: VecDeque<bool>,
    show_fault: bool,
}

impl Samples {
    fn add(&mut self, is_bad: bool) {
        self.are_bad.push_front(is_bad);
        self.are_bad.truncate(SAMPLE_COUNT);

        let needed = if self.show_fault {
            BAD_SAMPLES_TO_LAST
        } else {
            BAD_SAMPLES_TO_BEGIN
        };
        self.show_fault = self.are_bad.iter().filter(|is_bad| **is_bad).count() >= needed;
    }
}

/// The kernel's counters for a disk.
#[derive(Clone, Copy)]
struct DiskCounters {
    requests: u64,
    /// The time with any request under way. Unlike latency, it does not grow with the queue.
    busy_ms: u64,
}

impl DiskCounters {
    fn read(root: &Sysroot, disk: &str) -> Option<Self> {
        let stat = root.read_trimmed(&format!("/sys/block/{disk}/stat"))?;
        let field = |index: usize| stat.split_whitespace().nth(index)?.parse::<u64>().ok();
        let reads = field(0)?;
        let writes = field(4)?;
        // Kernel 2.6.32 counts discards as writes.
        let discards = field(11).unwrap_or(0);
        Some(Self {
            requests: reads + writes + discards,
            busy_ms: field(9)?,
        })
    }

    fn is_slow_since(self, before: Self) -> bool {
        let requests = self.requests.saturating_sub(before.requests);
        requests > 0 && self.busy_ms.saturating_sub(before.busy_ms) / requests > SLOW_REQUEST_MS
    }
}

/// By the disk's name.
#[derive(Default)]
pub(super) struct SlowDisks(BTreeMap<String, (DiskCounters, Samples)>);

impl Check for SlowDisks {
    fn run(&mut self, system: &System, _: &ProbedNode) -> Result<Outcome> {
        let mut known = std::mem::take(&mut self.0);
        let mut problems = Vec::new();
        for disk in fixed_disks(system)? {
            let Some(counters) = DiskCounters::read(&system.root, &disk) else {
                continue;
            };
            let (before, mut samples) = known
                .remove(&disk)
                .unwrap_or((counters, Samples::default()));
            // Idleness ends no fault. Before one it counts, or spinning up would add up to a fault.
            if counters.requests != before.requests || !samples.show_fault {
                samples.add(counters.is_slow_since(before));
            }

            if samples.show_fault {
                let message = format!(
                    "/dev/{disk} has become very slow: it takes more than {SLOW_REQUEST_MS} ms for each request, so check its cable or replace it"
                );
                problems.push(
                    warning(format!("slow-disk:{disk}"), message).with_command("dmesg | tail -30"),
                );
            }
            self.0.insert(disk, (counters, samples));
        }
        Ok(Some(problems))
    }
}

/// By the other node's name.
#[derive(Default)]
pub(super) struct PacketLoss(BTreeMap<String, Samples>);

impl Check for PacketLoss {
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome> {
        let own_address = node.identity.address;
        let mut others = peers::all(&system.root)?;
        others.retain(|peer| peer.address != own_address);
        others.sort_by_key(|peer| (peer.address < own_address, peer.address));
        others.truncate(PINGED_NODES);
        if others.is_empty() || node.is_setting_up || !is_moosefs_mounted(&system.root) {
            return Ok(None);
        }

        let subnet = node.site.subnets_carrying(Traffic::Moosefs).next();
        let address_of =
            |lan_address| subnet.map_or(lan_address, |it| node.site.address_in(it, lan_address));
        let losses = parallel_map(&others, PINGED_NODES, |peer| {
            loses_packets(system, address_of(peer.address))
        });

        let mut problems = Vec::new();
        for (peer, is_lossy) in others.iter().zip(losses) {
            let name = &peer.name;
            let samples = self.0.entry(name.clone()).or_default();
            // Other probes report a node that does not answer at all.
            if let Some(is_lossy) = is_lossy? {
                samples.add(is_lossy);
            }
            if samples.show_fault {
                let message = format!(
                    "packet loss on the way to {name} makes the shared storage very slow: check the cables, NICs and switch ports of both nodes"
                );
                let ping = format!("ping -c 100 -i 0.2 -s 1200 {}", address_of(peer.address));
                problems.push(warning(format!("packet-loss:{name}"), message).with_command(ping));
            }
        }
        Ok(Some(problems))
    }
}

/// `None` without any answer.
fn loses_packets(system: &System, address: Ipv4Addr) -> Result<Option<bool>> {
    // With a deadline, ping goes on until it has this many answers.
    let ping = Command::new("ping").args(["-n", "-c", "8", "-w", "12", "-s", "1200"]);
    let output = system.runner.output(&ping.arg(address.to_string()))?;

    // A late answer is not a lost one, so only a gap in the sequence counts.
    let answered: Vec<usize> = output.stdout.lines().filter_map(sequence_number).collect();
    Ok(answered.iter().max().map(|last| *last > answered.len()))
}

/// An answer is `1208 bytes from ADDRESS: icmp_seq=1 ...`. The ping of Debian 7 says `icmp_req`.
fn sequence_number(line: &str) -> Option<usize> {
    let (_, answer) = line.split_once(" bytes from ")?;
    let (_, values) = answer.split_once('=')?;
    values.split(' ').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_platform::programs::Fake;

    use super::super::{example_node, summary};
    use super::*;

    /// Each letter is 15 s in which the disk is `i`dle, `b`usy with a long queue, or `s`low.
    #[test]
    fn a_disk_is_slow_if_that_lasts_and_never_because_it_is_busy() {
        for (periods, wanted) in [
            ("bbbbbbbbbbbbbb", ".............."),
            ("isssiiiiiiiiss", ".............."),
            ("isssssssiiiiiiiiii", ".......wwwwwwwwwww"),
            ("isssssssbbbbbbbbbb", ".......wwwwwwwwww."),
        ] {
            let tree = Tree::from_text("/sys/block/sda/device/\n");
            let mut probe = SlowDisks::default();
            let mut writes = 0;
            let mut busy_ms = 0;
            let mut states = String::new();
            for period in periods.chars() {
                if period != 'i' {
                    writes += if period == 'b' { 900 } else { 20 };
                    busy_ms += 15_000;
                }
                let waited_ms = busy_ms * 128;
                let stat = format!("0 0 0 0 {writes} 0 0 {waited_ms} 128 {busy_ms} {waited_ms}");
                put(&tree.root().path("/sys/block/sda/stat"), stat);

                let outcome = probe.run(&Fake::default().on(tree.root()), &example_node());
                states.push(summary(outcome).chars().next().unwrap_or('.'));
            }
            assert_eq!(states, wanted);
        }
    }

    #[test]
    fn only_a_gap_between_answers_is_packet_loss() {
        for (answers, wanted) in [
            ("12345678", Some(false)),
            ("123", Some(false)),
            ("", None),
            ("1245", Some(true)),
        ] {
            let lines: Vec<String> = answers
                .chars()
                .map(|it| format!("1208 bytes from 127.0.0.1: icmp_seq={it} ttl=64 time=900 ms"))
                .collect();
            let fake = Fake::default().prints("ping", &lines.join("\n"));
            let system = fake.on(Sysroot::new("/nowhere"));
            assert_eq!(loses_packets(&system, Ipv4Addr::LOCALHOST).unwrap(), wanted);
        }
    }
}
