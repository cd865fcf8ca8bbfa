//! A stand-in for dcdb's messages between the members' pmxcfs.

use std::collections::{BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use crate::db::{FileTree, Operation, Revision, WriteStamp};

/// Identifies a change, so that a repeated request is not applied twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeId {
    /// Random for each start of a daemon.
    pub run: u64,
    /// A sequence number within that run.
    pub count: u64,
}

/// A change with all that the leader decided about it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OrderedChange {
    pub id: ChangeId,
    pub op: Operation,
    pub stamp: WriteStamp,
    /// The database's revision before the change.
    pub base: Revision,
    /// The database's revision after the change.
    pub after: Revision,
}

/// A database with the ids of its latest changes. A member that takes over the database needs
/// these too, or it would apply a repeated request twice.
#[derive(Clone, Serialize, Deserialize)]
pub struct Snapshot {
    pub tree: FileTree,
    #[serde(rename = "recent")]
    pub recent_changes: VecDeque<ChangeId>,
}

#[derive(Serialize, Deserialize)]
pub struct Envelope {
    /// The sender's node id.
    pub from: u32,
    pub body: GroupRequest,
}

#[derive(Serialize, Deserialize)]
pub enum GroupRequest {
    /// To the leader: make this change.
    Submit(ChangeId, Operation),
    /// To the leader: the sender is new or has lost touch, and needs to be synchronised.
    Join,
    /// From the leader: report the database's revision.
    #[serde(rename = "State")]
    GetRevision,
    /// From the leader: send the database.
    Fetch,
    /// From the leader: replace the database with this one.
    Replace(Box<Snapshot>),
    /// From the leader: make this change.
    Apply(Box<OrderedChange>),
    /// From the leader: these members have the same database now.
    #[serde(rename = "Settled")]
    Synchronised(BTreeSet<u32>),
    /// To all: the sender cannot write its database, and takes no part until it is restarted.
    Leave,
}

#[derive(Serialize, Deserialize)]
pub enum GroupReply {
    /// The change was made, or failed with this error number.
    Done(i32),
    /// Ask again later, perhaps another leader.
    Retry,
    #[serde(rename = "State")]
    Revision(Revision),
    #[serde(rename = "Whole")]
    Snapshot(Box<Snapshot>),
    /// The change does not fit this database.
    Behind,
    #[serde(rename = "Fine")]
    Accepted,
    /// The sender is not a member, or may not make this request.
    Refused,
    /// The receiver has left the group; see [`GroupRequest::Leave`].
    Left,
}
