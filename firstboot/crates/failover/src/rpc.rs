//! The requests that a node's failover manager answers, for other nodes and for commands such as
//! `cias switch`. [`Client`] has one typed method for each, and `manager::rpc_server` is the other
//! end.
//!
//! A connection carries one request. ssh is not used, because its keys are in `/etc/pve`, which
//! hangs while a node dies.

use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Result, anyhow};
use cias_election::founder::MachineId;
use cias_guests::Plan;
use cias_guests::takeover::ownership_check::OwnershipReply;
use cias_host::{failpoint, files};
use cias_storage::moosefs::history::MetadataSummary;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::channel::{KeepWaiting, RpcChannel};

/// A request as it is sent. Nodes of other releases read it, so no variant may be renamed.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Which metadata the node has.
    Summary,
    /// The summary is followed by four streams: the metadata file, the change log, the lines that
    /// unlock chunks, and the sessions.
    Metadata,
    /// Gives keepalived the priority that beats all other nodes, or its own priority back.
    Manual(bool),
    /// Takes over from a Master that shuts down.
    TakeRole,
    /// On the Master: which guests belong to this node.
    Guests(MachineId),
    /// On the Master: counts the node of this name as powered off. Followed by a stream with the plan
    /// that the administrator has confirmed.
    DeadWithPlan(String),
    /// On the Master: restores the guests that have a local disk on the node of this name, if that is
    /// due.
    Restore(String),
    /// Succeeds if the receiver has taken no guest from this node.
    Untouched(MachineId),
}

/// A reply as it is sent: the value, or the text of the other node's error.
pub(crate) type Reply<T> = Result<T, String>;

/// The client's end. Each method is described at its [`Request`].
pub(crate) struct Client<'a> {
    channel: RpcChannel<'a>,
}

impl<'a> Client<'a> {
    /// Connects to the failover manager at `address`. `keep_waiting` is asked whether the other end
    /// is still worth waiting for after a pause of a given length.
    pub(crate) fn connect(
        address: Ipv4Addr,
        key: &str,
        keep_waiting: KeepWaiting<'a>,
    ) -> Result<Self> {
        let channel = RpcChannel::connect(address, key, keep_waiting)?;
        Ok(Self { channel })
    }

    pub(crate) fn metadata_summary(mut self) -> Result<MetadataSummary> {
        self.call(&Request::Summary)
    }

    /// The metadata file is written to `base`, and the later changes to `log`.
    pub(crate) fn download_metadata(mut self, base: &Path, log: &Path) -> Result<FetchedMetadata> {
        let summary = self.call(&Request::Metadata)?;
        for path in [base, log] {
            files::write_with(path, 0o640, |file| self.channel.receive_stream(file))?;
        }
        Ok(FetchedMetadata {
            summary,
            unlocks: self.channel.receive_bytes()?,
            sessions: self.channel.receive_bytes()?,
        })
    }

    pub(crate) fn set_manual_priority(mut self, is_manual: bool) -> Result<()> {
        self.call(&Request::Manual(is_manual))
    }

    pub(crate) fn take_role(mut self) -> Result<()> {
        self.call(&Request::TakeRole)
    }

    pub(crate) fn guest_ownership(mut self, node: MachineId) -> Result<OwnershipReply> {
        self.call(&Request::Guests(node))
    }

    /// The outer error is a failure of the connection, and the inner one the Master's refusal.
    pub(crate) fn declare_dead(mut self, name: &str, shown: &Plan) -> Result<Reply<()>> {
        self.channel
            .send_json(&Request::DeadWithPlan(name.to_owned()))?;
        self.channel
            .send_stream(serde_json::to_vec(shown)?.as_slice())?;
        failpoint::hit("request after");
        self.channel.receive_json()
    }

    pub(crate) fn restore_local_guests(mut self, name: &str) -> Result<()> {
        self.call(&Request::Restore(name.to_owned()))
    }

    pub(crate) fn confirm_no_guest_taken(mut self, node: MachineId) -> Result<()> {
        self.call(&Request::Untouched(node))
    }

    fn call<T: DeserializeOwned>(&mut self, request: &Request) -> Result<T> {
        self.channel.send_json(request)?;
        failpoint::hit("request after");
        let reply: Reply<T> = self.channel.receive_json()?;
        reply.map_err(|reason| anyhow!(reason))
    }
}

/// Everything that comes with a metadata file and its log.
pub(crate) struct FetchedMetadata {
    pub(crate) summary: MetadataSummary,
    /// Lines to append to the log that unlock every chunk that was being written.
    pub(crate) unlocks: Vec<u8>,
    pub(crate) sessions: Vec<u8>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_keep_their_released_spelling() {
        for (request, wanted) in [
            (Request::Summary, r#""Summary""#),
            (Request::Metadata, r#""Metadata""#),
            (Request::Manual(true), r#"{"Manual":true}"#),
            (
                Request::DeadWithPlan("b".to_owned()),
                r#"{"DeadWithPlan":"b"}"#,
            ),
            (Request::Restore("b".to_owned()), r#"{"Restore":"b"}"#),
        ] {
            assert_eq!(serde_json::to_string(&request).unwrap(), wanted);
        }
    }
}
