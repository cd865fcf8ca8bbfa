//! What the state machine tells its caller.

use std::time::Duration;

use super::frame::{Frame, Offer, Request};
use super::rank::Phase;
use super::{MachineId, Nonce};

/// Something to do or to report. Outputs are handled in their order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send this frame to all.
    Send(Frame),
    /// The phase changed.
    Phase(Phase),
    /// This machine was elected founder. Save that to the disk before anything else.
    Elected,
    /// This machine was elected, but the one named here goes before it. End what was begun, then report with
    /// `ElectionState::set_progress` how far it got, and with `ElectionState::set_in_doubt` that nothing runs
    /// any more.
    Yielded(MachineId),
    /// This machine has settled as founder, but the one named here goes before it: no provisioning, no
    /// offers, no address; a person must look.
    Stopped(MachineId),
    /// Another founder or Master is there too. Reported once for each.
    Rival(MachineId),
    /// A machine asks this Master for a place. Look into the ledger, save the answer, then call
    /// `ElectionState::offer` or `ElectionState::refuse`.
    Asked(Asking),
    /// A Master gave a place.
    Offered(Offer),
    /// A Master refused a place, or does not know the one that this machine has. It is asked again after the
    /// pause.
    Refused(String, Duration),
    /// After a refusal, a Master confirmed this machine's place.
    Confirmed,
    /// Another node than the one that gave this machine its place is the Master now, at this address.
    MasterMoved(std::net::Ipv4Addr),
    /// The Master says that this machine's place was taken from it for good.
    Retired(String),
    /// Another machine uses this one's id. Reported once.
    Twin,
}

/// A request that was proved to be new.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Asking {
    /// Who asks.
    pub from: MachineId,
    /// The answer must echo it.
    pub nonce: Nonce,
    /// What it asks for, and which server it is.
    pub request: Request,
}

/// Frames that were heard and not believed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Own frames that came back.
    pub own: u64,
    /// Offers, refusals, requests and frames with this machine's id that echo no recent nonce: replayed, or
    /// late.
    pub stale: u64,
    /// Frames of another machine with this one's id.
    pub twins: u64,
}
