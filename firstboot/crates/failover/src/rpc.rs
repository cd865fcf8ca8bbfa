//! The requests that a node's failover manager answers, for other nodes and for commands such as
//! `cias switch`. [`Client`] and [`Handler`] are the two ends, with one typed method for each
//! request.
//!
//! A connection carries one request. ssh is not used, because its keys are in `/etc/pve`, which
//! hangs while a node dies.

use std::io::Write;
use std::net::Ipv4Addr;

use anyhow::{Result, anyhow};
use cias_election::founder::MachineId;
use cias_guests::Plan;
use cias_guests::takeover::ownership_check::OwnershipReply;
use cias_host::failpoint;
use cias_storage::moosefs::history::{LocalMetadata, MetadataSummary};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::channel::{KeepWaiting, RpcChannel};

/// A request as it is sent. Nodes of other releases read it, so no variant may be renamed.
#[derive(Debug, Serialize, Deserialize)]
enum Request {
    Summary,
    /// The summary is followed by four streams: the metadata file, the change log, the lines that
    /// unlock chunks, and the sessions.
    Metadata,
    Manual(bool),
    TakeRole,
    Guests(MachineId),
    /// Followed by a stream with the plan that the administrator has confirmed.
    DeadWithPlan(String),
    Restore(String),
    Untouched(MachineId),
}

/// A reply as it is sent: the value, or the text of the other node's error.
pub(crate) type Reply<T> = Result<T, String>;

/// The server's end.
pub(crate) trait Handler {
    /// This node's metadata.
    fn metadata(&self) -> Result<LocalMetadata>;

    /// Gives keepalived the priority that beats all other nodes, or its own priority back.
    fn set_manual_priority(&self, is_manual: bool) -> Result<()>;

    /// Takes over from a Master that shuts down.
    fn take_role(&self) -> Result<()>;

    /// On the Master: which guests belong to `node`.
    fn guest_ownership(&self, node: MachineId) -> Result<OwnershipReply>;

    /// On the Master: counts the node `name` as powered off.
    fn declare_dead(&self, name: &str, shown: Plan) -> Result<()>;

    /// On the Master: restores the guests that have a local disk on the node `name`, if that is
    /// due.
    fn restore_local_guests(&self, name: &str) -> Result<()>;

    /// Succeeds if this node has taken no guest from `node`.
    fn confirm_no_guest_taken(&self, node: MachineId) -> Result<()>;
}

/// Reads one request and answers it. An error of the `handler` is sent to the client.
pub(crate) fn serve(handler: &impl Handler, channel: &mut RpcChannel) -> Result<()> {
    match channel.receive_json()? {
        Request::Summary => reply(channel, handler.metadata().map(|metadata| metadata.summary)),
        Request::Metadata => match handler.metadata() {
            Ok(metadata) => send_metadata(channel, metadata),
            Err(error) => reply::<MetadataSummary>(channel, Err(error)),
        },
        Request::Manual(is_manual) => reply(channel, handler.set_manual_priority(is_manual)),
        Request::TakeRole => reply(channel, handler.take_role()),
        Request::Guests(node) => reply(channel, handler.guest_ownership(node)),
        Request::DeadWithPlan(name) => {
            let mut json = Vec::new();
            channel.receive_stream(&mut json)?;
            reply(
                channel,
                handler.declare_dead(&name, serde_json::from_slice(&json)?),
            )
        }
        Request::Restore(name) => reply(channel, handler.restore_local_guests(&name)),
        Request::Untouched(node) => reply(channel, handler.confirm_no_guest_taken(node)),
    }
}

fn reply<T: Serialize>(channel: &mut RpcChannel, result: Result<T>) -> Result<()> {
    let reply: Reply<T> = result.map_err(|error| format!("{error:#}"));
    channel.send_json(&reply)
}

fn send_metadata(channel: &mut RpcChannel, metadata: LocalMetadata) -> Result<()> {
    reply(channel, Ok(metadata.summary))?;
    channel.send_stream(metadata.base)?;
    channel.send_stream(metadata.changes.reader())?;
    channel.send_stream(metadata.changes.unlocks()?.as_slice())?;
    channel.send_stream(metadata.sessions.as_slice())
}

/// The client's end. Each method is described in [`Handler`].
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

    pub(crate) fn download_metadata(mut self) -> Result<MetadataDownload<'a>> {
        let summary = self.call(&Request::Metadata)?;
        Ok(MetadataDownload {
            channel: self.channel,
            summary,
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
        self.exchange(request)?.map_err(|reason| anyhow!(reason))
    }

    fn exchange<T: DeserializeOwned>(&mut self, request: &Request) -> Result<Reply<T>> {
        self.channel.send_json(request)?;
        failpoint::hit("request after");
        self.channel.receive_json()
    }
}

/// Metadata that another node has begun to send.
pub(crate) struct MetadataDownload<'a> {
    channel: RpcChannel<'a>,
    summary: MetadataSummary,
}

/// Everything that comes with a metadata file and its log.
pub(crate) struct FetchedMetadata {
    pub(crate) summary: MetadataSummary,
    /// Lines to append to the log that unlock every chunk that was being written.
    pub(crate) unlocks: Vec<u8>,
    pub(crate) sessions: Vec<u8>,
}

impl MetadataDownload<'_> {
    /// The first call receives the metadata file, and the second its log.
    pub(crate) fn receive_file(&mut self, file: &mut impl Write) -> Result<()> {
        self.channel.receive_stream(file)
    }

    /// Receives all that follows those two files.
    pub(crate) fn finish(mut self) -> Result<FetchedMetadata> {
        let unlocks = self.receive_bytes()?;
        let sessions = self.receive_bytes()?;

        Ok(FetchedMetadata {
            unlocks,
            summary: self.summary,
            sessions,
        })
    }

    fn receive_bytes(&mut self) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.channel.receive_stream(&mut bytes)?;
        Ok(bytes)
    }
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
