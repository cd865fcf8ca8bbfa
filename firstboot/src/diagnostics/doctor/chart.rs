//! A node examines itself. Each test has its own thread and all have one deadline, since anything may hang.

use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::finding::{Finding, Kind};
use super::guests::{self, RunningGuests};
use super::{configuration, failover, storage};
use crate::cluster::daemons::AUTHKEY;
use crate::cluster::liveness::{self, NotLive};
use crate::cluster::members::{self, Members};
use crate::cluster::{FOLDER, address_conflict, cman, probe};
use crate::host::log::Log;
use crate::host::runner::{Command, Host};
use crate::host::system::{Sysroot, System};
use crate::host::{crew, hosts, mounts, port};
use crate::master::guard::view::View;
use crate::services::keepalived::BRIDGE;
use crate::site::{NodeAddress, Site, installed};
use crate::state::journal;
use crate::state::pause::REBUILDING;
use crate::state::role::{Office, is_voting};

/// How long the doctor waits for what does not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pace {
    /// A person wants the answer in five seconds.
    Quick,
    /// Something is done or mailed upon it, so that a busy node must not pass for a broken one.
    Patient,
}

impl Pace {
    fn of(self, milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds) * if self == Self::Quick { 1 } else { 5 }
    }

    /// For a file system or a server.
    pub fn prompt(self) -> Duration {
        self.of(2000)
    }

    /// For all tests of a node.
    fn tests(self) -> Duration {
        self.of(2600)
    }

    /// For another node's chart.
    pub fn chart(self) -> Duration {
        self.of(4500)
    }
}

/// The state of a node's `/etc/pve`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pmxcfs {
    /// It does not run, or hangs.
    Down,
    /// It has a database of its own, without the cluster's files.
    Empty,
    /// It has the cluster's files, and takes writes outside of any cluster.
    Alone,
    /// It takes no writes, as it does not reach cman or the other nodes' pmxcfs.
    Unconnected,
    /// It is read-only for lack of votes.
    Outvoted,
    /// All is well.
    Quorate,
}

/// What a node says of itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Chart {
    /// Its clock at the end, in seconds since 1970.
    pub time: i64,
    pub pmxcfs: Pmxcfs,
    /// Why its pmxcfs takes no writes although it claims to have quorum. Version 0.1 does not test that.
    #[serde(default)]
    pub false_quorum: Option<NotLive>,
    /// Its cman has ended under the running pmxcfs.
    #[serde(default)]
    pub has_cman_ended: bool,
    /// The nodes that its pmxcfs has contact with, or had when it froze.
    pub online: Vec<String>,
    /// A checksum of its key for corosync.
    pub key: String,
    pub is_master: bool,
    /// Does its guard hear a Master? Nothing while the nodes do not vote.
    pub hears_master: Option<bool>,
    /// The node whose rebuild has taken this one apart.
    pub rebuilder: Option<String>,
    /// The guests that run there. Version 0.1 does not report them.
    #[serde(default)]
    pub guests: Option<RunningGuests>,
    /// What it can tell without the others.
    pub findings: Vec<Finding>,
}

/// What the tests know.
#[derive(Clone)]
pub struct Node {
    pub site: Site,
    pub place: NodeAddress,
    pub is_master: bool,
    pub pace: Pace,
}

impl Node {
    pub fn finding(&self, kind: Kind, found: impl Into<String>) -> Finding {
        Finding::new(kind, &self.place.name, found)
    }
}

pub type Test = fn(&System, &Node) -> Result<Vec<Finding>>;

/// This machine's clock, read by the program that also sets it.
pub fn time(system: &System) -> Result<i64> {
    let said = system.runner.run(&Command::new("date").arg("+%s"))?.stdout;
    said.trim()
        .parse()
        .with_context(|| format!("`date +%s`: found {said:?}, wanted a number"))
}

impl Chart {
    pub fn take(root: &Sysroot, pace: Pace, tries_multicast: bool) -> Result<Self> {
        let system = &System {
            root: root.clone(),
            runner: &Host::new(|_| ()),
            log: &Log::silent(),
        };
        let end = Instant::now() + pace.tests();
        let is_master =
            Office::of(root, journal::read(root)?.and_then(|state| state.role)).is_master();
        let node = Node {
            site: installed::load(root)?,
            place: journal::place(root)?,
            is_master,
            pace,
        };
        let start = |(what, test): (&'static str, Test)| {
            let (tell, told) = channel();
            let root = root.clone();
            let node = node.clone();
            std::thread::spawn(move || {
                let system = System {
                    root,
                    runner: &Host::new(|_| ()),
                    log: &Log::silent(),
                };
                drop(tell.send(test(&system, &node)));
            });
            (what, told)
        };
        let mut tests: Vec<(_, Test)> =
            vec![("the addresses", strangers), ("the host name", host_name)];
        tests.push(("the frozen guests", guests::frozen));
        tests.push(("the site's maintenance", failover::site_in_maintenance));
        tests.extend(storage::TESTS);
        tests.extend(tries_multicast.then_some(("multicast", multicast as Test)));
        let mut running: Vec<_> = tests.into_iter().map(start).collect();
        let guests = RunningGuests::read(root);
        let members = mounts::answers(system, members::FILE, pace.prompt())
            .then(|| Members::read(root).ok().flatten())
            .flatten();
        let has_cman_ended = members.is_some() && cman::has_ended(root);
        let (pmxcfs, false_quorum) = match &members {
            Some(members) => state(system, members, has_cman_ended, pace),
            None => (Pmxcfs::Down, None),
        };
        running.extend(
            configuration::TESTS
                .into_iter()
                .filter(|_| pmxcfs == Pmxcfs::Quorate)
                .map(start),
        );
        let findings = running.into_iter().flat_map(|(what, told)| {
            match told.recv_timeout(end.saturating_duration_since(Instant::now())) {
                Ok(Ok(findings)) => findings,
                Ok(Err(error)) => {
                    vec![node.finding(Kind::Slow, format!("{what} could not be examined: {error:#}"))]
                }
                Err(_) => vec![node.finding(
                    Kind::Slow,
                    format!(
                        "{what} could not be examined in time: something hangs, or the machine is so busy that it takes `cias doctor --patient`"
                    ),
                )],
            }
        });
        let members = members.unwrap_or_default();
        Ok(Self {
            findings: findings.collect(),
            online: members.online(),
            key: format!(
                "{:x}",
                Sha256::digest(std::fs::read(root.path(AUTHKEY)).unwrap_or_default())
            ),
            hears_master: is_voting(root)
                .then(|| View::read(root).is_some_and(|view| view.leader().is_some())),
            rebuilder: root.attribute(REBUILDING),
            time: time(system)?,
            guests: Some(guests),
            pmxcfs,
            false_quorum,
            has_cman_ended,
            is_master,
        })
    }
}

