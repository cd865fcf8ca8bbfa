//! A node examines itself. Each test has its own thread and all have one deadline, since anything may hang.

use std::sync::mpsc::channel;
use std::time::{Duration, Instant, SystemTime};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::finding::{Finding, Kind};
use super::{configuration, storage};
use crate::cluster::daemons::AUTHKEY;
use crate::cluster::members::{self, Members};
use crate::cluster::{FOLDER, address_conflict, probe};
use crate::host::log::Log;
use crate::host::runner::Host;
use crate::host::system::{Sysroot, System};
use crate::host::{hosts, mounts, port};
use crate::master::guard::view::View;
use crate::services::keepalived::BRIDGE;
use crate::site::{NodeAddress, Site, installed};
use crate::state::journal;
use crate::state::role::{Office, is_voting};

/// How long a file system or a server may take to answer.
pub const PROMPT: Duration = Duration::from_millis(2500);

/// How long all tests may take.
const DEADLINE: Duration = Duration::from_millis(3500);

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
    /// It is read-only, as it does not reach cman.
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
    /// The nodes that its pmxcfs has contact with.
    pub online: Vec<String>,
    /// A checksum of its key for corosync.
    pub key: String,
    pub is_master: bool,
    /// The nodes vote, and it hears no Master.
    pub lacks_master: bool,
    /// What it can tell without the others.
    pub findings: Vec<Finding>,
}

/// What the tests know.
#[derive(Clone)]
pub struct Node {
    pub site: Site,
    pub place: NodeAddress,
    pub is_master: bool,
}

impl Node {
    pub fn finding(&self, kind: Kind, found: impl Into<String>) -> Finding {
        Finding::new(kind, &self.place.name, found)
    }
}

pub type Test = fn(&System, &Node) -> Result<Vec<Finding>>;

/// This machine's clock.
pub fn time() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs().cast_signed())
}

impl Chart {
    pub fn take(system: &System, tries_multicast: bool) -> Result<Self> {
        let (root, end) = (&system.root, Instant::now() + DEADLINE);
        let is_master = Office::of(root, journal::read(root)?.and_then(|state| state.role)).is_master();
        let node = Node { site: installed::load(root)?, place: journal::place(root)?, is_master };
        let start = |(what, test): (&'static str, Test)| {
            let ((tell, told), root, node) = (channel(), root.clone(), node.clone());
            std::thread::spawn(move || {
                drop(
                    tell.send(test(&System { root, runner: &Host::new(|_| ()), log: &Log::silent() }, &node)),
                )
            });
            (what, told)
        };
        let mut tests: Vec<(_, Test)> = vec![("the addresses", strangers), ("the host name", host_name)];
        tests.extend(storage::TESTS);
        tests.extend(tries_multicast.then_some(("multicast", multicast as Test)));
        let mut running: Vec<_> = tests.into_iter().map(start).collect();
        let members = mounts::answers(system, members::FILE, PROMPT)
            .then(|| Members::read(root).ok().flatten())
            .flatten();
        let pmxcfs = members.as_ref().map_or(Pmxcfs::Down, |members| state(root, members));
        running.extend(configuration::TESTS.into_iter().filter(|_| pmxcfs == Pmxcfs::Quorate).map(start));
        let findings = running.into_iter().flat_map(|(what, told)| {
            match told.recv_timeout(end.saturating_duration_since(Instant::now())) {
                Ok(Ok(findings)) => findings,
                Ok(Err(error)) => {
                    vec![node.finding(Kind::Slow, format!("{what} could not be examined: {error:#}"))]
                }
                Err(_) => vec![node.finding(
                    Kind::Slow,
                    format!(
                        "{what} could not be examined in time: something hangs, or the machine is overloaded"
                    ),
                )],
            }
        });
        let members = members.unwrap_or_default();
        Ok(Self {
            findings: findings.collect(),
            online: members.nodes.keys().filter(|name| members.is_online(name)).cloned().collect(),
            key: format!("{:x}", Sha256::digest(std::fs::read(root.path(AUTHKEY)).unwrap_or_default())),
            lacks_master: is_voting(root) && View::read(root).is_none_or(|view| view.leader().is_none()),
            time: time(),
            pmxcfs,
            is_master,
        })
    }
}

fn state(root: &Sysroot, members: &Members) -> Pmxcfs {
    match (members::is_writable(root), members.cluster.is_some()) {
        _ if !root.has(&format!("{FOLDER}/ledger")) => Pmxcfs::Empty,
        (true, true) => Pmxcfs::Quorate,
        (true, false) => Pmxcfs::Alone,
        (false, true) => Pmxcfs::Outvoted,
        (false, false) => Pmxcfs::Unconnected,
    }
}

/// Each node asks for the addresses that it has: whoever answers is a stranger.
fn strangers(system: &System, node: &Node) -> Result<Vec<Finding>> {
    let own: Vec<_> = port::addresses().into_iter().filter(|own| own.port.starts_with(BRIDGE)).collect();
    let found =
        crate::host::crew::each(&own, 8, |own| address_conflict::find(system, BRIDGE, own.address, false));
    found
        .into_iter()
        .filter_map(Result::transpose)
        .map(|sentence| Ok(node.finding(Kind::Stranger, sentence?)))
        .collect()
}

fn host_name(system: &System, node: &Node) -> Result<Vec<Finding>> {
    let (root, NodeAddress { name, address, .. }) = (&system.root, &node.place);
    let names = [root.text("/etc/hostname")?, root.text("/proc/sys/kernel/hostname")?];
    let fits = hosts::require(root, name, *address).is_ok()
        && names.iter().all(|found| found.trim().split('.').next() == Some(name));
    let found = format!(
        "its host name is not {name}, or /etc/hosts does not lead from that to {address}: pmxcfs will not start; the cure also writes the network's files anew"
    );
    Ok((!fits)
        .then(|| node.finding(Kind::HostName, found).cured_by("cias run --stage identity --again"))
        .into_iter()
        .collect())
}

#[expect(clippy::unnecessary_wraps, reason = "it is a `Test`")]
fn multicast(_: &System, node: &Node) -> Result<Vec<Finding>> {
    let cluster = &node.site.site.cluster_name;
    // The port is taken while this node lets another one in, or runs a doctor itself.
    let Ok(outcome) = probe::probe_within(&node.site.secrets.key, cluster, node.place.address, PROMPT) else {
        return Ok(Vec::new());
    };
    let found = format!(
        "multicast to {} does not pass, without which it drops out of the cluster: give the switch an IGMP querier, or switch its IGMP snooping off",
        probe::group(cluster)
    );
    Ok((!outcome.passes()).then(|| node.finding(Kind::Multicast, found)).into_iter().collect())
}
