//! What the collector publishes for the server: one file for each source, so that a source that
//! hangs makes only its own file stale.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_host::{clock, files};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::promises::HealthReading;
use crate::snapshot::{
    CephStorage, Disk, Election, Event, Freshness, Guest, GuestSurvival, Link, NodeLoad,
    NodeUpdates, Setup, Storage,
};

/// Every user may read this directory, so no reading may hold a secret.
pub const READINGS_DIR: &str = "/run/cias/status-page";

/// The server writes to this file while somebody watches the page. Only its time has a meaning.
pub const VIEWED_MARKER: &str = "/run/cias/status-page/viewed";

/// A value that has a file in [`READINGS_DIR`].
pub trait Published: Serialize + DeserializeOwned {
    const FILE_NAME: &'static str;
    /// An older reading is stale.
    const MAX_AGE: Duration;

    /// The value of the last reading, however old.
    fn last(root: &Sysroot) -> Option<Self> {
        Some(Reading::read_last(root)?.value)
    }

    /// The value of the last reading, unless that is stale.
    fn fresh(root: &Sysroot) -> Option<Self> {
        Some(Reading::read_last(root).filter(Reading::is_fresh)?.value)
    }
}

/// A value, and when it was read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reading<T> {
    /// By [`monotonic_ms`]. Another node's reading may be older than this node's boot.
    pub at_ms: i64,
    pub value: T,
}

/// A time that setting the clock does not change, as a joining server does.
pub fn monotonic_ms() -> i64 {
    i64::try_from(clock::monotonic().as_millis()).unwrap_or(i64::MAX)
}

impl<T: Published> Reading<T> {
    pub fn now(value: T) -> Self {
        Self {
            at_ms: monotonic_ms(),
            value,
        }
    }

    /// The last published reading, however old.
    pub fn read_last(root: &Sysroot) -> Option<Self> {
        root.read_json(&format!("{READINGS_DIR}/{}", T::FILE_NAME))
    }

    pub fn publish(&self, root: &Sysroot) -> Result<()> {
        let path = root.path(&format!("{READINGS_DIR}/{}", T::FILE_NAME));
        files::write(&path, serde_json::to_vec(self)?, 0o644)
    }

    pub fn age(&self) -> Duration {
        let milliseconds = monotonic_ms().saturating_sub(self.at_ms);
        Duration::from_millis(u64::try_from(milliseconds).unwrap_or(0))
    }

    pub fn is_fresh(&self) -> bool {
        self.age() <= T::MAX_AGE
    }

    pub(crate) fn freshness(&self) -> Freshness {
        Freshness {
            age_seconds: self.age().as_secs(),
            is_stale: !self.is_fresh(),
        }
    }
}

/// What the server must know of the site file, which it may not read, and of the node's own list of
/// members.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PageSettings {
    pub is_enabled: bool,
    pub cluster: String,
    /// Who may connect, each as address and prefix length.
    pub networks: Vec<(Ipv4Addr, u8)>,
    /// Those of `networks` that see the whole page without its token.
    #[serde(default)]
    pub admin_networks: Vec<(Ipv4Addr, u8)>,
    /// The gateway VM's WAN addresses, behind which the guests are. They may not connect.
    #[serde(default)]
    pub nat_addresses: Vec<Ipv4Addr>,
    pub members: Vec<Member>,
    pub links: Vec<Link>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Member {
    pub name: String,
    pub address: Ipv4Addr,
    pub in_maintenance: bool,
}

/// What a server says about itself, also before it has an address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerProgress {
    /// The host name; before the server has one, its MAC address.
    pub name: String,
    pub address: Option<Ipv4Addr>,
    pub version: String,
    pub setup: Option<Setup>,
}

/// The state of one node, from its own memory and `/proc`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeReading {
    pub progress: ServerProgress,
    pub is_master: bool,
    pub running_guests: BTreeSet<u32>,
    pub load: Option<NodeLoad>,
    pub updates: Option<NodeUpdates>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DisksReading(pub Vec<Disk>);

/// The servers that have just announced their progress.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ArrivalsReading(pub Vec<ServerProgress>);

/// What this node's election daemon knows.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ElectionReading {
    pub election: Election,
    /// The nodes that the daemon has heard since it started, and this one.
    pub nodes: Vec<HeardNode>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HeardNode {
    pub name: String,
    pub address: Ipv4Addr,
    pub is_reachable: bool,
    /// The VMs with a process, if the node's heartbeat lists them all.
    pub running_vms: Option<BTreeSet<u32>>,
    pub frozen_guests: BTreeSet<u32>,
}

/// The nodes, as the cluster's file system has them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClusterReading {
    pub has_quorum: bool,
    pub nodes: Vec<LedgerNode>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LedgerNode {
    pub name: String,
    /// The server's machine id, by which its announcements are recognised before it knows its name.
    pub machine_id: String,
    pub address: Ipv4Addr,
    /// Otherwise the server only has its address so far.
    pub is_member: bool,
    pub is_online: bool,
}

/// The guests, as the cluster's file system has them. The server adds their states, backups and
/// failovers.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct GuestsReading(pub Vec<Guest>);

/// Whether each guest would survive the loss of its node, by id. Only the Master publishes these.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SurvivalReading(pub BTreeMap<u32, GuestSurvival>);

/// The Unix time of each guest's newest archive. Only the Master reads these.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct BackupsReading(pub BTreeMap<u32, u64>);

/// Dates the last comparison of the nodes. Its value travels as an empty list.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DoctorReading([(); 0]);

/// The events that a node has recorded itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct EventsReading(pub Vec<Event>);

macro_rules! published {
    ($($kind:ty: $file_name:literal, $max_age:expr;)*) => {$(
        impl Published for $kind {
            const FILE_NAME: &'static str = $file_name;
            const MAX_AGE: Duration = $max_age;
        }
    )*};
}

published! {
    PageSettings: "settings.json", Duration::MAX;
    NodeReading: "node.json", Duration::from_mins(1);
    HealthReading: "health.json", Duration::from_secs(30);
    DisksReading: "disks.json", Duration::from_mins(3);
    ArrivalsReading: "arrivals.json", Duration::from_mins(1);
    ElectionReading: "election.json", Duration::from_secs(10);
    ClusterReading: "cluster.json", Duration::from_secs(20);
    GuestsReading: "guests.json", Duration::from_mins(1);
    SurvivalReading: "survival.json", Duration::from_mins(1);
    Storage: "storage.json", Duration::from_mins(1);
    CephStorage: "ceph.json", Duration::from_secs(90);
    BackupsReading: "backups.json", Duration::from_mins(20);
    NodeUpdates: "updates.json", Duration::from_mins(10);
    DoctorReading: "doctor.json", Duration::from_mins(20);
    EventsReading: "events.json", Duration::MAX;
}
