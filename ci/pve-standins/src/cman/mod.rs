//! A stand-in for cman, the membership of the cluster. Real corosync finds the members; whether
//! they have quorum is decided here, by cman's rules.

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
pub const SOCKET_PATH: &str = "/var/run/cman_standin.sock";
/// cman's copy of cluster.conf, which pmxcfs writes.
pub const LOCAL_CONF_PATH: &str = "/etc/cluster/cluster.conf";

/// A request from a local client.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CmanRequest {
    Status,
    /// A line for each change, for pmxcfs.
    Watch,
    /// `cman_tool expected -e`.
    #[serde(rename = "expected")]
    SetExpected(u32),
    /// `cman_tool leave`, and whether the other members should lower the quorum.
    Leave(bool),
    /// `cman_tool version -r`: reload cluster.conf now.
    Reread,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CmanReply {
    #[serde(rename = "fine")]
    Accepted,
    /// EINVAL.
    Invalid,
    Status(Box<CmanStatus>),
}

/// What `cman_tool status` and `nodes` show.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CmanStatus {
    pub config_version: u32,
    pub cluster: String,
    pub cluster_id: u16,
    pub generation: u64,
    #[serde(rename = "expected")]
    pub expected_votes: u32,
    #[serde(rename = "total")]
    pub total_votes: u32,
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
    #[serde(rename = "member")]
    pub is_member: bool,
    pub incarnation: u64,
    /// Seconds since 1970; 0 if it never joined.
    #[serde(rename = "joined")]
    pub joined_at: u64,
}

/// Sends a request to this node's cman and reads the reply.
pub fn send_request(socket: &Path, request: &CmanRequest) -> io::Result<CmanReply> {
    let mut stream = UnixStream::connect(socket)?;
    writeln!(stream, "{}", serde_json::to_string(request)?)?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}
