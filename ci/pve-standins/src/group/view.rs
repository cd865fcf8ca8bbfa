//! A stand-in for what cman tells pmxcfs: the members, and whether they have quorum.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::clusterconf::ClusterConf;

/// The members as one node sees them. Without a running cman there are none, and no quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipView {
    /// This node's id; 0 if cman is not running.
    pub me: u32,
    /// Whether the cluster may write.
    pub quorate: bool,
    /// Where each member's pmxcfs listens, this node's too.
    pub members: BTreeMap<u32, SocketAddr>,
    /// On 9: the configuration that corosync has loaded, which lags behind the file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loaded_conf: Option<ClusterConf>,
}

impl MembershipView {
    /// The member that orders all writes: the one with the lowest id.
    pub fn leader(&self) -> Option<u32> {
        self.members.keys().next().copied()
    }

    pub fn is_leader(&self) -> bool {
        self.leader() == Some(self.me)
    }
}

pub trait MembershipSource: Send {
    /// Waits until something may have changed, and returns the current view.
    fn next_view(&mut self) -> MembershipView;
}

/// The real source: the cman stand-in, which counts corosync's members and sends one view per line.
pub struct CmanMembership {
    socket: PathBuf,
    connection: Option<BufReader<UnixStream>>,
}

impl CmanMembership {
    pub const fn new(socket: PathBuf) -> Self {
        Self {
            socket,
            connection: None,
        }
    }

    fn read_view(&mut self) -> Option<MembershipView> {
        if self.connection.is_none() {
            let mut stream = UnixStream::connect(&self.socket).ok()?;
            std::io::Write::write_all(&mut stream, b"\"watch\"\n").ok()?;
            self.connection = Some(BufReader::new(stream));
        }

        let mut line = String::new();
        self.connection.as_mut()?.read_line(&mut line).ok()?;
        serde_json::from_str(&line).ok()
    }
}

impl MembershipSource for CmanMembership {
    fn next_view(&mut self) -> MembershipView {
        let was_disconnected = self.connection.is_none();
        let view = self.read_view();
        if view.is_none() {
            // A lost connection is reported at once; a cman that does not run is asked again after
            // a pause.
            self.connection = None;
            if was_disconnected {
                std::thread::sleep(Duration::from_millis(300));
            }
        }
        view.unwrap_or_default()
    }
}

/// A fake for tests: a file with a view as JSON, polled often. Without the file, cman does not run.
pub struct FakeMembership(pub PathBuf);

impl MembershipSource for FakeMembership {
    fn next_view(&mut self) -> MembershipView {
        std::thread::sleep(Duration::from_millis(20));
        let text = std::fs::read(&self.0).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }
}
