//! A stand-in for dcdb's messages between the members' pmxcfs.

use std::collections::{BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use crate::db::{Mark, Op, Stamp, Tree};

/// Identifies a change, so that a repeated request is not applied twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Id {
    /// Random for each start of a daemon.
    pub run: u64,
    /// A sequence number within that run.
    pub count: u64,
}

/// A change with all that the leader decided about it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Change {
    pub id: Id,
    pub op: Op,
    pub stamp: Stamp,
    /// The database's revision before the change.
    pub base: Mark,
    /// The database's revision after the change.
    pub after: Mark,
}

/// A database with the ids of its latest changes. A member that takes over the database needs
/// these too, or it would apply a repeated request twice.
#[derive(Clone, Serialize, Deserialize)]
pub struct Whole {
    pub tree: Tree,
    pub recent: VecDeque<Id>,
}

#[derive(Serialize, Deserialize)]
pub struct Letter {
    /// The sender's node id.
    pub from: u32,
    pub body: Request,
}

#[derive(Serialize, Deserialize)]
pub enum Request {
    /// To the leader: make this change.
    Submit(Id, Op),
    /// To the leader: the sender is new or has lost touch, and needs to be synchronised.
    Join,
    /// From the leader: report the database's revision.
    State,
    /// From the leader: send the database.
    Fetch,
    /// From the leader: replace the database with this one.
    Replace(Box<Whole>),
    /// From the leader: make this change.
    Apply(Box<Change>),
    /// From the leader: these members have the same database now.
    Settled(BTreeSet<u32>),
}

#[derive(Serialize, Deserialize)]
pub enum Reply {
    /// The change was made, or failed with this error number.
    Done(i32),
    /// Ask again later, perhaps another leader.
    Retry,
    State(Mark),
    Whole(Box<Whole>),
    /// The change does not fit this database.
    Behind,
    Fine,
    /// The sender is not a member, or may not make this request.
    Refused,
}
