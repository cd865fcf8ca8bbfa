//! One simulated server: its state machine while it runs, and what its disk keeps.

use std::time::Duration;

use super::plan::{Defect, Plan};
use crate::founder::rank::{Phase, Progress};
use crate::founder::state::{ElectionState, Me};
use crate::founder::timing::Timing;
use crate::founder::{Draw, MachineId, Nonce};
use cias_site::{HardwareId, NodeAddress};

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub progress: Progress,
    pub place: Option<NodeAddress>,
    pub is_member: bool,
    /// The cluster that the server has created, or that has assigned its identity.
    pub cluster: Option<usize>,
}

pub(super) struct Node {
    pub number: usize,
    pub priority: u8,
    pub disk: Disk,
    /// `None` while the node is off.
    pub machine: Option<ElectionState>,
    /// Counts the boots, so that events of an earlier one are ignored.
    pub boot: u32,
    pub ticks: Option<Duration>,
    /// The server has yielded, and its setup as the founder may still be running.
    pub in_doubt: bool,
    pub is_plugged: bool,
    /// When its switch port begins to forward frames.
    pub opens: Duration,
}

impl Node {
    pub fn new(number: usize, priority: u8) -> Self {
        Self {
            number,
            priority,
            disk: Disk::default(),
            machine: None,
            boot: 0,
            ticks: None,
            in_doubt: false,
            is_plugged: true,
            opens: Duration::ZERO,
        }
    }

    /// Does the server's switch port forward frames now?
    pub fn is_heard(&self, now: Duration) -> bool {
        self.is_plugged && now >= self.opens
    }

    /// Plugs the network cable in, or pulls it.
    pub fn plug(&mut self, is_plugged: bool, plan: &Plan, now: Duration) {
        self.is_plugged = is_plugged;
        self.opens = now + plan.deaf;
        if let Some(election) = &mut self.machine {
            election.set_carrier(is_plugged, now);
        }
    }

    /// An id that follows from the node's number, but not in the same order.
    pub fn id(&self) -> MachineId {
        let number = u64::try_from(self.number).unwrap_or_default();
        let mixed = fastrand::Rng::with_seed(number).u128(..);
        MachineId(mixed.to_be_bytes())
    }

    pub fn who(&self) -> HardwareId {
        HardwareId {
            macs: Vec::new(),
            serial: Some(format!("S{}", self.number)),
        }
    }

    pub fn phase(&self) -> Option<Phase> {
        self.machine.as_ref().map(|election| election.rank().phase)
    }

    pub fn is_founder(&self) -> bool {
        self.machine
            .as_ref()
            .is_some_and(|election| election.rank().is_founder())
    }

    pub fn start(&mut self, plan: &Plan, now: Duration) {
        self.boot += 1;
        self.in_doubt = false;

        let seed = plan.seed
            ^ (u64::from(self.boot) << 32)
            ^ (u64::try_from(self.number).unwrap_or_default() << 40);
        let me = Me {
            id: self.id(),
            may_found: self.priority > 0,
            priority: self.priority,
            progress: self.disk.progress,
            who: self.who(),
            release: "3.2".into(),
        };
        let mut timing = Timing::default();
        if plan.defect == Some(Defect::NoListening) {
            timing.listen = Duration::ZERO;
        }

        let mut election = ElectionState::new(me, timing, draw(plan.defect, seed), seed, now);
        election.set_carrier(self.is_plugged, now);
        self.opens = now + plan.deaf;
        if let Some(identity) = &self.disk.place {
            election.set_offered(identity.address);
        }
        if self.disk.is_member {
            election.set_member(false, now);
        }

        self.machine = Some(election);
        self.ticks = None;
    }
}

fn draw(defect: Option<Defect>, seed: u64) -> Draw {
    if defect == Some(Defect::ReusedNonce) {
        return Box::new(move || Nonce(seed));
    }
    let mut rng = fastrand::Rng::with_seed(!seed);
    Box::new(move || Nonce(rng.u64(..)))
}
