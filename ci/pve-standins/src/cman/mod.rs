//! A stand-in for cman, the membership of the cluster. Real corosync finds the members; whether they have
//! quorum is decided here, by cman's rules.

mod corosync;
pub mod daemon;
mod init;
mod peers;
pub mod tool;

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

pub use init::run as init;
use serde::{Deserialize, Serialize};

/// The socket on which cman answers local clients.
pub const SOCKET: &str = "/var/run/cman_standin.sock";
/// cman's copy of cluster.conf, which pmxcfs writes.
pub const CONF: &str = "/etc/cluster/cluster.conf";

/// A request from a local client.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Question {
    Status,
    /// A line for each change, for pmxcfs.
    Watch,
    /// `cman_tool expected -e`.
    Expected(u32),
    /// `cman_tool leave`, and whether the other members should lower the quorum.
    Leave(bool),
    /// `cman_tool version -r`: reload cluster.conf now.
    Reread,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Answer {
    Fine,
    /// EINVAL.
    Invalid,
    Status(Box<Status>),
}

/// What `cman_tool status` and `nodes` show.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub config_version: u32,
    pub cluster: String,
    pub cluster_id: u16,
    pub generation: u64,
    pub expected: u32,
    pub total: u32,
    pub votes: u32,
    pub quorum: u32,
    pub quorate: bool,
    pub two_node: bool,
    /// Another member has a newer cluster.conf than this node.
    pub config_error: bool,
    pub name: String,
    pub id: u32,
    pub address: String,
    pub nodes: Vec<NodeStatus>,
}

/// One line of `cman_tool nodes`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    pub id: u32,
    pub name: String,
    pub member: bool,
    pub incarnation: u64,
    /// Seconds since 1970; 0 if it never joined.
    pub joined: u64,
}

/// Sends a request to this node's cman and reads the reply.
pub fn ask(socket: &Path, request: &Question) -> io::Result<Answer> {
    let mut stream = UnixStream::connect(socket)?;
    writeln!(stream, "{}", serde_json::to_string(request)?)?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}
