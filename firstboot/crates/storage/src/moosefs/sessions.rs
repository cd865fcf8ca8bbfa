//! Lists the mounts, and ends the sessions of those that will not come back.
//!
//! The metadata server keeps a lost mount's session for a day, and with it all files that the mount
//! had open or had just closed. Such a file keeps its chunks even when it has left the trash.

use std::net::Ipv4Addr;

use anyhow::{Context, Result};

use super::chunks::MetadataClient;
use super::protocol::{self, read_u32};

// Message types of the metadata server's protocol.
const LIST_SESSIONS: u32 = 508;
const SESSION_COMMAND: u32 = 526;

/// Asks for the short form of the list.
const SHORT_LIST: u8 = 0xff;

/// The command that removes a session. The server refuses it if the mount is connected.
const REMOVE_SESSION: u8 = 0;

/// What the list gives as a session's remaining time while its mount is connected.
const NEVER_EXPIRES: u32 = u32::MAX;

#[derive(Debug, PartialEq, Eq)]
pub struct MountSession {
    id: u32,
    pub address: Ipv4Addr,
    pub is_connected: bool,
}

impl MetadataClient {
    /// `None` before version 4, whose list has another form.
    pub fn sessions(&self) -> Result<Option<Vec<MountSession>>> {
        if !self.dialect.has_short_session_list {
            return Ok(None);
        }
        let list = protocol::send_request(self.address, LIST_SESSIONS, &[SHORT_LIST])?;
        let sessions = parse_short_list(&list);
        Ok(Some(sessions.context(
            "cannot read the metadata server's list of sessions",
        )?))
    }

    /// Ends the sessions of the disconnected mounts at each address that `is_gone`. Before version
    /// 4, they are left to expire.
    pub fn end_sessions(&self, is_gone: impl Fn(Ipv4Addr) -> bool) -> Result<()> {
        for MountSession {
            id,
            address,
            is_connected,
        } in self.sessions()?.unwrap_or_default()
        {
            if !is_connected && is_gone(address) {
                log::debug!("MooseFS forgets session {id} of a mount at {address}");
                let command = [&[REMOVE_SESSION][..], &id.to_be_bytes()].concat();
                protocol::send_request(self.address, SESSION_COMMAND, &command)?;
            }
        }
        Ok(())
    }
}

fn parse_short_list(mut list: &[u8]) -> Result<Vec<MountSession>> {
    let mut sessions = Vec::new();
    while !list.is_empty() {
        let id = read_u32(&mut list)?;
        let address = Ipv4Addr::from(read_u32(&mut list)?);
        let expires_in = read_u32(&mut list)?;
        let mount_point_length = usize::try_from(read_u32(&mut list)?)?;
        list = list
            .get(mount_point_length..)
            .context("the list ends inside a mount point")?;
        sessions.push(MountSession {
            id,
            address,
            is_connected: expires_in == NEVER_EXPIRES,
        });
    }
    Ok(sessions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connected_mount_is_told_from_a_lost_one_and_a_torn_list_is_an_error() {
        let connected = b"\0\0\0\x01\x0a\xfe\0\x01\xff\xff\xff\xff\0\0\0\x08/mnt/mfs";
        let away = b"\0\0\0\x07\x0a\xfe\0\x02\0\x01\x51\x70\0\0\0\x08/mnt/mfs";
        let list = [&connected[..], away].concat();

        let wanted = [(1, 1, true), (7, 2, false)].map(|(id, last, is_connected)| MountSession {
            id,
            address: Ipv4Addr::new(10, 254, 0, last),
            is_connected,
        });
        assert_eq!(parse_short_list(&list).unwrap(), wanted);
        assert!(parse_short_list(&list[..30]).is_err());
        assert!(parse_short_list(&list[..44]).is_err());
    }
}