/// The state of a pmxcfs that answers, and what speaks against the quorum that it claims.
fn state(
    system: &System,
    members: &Members,
    has_cman_ended: bool,
    pace: Pace,
) -> (Pmxcfs, Option<NotLive>) {
    if !system.root.has(&format!("{FOLDER}/ledger")) {
        return (Pmxcfs::Empty, None);
    }

    if members.cluster.is_none() {
        let is_alone = members::claims_writable(&system.root);
        return (
            if is_alone {
                Pmxcfs::Alone
            } else {
                Pmxcfs::Unconnected
            },
            None,
        );
    }

    match liveness::prove_without_hanging(system, pace.prompt()) {
        Ok(()) => (Pmxcfs::Quorate, None),
        Err(NotLive::ReadOnly) if has_cman_ended => (Pmxcfs::Unconnected, None),
        Err(NotLive::ReadOnly) => (Pmxcfs::Outvoted, None),
        Err(reason) => (Pmxcfs::Unconnected, Some(reason)),
    }
}

/// Each node asks for the addresses that it has: whoever answers is a stranger.
fn strangers(_: &System, node: &Node) -> Result<Vec<Finding>> {
    let own: Vec<_> = port::addresses()
        .into_iter()
        .filter(|own| own.port.starts_with(BRIDGE))
        .collect();
    let finding = |address, holder| {
        let found = format!(
            "the machine with the network port {holder} answers for its address {address}, and gets some of its packets: give that machine another address, or unplug it"
        );
        node.finding(Kind::Stranger, found)
    };
    let look =
        |address| Ok(address_conflict::glance(address)?.map(|holder| finding(address, holder)));
    crew::each(&own, 8, |own| look(own.address))
        .into_iter()
        .filter_map(Result::transpose)
        .collect()
}

fn host_name(system: &System, node: &Node) -> Result<Vec<Finding>> {
    let root = &system.root;
    let NodeAddress { name, address, .. } = &node.place;
    let names = [
        root.text("/etc/hostname")?,
        root.text("/proc/sys/kernel/hostname")?,
    ];
    let fits = hosts::require(root, name, *address).is_ok()
        && names
            .iter()
            .all(|found| found.trim().split('.').next() == Some(name));
    let found = format!(
        "its host name is not {name}, or /etc/hosts does not lead from that to {address}: pmxcfs will not start; the cure also writes the network's files anew"
    );
    Ok((!fits)
        .then(|| {
            node.finding(Kind::HostName, found)
                .cured_by("cias run --stage identity --again")
        })
        .into_iter()
        .collect())
}

#[expect(clippy::unnecessary_wraps, reason = "it is a `Test`")]
fn multicast(system: &System, node: &Node) -> Result<Vec<Finding>> {
    let cluster = &node.site.site.cluster_name;
    // The port is taken while this node lets another one in, or runs a doctor itself.
    let Ok(outcome) = probe::probe_within(
        &node.site.secrets.key,
        cluster,
        node.place.address,
        node.pace.prompt(),
    ) else {
        return Ok(Vec::new());
    };
    let found = format!(
        "multicast to {} does not pass between it and the node that asks, without which it drops out of the cluster: give the switch an IGMP querier, or switch its IGMP snooping off",
        probe::group(cluster)
    );
    let mut finding = node.finding(Kind::Multicast, found);
    // A bridge that snoops forgets the group, too, where nobody asks for it.
    let snooping = format!("/sys/class/net/{BRIDGE}/bridge/multicast_snooping");
    if system
        .root
        .attribute(&snooping)
        .is_some_and(|value| value == "1")
    {
        finding
            .found
            .push_str("; the cure switches off that of its own bridge, until its next boot");
        finding = finding.cured_by(format!("echo 0 >{snooping}"));
    }
    Ok((!outcome.passes()).then_some(finding).into_iter().collect())
}
