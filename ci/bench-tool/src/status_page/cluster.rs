//! The files of a cluster of the largest size, and the status page's processes that read them.
//!
//! The Master runs the real collector on stand-ins for `/etc/pve` and for the election daemon's
//! view. Each other node runs a real server, on readings that are written here.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use cias_cluster::voting::view::ElectorView;
use cias_election::founder::MachineId;
use cias_election::founder::ledger::{Ledger, LedgerEntry, LedgerState};
use cias_election::master::guest_lease::Heartbeat;
use cias_election::master::participant::ElectionPeer;
use cias_election::master::state::ElectorPhase;
use cias_election::master::voter_set::VoterSet;
use cias_election::master::voters::VoteWeights;
use cias_election::master::wire::PeerStatus;
use cias_failover::elector::fencing::FencingState;
use cias_host::system::Sysroot;
use cias_host::{clock, files};
use cias_platform::guests::GuestKind;
use cias_platform::pmxcfs;
use cias_platform::pmxcfs::cias::LEDGER_DIR;
use cias_site::{NodeIdentity, STATUS_PAGE_PORT, installed};
use cias_status_page::promises::HealthReading;
use cias_status_page::readings::{
    BackupsReading, DisksReading, EventsReading, NodeReading, PageSettings, READINGS_DIR, Reading,
    ServerProgress,
};
use cias_status_page::snapshot::{Disk, DiskState, Event, Level, Storage};
use cias_status_page::token::{PageToken, TOKEN_FILE};
use serde_json::json;

use crate::loops::run_program;

pub const NODE_COUNT: u8 = 128;
pub const GUEST_COUNT: u32 = 5000;
const DISKS_PER_NODE: usize = 6;
const EVENTS_PER_NODE: u64 = 2;
const FIRST_VMID: u32 = 100;

/// The tmpfs with all nodes' files. It covers the host's directory only in this mount namespace.
const BASE_DIRECTORY: &str = "/run/lock";

/// A node by its position in the first row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct BenchNode(u8);

impl BenchNode {
    pub const MASTER: Self = Self(1);

    pub fn all() -> impl Iterator<Item = Self> {
        (1..=NODE_COUNT).map(Self)
    }

    pub fn others() -> impl Iterator<Item = Self> {
        Self::all().filter(|node| *node != Self::MASTER)
    }

    fn name(self) -> String {
        format!("DLLL-CIAS-1-{}", self.0)
    }

    fn address(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 254, 1, self.0)
    }

    pub fn page(self) -> SocketAddrV4 {
        SocketAddrV4::new(self.address(), STATUS_PAGE_PORT)
    }

    fn machine(self) -> MachineId {
        MachineId([self.0; 16])
    }

    fn identity(self) -> NodeIdentity {
        NodeIdentity {
            address: self.address(),
            name: self.name(),
            fqdn: format!("{}.example.com", self.name()),
        }
    }

    fn guests(self) -> BTreeSet<u32> {
        let first = FIRST_VMID + u32::from(self.0) - 1;
        (first..FIRST_VMID + GUEST_COUNT)
            .step_by(NODE_COUNT.into())
            .collect()
    }

    pub(super) fn root(self) -> Sysroot {
        Sysroot::new(format!("{BASE_DIRECTORY}/{}", self.0))
    }

    fn write(self, file: &str, text: impl AsRef<[u8]>) -> Result<()> {
        let path = self.root().path(file);
        let directory = path.parent().context("a file needs a directory")?;
        files::create_dir(directory, 0o755)?;
        files::write(&path, text, 0o600)
    }

    /// Starts `program` on this node's files, and returns its process id. It ends with the PID
    /// namespace.
    pub fn spawn(self, program: &Path, args: &[&str]) -> Result<u32> {
        let child = Command::new(program)
            .arg("--root")
            .arg(self.root().path("/"))
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .with_context(|| format!("starting {}", program.display()))?;
        Ok(child.id())
    }

    fn peer_status(self) -> PeerStatus {
        let is_master = self == Self::MASTER;
        PeerStatus {
            name: self.name(),
            address: Some(self.address()),
            phase: if is_master {
                ElectorPhase::Master
            } else {
                ElectorPhase::Voter
            },
            priority: 100,
            ..PeerStatus::default()
        }
    }

    fn heartbeat(self) -> Heartbeat {
        Heartbeat {
            guests: self.guests(),
            has_lease: true,
            memory_mib: 64 << 10,
            ..Heartbeat::default()
        }
    }
}

/// Gives each node its address and its files. The caller must be in namespaces of its own.
pub fn create(site: &Path) -> Result<()> {
    run_program("ip", &["link", "set", "lo", "up"])?;
    run_program("ip", &["address", "add", "10.254.1.1/24", "dev", "lo"])?;
    run_program(
        "mount",
        &["-t", "tmpfs", "-o", "mode=755", "bench", BASE_DIRECTORY],
    )?;

    for node in BenchNode::all() {
        files::create_dir(&node.root().path(READINGS_DIR), 0o755)?;
    }
    let loaded = cias_site::load(site)?.site;
    let token = PageToken::of_site(&loaded.secrets.key)?;
    for node in BenchNode::others() {
        files::write(&node.root().path(TOKEN_FILE), token.as_str(), 0o644)?;
        let settings = PageSettings {
            is_enabled: true,
            networks: vec![(node.address(), 24)],
            ..PageSettings::default()
        };
        Reading::now(settings).publish(&node.root())?;
        Reading::now(events_of(node)).publish(&node.root())?;
    }

    let cluster_name = loaded.site.cluster_name;
    write_masters_state(site, &cluster_name)?;
    write_members(&cluster_name)?;
    write_guests()?;
    publish_elector_view()?;
    publish_readings()
}

