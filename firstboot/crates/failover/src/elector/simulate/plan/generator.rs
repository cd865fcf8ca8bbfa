//! Draws the parts of a schedule: single steps, and sequences that chance alone would hardly
//! produce.

use std::ops::Range;
use std::time::Duration;

use super::{AdminCommand, CLUSTER_FORMED_AT, Fault, NEVER, ScheduleStep, StepTarget};
use crate::elector::simulate::group::WITNESS_INDEX;

pub(super) struct ScheduleGenerator {
    pub(crate) rng: fastrand::Rng,
    pub(crate) nodes: usize,
    pub(crate) has_witness: bool,
}

impl ScheduleGenerator {
    fn seconds(&mut self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.rng.u64(range.start * 1000..range.end * 1000))
    }

    pub(crate) fn start_time(&mut self) -> Duration {
        CLUSTER_FORMED_AT + self.seconds(0..60)
    }

    fn node(&mut self) -> usize {
        self.rng.usize(..self.nodes)
    }

    fn server(&mut self) -> usize {
        if self.has_witness && self.rng.u8(..5) == 0 {
            WITNESS_INDEX
        } else {
            self.node()
        }
    }

    fn network_fault(&mut self) -> Fault {
        match self.rng.u8(..6) {
            0 | 1 => Fault::Cut,
            2 => Fault::Deaf,
            3 => Fault::Mute,
            4 => Fault::ApartFrom(self.server()),
            _ => Fault::DeafTo(self.server()),
        }
    }

    pub(crate) fn random_step(&mut self) -> ScheduleStep {
        let from = self.start_time() + self.seconds(0..40);
        let target = match self.rng.u8(..10) {
            0..4 => StepTarget::Master,
            4..9 => StepTarget::Server(self.server()),
            _ => StepTarget::All,
        };

        let (fault, may_be_permanent) = match self.rng.u8(..26) {
            0..9 => (self.network_fault(), true),
            9..12 => (Fault::PowerCut, target != StepTarget::All),
            12..14 => (Fault::Shutdown, target != StepTarget::All),
            14 => (Fault::CorosyncCut, true),
            15 => (Fault::Hang, false),
            16 => (Fault::DaemonStalls, false),
            17 => (Fault::DaemonKilled, false),
            18 => (Fault::KeepalivedKilled, false),
            19 => (Fault::ReadOnlyDisk, true),
            20 => (Fault::TakeoverLeave, true),
            _ => {
                let commands = [
                    AdminCommand::Switch,
                    AdminCommand::Switch,
                    AdminCommand::Release,
                    AdminCommand::Dead,
                    AdminCommand::PromoteAlone,
                ];
                return ScheduleStep::command(
                    from,
                    StepTarget::Server(self.node()),
                    commands[self.rng.usize(..5)],
                );
            }
        };

        let until = match self.rng.u8(..4) {
            0 if may_be_permanent => NEVER,
            1 if may_be_permanent => from + self.seconds(20..100),
            _ => from + self.seconds(1..20),
        };
        ScheduleStep::fault(from, until, target, fault)
    }

    /// All nodes but one fail. That one is promoted, and the others return, some of them with a
    /// broken network.
    pub(crate) fn last_node(&mut self) -> Vec<ScheduleStep> {
        let survivor = self.node();
        let failure = self.start_time();
        let promotion = failure + self.seconds(5..30);
        let mut steps = vec![ScheduleStep::command(
            promotion,
            StepTarget::Server(survivor),
            AdminCommand::PromoteAlone,
        )];

        let witness = self.has_witness.then_some(WITNESS_INDEX);
        for server in (0..self.nodes)
            .chain(witness)
            .filter(|server| *server != survivor)
        {
            let target = StepTarget::Server(server);
            let returns_at = promotion + self.seconds(10..100);
            steps.push(ScheduleStep::fault(
                failure,
                returns_at,
                target,
                Fault::PowerCut,
            ));
            if server != WITNESS_INDEX {
                steps.push(ScheduleStep::command(
                    promotion + self.seconds(0..20),
                    target,
                    AdminCommand::Dead,
                ));
            }
            if self.rng.bool() {
                steps.push(ScheduleStep::fault(
                    returns_at,
                    returns_at + self.seconds(10..160),
                    target,
                    self.network_fault(),
                ));
            }
        }
        steps
    }

    /// A node fails and is removed. Its server may be installed again.
    pub(crate) fn replacement(&mut self) -> Vec<ScheduleStep> {
        let target = StepTarget::Server(self.node());
        let failure = self.start_time();
        let removal = failure + self.seconds(20..60);
        let fault = if self.rng.bool() {
            Fault::PowerCut
        } else {
            Fault::Shutdown
        };
        let mut steps = vec![
            ScheduleStep::fault(failure, NEVER, target, fault),
            ScheduleStep::command(removal, target, AdminCommand::Dead),
            ScheduleStep::command(removal + self.seconds(10..30), target, AdminCommand::Remove),
        ];
        if self.rng.bool() {
            steps.push(ScheduleStep::command(
                removal + self.seconds(30..60),
                target,
                AdminCommand::Join,
            ));
        }
        steps
    }

    /// A voter's daemon restarts again and again while the Master and another node compete for it.
    pub(crate) fn contested_voter(&mut self) -> Vec<ScheduleStep> {
        let from = self.start_time();
        let until = from + self.seconds(15..30);
        vec![
            ScheduleStep::fault(from, until, StepTarget::Master, Fault::ApartFrom(1)),
            ScheduleStep::fault(
                from,
                until,
                StepTarget::Server(self.nodes - 1),
                Fault::DaemonKilled,
            ),
        ]
    }

    /// The Master fails, and the network fails while the others elect a new one.
    pub(crate) fn disturbed_election(&mut self) -> Vec<ScheduleStep> {
        let failure = self.start_time();
        let from = failure + self.seconds(0..6);
        let target = if self.rng.bool() {
            StepTarget::All
        } else {
            StepTarget::Server(self.server())
        };
        let fault = self.network_fault();
        vec![
            ScheduleStep::fault(
                failure,
                failure + self.seconds(5..90),
                StepTarget::Master,
                Fault::PowerCut,
            ),
            ScheduleStep::fault(from, from + self.seconds(1..15), target, fault),
        ]
    }

    /// The first Master is cut off and replaced. It returns after the others have lost power.
    pub(crate) fn former_master_returns(&mut self) -> Vec<ScheduleStep> {
        let from = self.start_time();
        let outage = from + self.seconds(10..30);
        let returns_at = outage + self.seconds(5..30);
        let mut steps = vec![ScheduleStep::fault(
            from,
            returns_at,
            StepTarget::Server(0),
            Fault::Cut,
        )];
        for node in 1..self.nodes {
            steps.push(ScheduleStep::fault(
                outage,
                outage + self.seconds(1..90),
                StepTarget::Server(node),
                Fault::PowerCut,
            ));
        }
        steps
    }

    /// Nodes shut down in quick succession, so that one change of the voters follows another.
    pub(crate) fn shutdowns(&mut self) -> Vec<ScheduleStep> {
        let first = self.start_time();
        let mut steps = Vec::new();
        for _ in 0..self.nodes {
            let from = first + self.seconds(0..15);
            let until = from + self.seconds(10..60);
            steps.push(ScheduleStep::fault(
                from,
                until,
                StepTarget::Server(self.node()),
                Fault::Shutdown,
            ));
        }
        let from = first + self.seconds(0..15);
        steps.push(ScheduleStep::fault(
            from,
            from + self.seconds(2..30),
            StepTarget::Master,
            self.network_fault(),
        ));
        steps
    }
}
