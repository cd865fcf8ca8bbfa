//! What the state machine tells its caller.

use std::time::Duration;

use super::frame::{DiscoveryFrame, IdentityOffer, IdentityRequest};
use super::rank::DiscoveryPhase;
use super::refusal::RefusalCause;
use super::{MachineId, Nonce};

/// Something to do or to report. The caller handles the events in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiscoveryEvent {
    /// Broadcast this frame.
    Send(DiscoveryFrame),
    /// `FounderElection::phase_reason` says why.
    PhaseChanged(DiscoveryPhase),
    /// This server was elected founder. Save that to disk before anything else.
    Elected,
    /// This server was elected, but the one named here outranks it. Stop the setup, then report how
    /// far it got with `FounderElection::set_progress`, and that nothing runs any more with
    /// `FounderElection::set_setup_stopping`.
    Yielded(MachineId),
    /// This server has already taken the founder's identity, but the one named here outranks it. It
    /// does no setup, makes no offers and takes no address until an administrator intervenes.
    Stopped(MachineId),
    /// Another founder or Master exists. Reported once for each.
    Rival(MachineId),
    /// A server asks this Master for an identity. Consult the ledger, save the answer, then call
    /// `FounderElection::offer` or `FounderElection::refuse`.
    IdentityRequested(PendingRequest),
    /// A new server asks this Master for an identity, but its site differs in these unchangeable
    /// keys. Call `FounderElection::refuse`, and leave the ledger alone.
    OtherSiteRequested(PendingRequest, Vec<String>),
    /// A Master has assigned this server an identity.
    Offered(IdentityOffer),
    /// A Master has refused an identity, or does not know the one that this server has. The request
    /// is repeated after the pause.
    Refused(String, RefusalCause, Duration),
    /// After a refusal, a Master has confirmed this server's identity.
    Confirmed,
    /// The Master is now another node than the one that assigned the identity, and has this
    /// address.
    MasterMoved(std::net::Ipv4Addr),
    /// The Master says that this server's identity was retired for good.
    Retired(String, RefusalCause),
    /// Another server uses this one's machine id. Reported once.
    DuplicateId,
}

/// A state that only an administrator can end. The other server is given by its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standoff {
    /// That server's site differs in these unchangeable keys.
    OtherSite(String, Vec<String>),
    /// This server yields to one that has an identity, but has not joined, and no Master is heard.
    UnjoinedServer(String),
    /// This server yields to a node of a cluster, and no Master is heard.
    NodeWithoutMaster(String),
    /// This server has an identity, but has not joined, and has long heard no Master.
    MasterLost,
}

/// A request that is known not to be a replay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingRequest {
    pub from: MachineId,
    /// The answer must echo this nonce.
    pub nonce: Nonce,
    pub request: IdentityRequest,
}

/// Counts the frames that were received but not acted on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IgnoredFrames {
    /// This server's own frames, reflected by the network.
    pub own: u64,
    /// Offers, refusals, requests and frames with this server's id that echo no recent nonce, and
    /// so are replayed or late.
    pub stale: u64,
    /// Frames of another server with this one's id.
    pub duplicate_id: u64,
}
