//! A stand-in for what cman tells pmxcfs: the members, and whether they have quorum.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The members as one node sees them. Without a running cman there are none, and no quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// This node's id; 0 if cman is not running.
    pub me: u32,
    /// Whether the cluster may write.
    pub quorate: bool,
    /// Where each member's pmxcfs listens, this node's too.
    pub members: BTreeMap<u32, SocketAddr>,
}

impl View {
    /// The member that orders all writes: the one with the lowest id.
    pub fn leader(&self) -> Option<u32> {
        self.members.keys().next().copied()
    }

    pub fn leads(&self) -> bool {
        self.leader() == Some(self.me)
    }
}

pub trait Membership: Send {
    /// Waits until something may have changed, and returns the current view.
    fn next(&mut self) -> View;
}

/// The real source: the cman stand-in, which counts corosync's members and sends one view per line.
pub struct Cman {
    socket: PathBuf,
    connection: Option<BufReader<UnixStream>>,
}

impl Cman {
    pub const fn new(socket: PathBuf) -> Self {
        Self {
            socket,
            connection: None,
        }
    }

    fn line(&mut self) -> Option<View> {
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

impl Membership for Cman {
    fn next(&mut self) -> View {
        let was_disconnected = self.connection.is_none();
        let view = self.line();
        if view.is_none() {
            // A lost connection is reported at once; a cman that does not run is asked again after a pause.
            self.connection = None;
            if was_disconnected {
                std::thread::sleep(Duration::from_millis(300));
            }
        }
        view.unwrap_or_default()
    }
}

/// A fake for tests: a file with a view as JSON, polled often. Without the file, cman does not run.
pub struct FakeFile(pub PathBuf);

impl Membership for FakeFile {
    fn next(&mut self) -> View {
        std::thread::sleep(Duration::from_millis(20));
        let text = std::fs::read(&self.0).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }
}
