//! The messages between a joining node and the Master in one ssh session: one JSON value per line.
//!
//! The session lasts as long as the join, and so does the Master's join lock. If the node dies, its
//! session ends, and the Master rolls back what it had begun. The join key that opened the session
//! proves only that the node belongs to the site.

use std::io::{BufRead, Read, Write};
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use cias_election::founder::MachineId;
use cias_host::outcome::ErrorClass;
use cias_platform::cluster::pvecm::LinkAddresses;
use cias_site::HardwareId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub const PROTOCOL_VERSION: u32 = 1;

/// Limits a line, because the other side might never end one.
const MAX_LINE_BYTES: u64 = 16 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeMessage {
    /// The request to join, which is the first line.
    #[serde(rename = "ask")]
    Request(JoinRequest),
    /// `.members` shows this node in the cluster.
    Joined,
    /// The join failed, for this reason, and was rolled back on the node.
    Failed(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// Version of this protocol.
    pub version: u32,
    /// The site's tag, which exposes a node of another site that has this site's join key.
    #[serde(rename = "site")]
    pub site_tag: String,
    pub machine: MachineId,
    /// NICs and serial number, for `cias enrol list`.
    #[serde(rename = "who")]
    pub hardware: HardwareId,
    /// Version of Proxmox VE.
    #[serde(rename = "release")]
    pub pve_version: String,
    /// The address that the node was given.
    pub address: Ipv4Addr,
    /// The host name that the node was given.
    pub name: String,
    /// The public key of the node's root, as one line.
    pub key: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MasterMessage {
    /// Not yet: another node is joining. Another line follows.
    Wait(String),
    /// The node may not join. The session ends.
    Refused(RefusalMessage),
    /// The node may join, and its key is accepted from now on.
    Welcome(JoinWelcome),
    /// The Master sees the node as a member. The session ends.
    Confirmed,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusalMessage {
    /// The message for the node's screen.
    pub reason: String,
    /// Asking again is useless.
    pub is_final: bool,
}

/// What a node needs for `pvecm add`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinWelcome {
    /// The Master's host name.
    pub master: String,
    /// The Master's own address, not the VIP.
    pub address: Ipv4Addr,
    /// The public host keys of the Master's regular sshd, one line each (`ssh-rsa AAAA...`).
    pub host_keys: Vec<String>,
    /// Name of the cluster.
    pub cluster: String,
    /// A warning for the administrator at the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The Master's addresses on corosync's links.
    #[serde(default, skip_serializing_if = "LinkAddresses::is_empty")]
    pub links: LinkAddresses,
}

pub fn write_message(out: &mut impl Write, message: &impl Serialize) -> Result<()> {
    let mut line =
        serde_json::to_vec(message).context("writing a line of the enrolment as JSON")?;
    line.push(b'\n');
    out.write_all(&line)
        .and_then(|()| out.flush())
        .context("writing to the other side of the enrolment")
}

/// Reads one line; `None` once the other side has ended. A line that is too long or unknown is
/// [`ErrorClass::BadInput`].
pub fn read_message<T: DeserializeOwned>(input: &mut impl BufRead) -> Result<Option<T>> {
    let mut line = Vec::new();
    input
        .take(MAX_LINE_BYTES + 1)
        .read_until(b'\n', &mut line)
        .context("reading from the other side of the enrolment")?;
    if line.is_empty() {
        return Ok(None);
    }

    let is_complete = line.last() == Some(&b'\n');
    if !is_complete && line.len() as u64 <= MAX_LINE_BYTES {
        // The other side ended within a line, as after a power cut.
        return Ok(None);
    }

    let refuse = |why: String| {
        ErrorClass::BadInput.error(format!(
            "the other side of the enrolment sent {why}, which is not valid in version \
             {PROTOCOL_VERSION} of the protocol: use the same version of cias-firstboot on both"
        ))
    };
    if !is_complete {
        return Err(refuse(format!(
            "more than {MAX_LINE_BYTES} bytes without an end of line"
        )));
    }
    serde_json::from_slice(&line)
        .map(Some)
        .map_err(|error| refuse(format!("an unknown message ({error})")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip() {
        let refused = MasterMessage::Refused(RefusalMessage {
            reason: "no \n quorum".into(),
            is_final: false,
        });
        let mut bytes = Vec::new();
        write_message(&mut bytes, &refused).unwrap();
        write_message(&mut bytes, &MasterMessage::Confirmed).unwrap();
        let mut input = &bytes[..];
        assert_eq!(read_message(&mut input).unwrap(), Some(refused));
        assert_eq!(
            read_message(&mut input).unwrap(),
            Some(MasterMessage::Confirmed)
        );
        assert_eq!(read_message::<MasterMessage>(&mut input).unwrap(), None);
    }

    #[test]
    fn an_endless_or_invalid_line_is_bad_input_and_a_truncated_one_is_the_end() {
        let long = vec![b'x'; usize::try_from(MAX_LINE_BYTES).unwrap() + 1];
        for (bytes, wanted) in [
            (&long[..], Some(ErrorClass::BadInput)),
            (b"\"hello\"\n", Some(ErrorClass::BadInput)),
            (b"\xff\xfe\n", Some(ErrorClass::BadInput)),
            (b"\"joi", None),
            (b"", None),
        ] {
            let found = read_message::<NodeMessage>(&mut &bytes[..]);
            let class = found.as_ref().err().map(ErrorClass::of);
            assert_eq!(class, wanted, "{found:?}");
        }
    }
}