fn write_masters_state(site: &Path, cluster_name: &str) -> Result<()> {
    let master = BenchNode::MASTER;
    let done = |stage| json!({ "name": stage, "progress": "done", "steps": [] });
    let journal = json!({
        "schema": 1,
        "place": master.identity(),
        "role": "founder",
        "stages": [done("identity"), done("provision")],
    });

    master.write(installed::SITE_FILE, fs::read(site)?)?;
    master.write("/var/lib/cias/journal.json", journal.to_string())?;
    master.write("/var/lib/cias/member-of", cluster_name)?;
    master.write("/etc/fstab", "")
}

fn write_members(cluster_name: &str) -> Result<()> {
    let master = BenchNode::MASTER;
    let mut ledger = Ledger::default();
    let mut nodes = BTreeMap::new();
    for node in BenchNode::all() {
        nodes.insert(node.name(), json!({ "online": 1, "ip": node.address() }));
        ledger.insert(LedgerEntry {
            machine: node.machine(),
            state: LedgerState::Member,
            identity: node.identity(),
            serial: None,
        })?;
    }

    for (row, text) in ledger.to_files()? {
        master.write(&format!("{LEDGER_DIR}/{row}"), text)?;
    }
    let members = json!({
        "nodename": master.name(),
        "cluster": { "name": cluster_name, "quorate": 1 },
        "nodelist": nodes,
    });
    master.write(pmxcfs::MEMBERS_FILE, members.to_string())?;
    files::symlink(
        &master.root().path(pmxcfs::LOCAL_NODE_LINK),
        &format!("nodes/{}", master.name()),
    )
}

fn write_guests() -> Result<()> {
    let mut ids = BTreeMap::new();
    for node in BenchNode::all() {
        for id in node.guests() {
            let file = GuestKind::Vm.config_file(&node.name(), id);
            BenchNode::MASTER.write(&file, format!("name: guest-{id}.example.com\n"))?;
            ids.insert(
                id,
                json!({ "node": node.name(), "type": "qemu", "version": 1 }),
            );
        }
    }
    BenchNode::MASTER.write(pmxcfs::GUEST_LIST_FILE, json!({ "ids": ids }).to_string())
}

fn events_of(node: BenchNode) -> EventsReading {
    let event = |number| Event {
        id: format!("{}-{number}", node.0),
        revision: 0,
        time_ms: clock::unix_now() * 1000,
        level: Level::Ok,
        title: format!("{} has joined the cluster", node.name()),
        details: vec![format!("{}: all its steps are done", node.name())],
        steps: Vec::new(),
    };
    EventsReading((0..EVENTS_PER_NODE).map(event).collect())
}

/// Does what the Master's election daemon does twice a second.
pub fn publish_elector_view() -> Result<()> {
    let master = BenchNode::MASTER;
    let now = clock::monotonic();
    let mut peers = BTreeMap::new();
    for node in BenchNode::others() {
        let peer = ElectionPeer {
            status: node.peer_status(),
            last_heard: now,
            heartbeat: Some((now, node.heartbeat())),
        };
        peers.insert(node.machine(), peer);
    }

    let view = ElectorView {
        written_at: now,
        me: master.machine(),
        status: master.peer_status(),
        is_master: true,
        serving_term: Some(1),
        vip_refusal: None,
        is_keepalived_paused: false,
        witness: None,
        voter_set: Some(VoterSet {
            cluster_id: 1,
            version: (1, 1),
            founder: master.machine(),
            voters: VoteWeights::new(BenchNode::all().map(BenchNode::machine), master.machine()),
            is_forced: false,
            sole_copy: None,
        }),
        peers,
        is_voter_set_confirmed: true,
        leading_since: Some(now),
        fencing: FencingState {
            heartbeat: master.heartbeat(),
            ..FencingState::default()
        },
    };
    master.write("/run/cias/guard.json", serde_json::to_vec(&view)?)
}

/// Publishes what the other nodes' collectors would, and what the Master's would read of MooseFS.
pub fn publish_readings() -> Result<()> {
    for node in BenchNode::others() {
        let reading = NodeReading {
            progress: ServerProgress {
                name: node.name(),
                address: Some(node.address()),
                version: env!("CARGO_PKG_VERSION").to_owned(),
                setup: None,
            },
            is_master: false,
            running_guests: node.guests(),
            load: None,
        };
        Reading::now(reading).publish(&node.root())?;
        Reading::now(HealthReading::default()).publish(&node.root())?;

        let disk = |number| Disk {
            mount_point: format!("/mnt/disk{number}"),
            state: DiskState::Mounted,
            size_bytes: 2 << 40,
            free_bytes: 1 << 40,
        };
        Reading::now(DisksReading((0..DISKS_PER_NODE).map(disk).collect()))
            .publish(&node.root())?;
    }

    let root = BenchNode::MASTER.root();
    let guests = BenchNode::all().flat_map(BenchNode::guests);
    Reading::now(BackupsReading(
        guests.map(|id| (id, clock::unix_now())).collect(),
    ))
    .publish(&root)?;
    Reading::now(Storage::default()).publish(&root)
}
