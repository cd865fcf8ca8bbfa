//! The messages between a joining node and the Master in one ssh session: one JSON value per line.
//!
//! The session lasts as long as the join, and so does the Master's join lock. If the node dies, its
//! session ends, and the Master rolls back what it had begun. The join key that opened the session
//! proves only that the node belongs to the site.

use std::io::{BufRead, Read, Write};
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::election::MachineId;
use crate::host::outcome::Class;
use crate::site::HardwareId;

pub const VERSION: u32 = 1;

/// Limits a line, because the other side might never end one.
const MOST: u64 = 16 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FromNode {
    /// The request to join, which is the first line.
    Ask(Ask),
    /// `.members` shows this node in the cluster.
    Joined,
    /// The join failed, for this reason, and was rolled back on the node.
    Failed(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ask {
    /// Version of this protocol.
    pub version: u32,
    /// The site's tag, which exposes a node of another site that has this site's join key.
    pub site: String,
    pub machine: MachineId,
    /// NICs and serial number, for `cias enrol list`.
    pub who: HardwareId,
    /// Version of Proxmox VE.
    pub release: String,
    /// The address that the node was given.
    pub address: Ipv4Addr,
    /// The host name that the node was given.
    pub name: String,
    /// The public key of the node's root, as one line.
    pub key: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FromMaster {
    /// Not yet: another node is joining. Another line follows.
    Wait(String),
    /// The node may not join. The session ends.
    Refused(Refused),
    /// The node may join, and its key is accepted from now on.
    Welcome(Welcome),
    /// The Master sees the node as a member. The session ends.
    Confirmed,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refused {
    /// The message for the node's screen.
    pub reason: String,
    /// Asking again is useless.
    pub is_final: bool,
}

/// What a node needs for `pvecm add`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The Master's host name.
    pub master: String,
    /// The Master's own address, not the VIP.
    pub address: Ipv4Addr,
    /// The public host keys of the Master's regular sshd, one line each (`ssh-rsa AAAA...`).
    pub host_keys: Vec<String>,
    /// Name of the cluster.
    pub cluster: String,
    /// A warning for the administrator at the node. Older Masters send none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

pub fn tell(out: &mut impl Write, message: &impl Serialize) -> Result<()> {
    let mut line =
        serde_json::to_vec(message).context("writing a line of the enrolment as JSON")?;
    line.push(b'\n');
    out.write_all(&line)
        .and_then(|()| out.flush())
        .context("writing to the other side of the enrolment")
}

/// Reads one line; `None` once the other side has ended. A line that is too long or unknown is
/// [`Class::BadInput`].
pub fn hear<T: DeserializeOwned>(input: &mut impl BufRead) -> Result<Option<T>> {
    let mut line = Vec::new();
    input
        .take(MOST + 1)
        .read_until(b'\n', &mut line)
        .context("reading from the other side of the enrolment")?;
    if line.is_empty() {
        return Ok(None);
    }

    let is_complete = line.last() == Some(&b'\n');
    if !is_complete && line.len() as u64 <= MOST {
        // The other side ended within a line, as after a power cut.
        return Ok(None);
    }

    let refuse = |why: String| {
        Class::BadInput.error(format!(
            "the other side of the enrolment sent {why}, wanted a line of version {VERSION} of its protocol: use the same version of cias-firstboot on both"
        ))
    };
    if !is_complete {
        return Err(refuse(format!(
            "more than {MOST} bytes without an end of line"
        )));
    }
    serde_json::from_slice(&line)
        .map(Some)
        .map_err(|error| refuse(format!("something else ({error})")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_told_is_heard() {
        let refused = FromMaster::Refused(Refused {
            reason: "no \n quorum".into(),
            is_final: false,
        });
        let mut bytes = Vec::new();
        tell(&mut bytes, &refused).unwrap();
        tell(&mut bytes, &FromMaster::Confirmed).unwrap();
        let mut input = &bytes[..];
        assert_eq!(hear(&mut input).unwrap(), Some(refused));
        assert_eq!(hear(&mut input).unwrap(), Some(FromMaster::Confirmed));
        assert_eq!(hear::<FromMaster>(&mut input).unwrap(), None);
    }

    #[test]
    fn a_line_without_end_or_sense_is_bad_input_and_a_torn_one_the_end() {
        let long = vec![b'x'; usize::try_from(MOST).unwrap() + 1];
        for (bytes, wanted) in [
            (&long[..], Some(Class::BadInput)),
            (b"\"hello\"\n", Some(Class::BadInput)),
            (b"\xff\xfe\n", Some(Class::BadInput)),
            (b"\"joi", None),
            (b"", None),
        ] {
            let found = hear::<FromNode>(&mut &bytes[..]);
            let class = found.as_ref().err().map(Class::of);
            assert_eq!(class, wanted, "{found:?}");
        }
    }
}
