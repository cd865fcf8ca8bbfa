//! One simulated server: its state machine while it runs, and what its disk keeps.

use std::time::Duration;

use cias_site::{HardwareId, NodeIdentity};

use super::plan::{RunPlan, SeededDefect};
use crate::founder::rank::{DiscoveryPhase, FounderProgress};
use crate::founder::state::{FounderElection, OwnProfile};
use crate::founder::timing::DiscoveryTiming;
use crate::founder::trailer::FrameTrailer;
use crate::founder::{MachineId, Nonce, NonceSource};

#[derive(Clone, Debug, Default)]
pub(super) struct SimulatedDisk {
    pub(crate) progress: FounderProgress,
    pub(crate) identity: Option<NodeIdentity>,
    pub(crate) is_member: bool,
    /// The cluster that the server has created, or that has assigned its identity.
    pub(crate) cluster: Option<usize>,
}

pub(super) struct SimulatedNode {
    pub(crate) number: usize,
    pub(crate) priority: u8,
    pub(crate) disk: SimulatedDisk,
    /// The server was installed with the edited site file.
    pub(crate) has_edited_site: bool,
    /// `None` while the node is off.
    pub(crate) election: Option<FounderElection>,
    /// Counts the boots, so that events of an earlier one are ignored.
    pub(crate) boot_count: u32,
    pub(crate) next_tick: Option<Duration>,
    /// The server has yielded, and its setup as the founder may still be running.
    pub(crate) is_setup_stopping: bool,
    pub(crate) is_plugged: bool,
    /// When its switch port begins to forward frames.
    pub(crate) port_opens_at: Duration,
    /// Until when a hasty server answers no request for an identity.
    pub(crate) probation_ends_at: Duration,
}

impl SimulatedNode {
    pub(crate) fn new(number: usize, priority: u8) -> Self {
        Self {
            number,
            priority,
            disk: SimulatedDisk::default(),
            has_edited_site: false,
            election: None,
            boot_count: 0,
            next_tick: None,
            is_setup_stopping: false,
            is_plugged: true,
            port_opens_at: Duration::ZERO,
            probation_ends_at: Duration::ZERO,
        }
    }

    /// Does the server's switch port forward frames now?
    pub(crate) fn is_connected(&self, now: Duration) -> bool {
        self.is_plugged && now >= self.port_opens_at
    }

    /// Plugs the network cable in, or pulls it.
    pub(crate) fn plug(&mut self, is_plugged: bool, plan: &RunPlan, now: Duration) {
        self.is_plugged = is_plugged;
        self.port_opens_at = now + plan.port_delay;
        if let Some(election) = &mut self.election {
            election.set_carrier(is_plugged, now);
        }
    }

    /// An id that follows from the node's number, but not in the same order.
    pub(crate) fn id(&self) -> MachineId {
        let number = u64::try_from(self.number).unwrap_or_default();
        let mixed = fastrand::Rng::with_seed(number).u128(..);
        MachineId(mixed.to_be_bytes())
    }

    pub(crate) fn hardware(&self) -> HardwareId {
        HardwareId {
            macs: Vec::new(),
            serial: Some(format!("S{}", self.number)),
        }
    }

    pub(crate) fn phase(&self) -> Option<DiscoveryPhase> {
        self.election.as_ref().map(|election| election.rank().phase)
    }

    pub(crate) fn is_founder(&self) -> bool {
        self.election
            .as_ref()
            .is_some_and(|election| election.rank().is_founder())
    }

    pub(crate) fn power_on(&mut self, plan: &RunPlan, now: Duration) {
        self.boot_count += 1;
        self.is_setup_stopping = false;

        let seed = plan.seed
            ^ (u64::from(self.boot_count) << 32)
            ^ (u64::try_from(self.number).unwrap_or_default() << 40);
        let me = OwnProfile {
            id: self.id(),
            may_create_cluster: self.priority > 0,
            priority: self.priority,
            progress: self.disk.progress,
            hardware: self.hardware(),
            release: "3.2".into(),
        };
        let mut timing = DiscoveryTiming::default();
        if plan.defect == Some(SeededDefect::NoListening) {
            timing.listen = Duration::ZERO;
        }
        if plan.defect == Some(SeededDefect::NoProbation) {
            timing.probation = Duration::ZERO;
        }
        if let Some(haste) = plan.hasty.get(&self.number)
            && self.boot_count == 1
        {
            timing.listen = haste.listen;
            self.probation_ends_at = now + haste.probation;
        }

        let mut election =
            FounderElection::new(me, timing, nonce_source(plan.defect, seed), seed, now);
        if plan.story.is_some() && plan.defect != Some(SeededDefect::KeysNotCompared) {
            let digest = [u8::from(self.has_edited_site); 4];
            election.set_trailer(FrameTrailer {
                name: String::new(),
                keys: vec![("site.cluster_name".to_owned(), digest)],
            });
        }
        election.set_carrier(self.is_plugged, now);
        self.port_opens_at = now + plan.port_delay;
        if let Some(identity) = &self.disk.identity {
            election.set_offered(identity.address);
        }
        if self.disk.is_member {
            election.set_member(false, now);
        }

        self.election = Some(election);
        self.next_tick = None;
    }
}

fn nonce_source(defect: Option<SeededDefect>, seed: u64) -> NonceSource {
    if defect == Some(SeededDefect::ReusedNonce) {
        return Box::new(move || Nonce(seed));
    }
    let mut rng = fastrand::Rng::with_seed(!seed);
    Box::new(move || Nonce(rng.u64(..)))
}
