//! One run: the servers, the time, and the faults of the schedule.

mod checks;
mod daemon;
mod guests;
mod keepalived;
mod metadata;
pub(super) mod network;
mod operator;
mod proxmox;

use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use cias_election::master::message::{Ballot, Term};
use cias_site::{NodeIdentity, Site};

pub(super) use self::guests::GuestManager;
pub(super) use self::keepalived::SimulatedKeepalived;
pub(super) use self::metadata::SimulatedMetadataServer;
pub(super) use self::network::Inbox;
pub(super) use self::proxmox::{ClusterFiles, SimulatedCorosync};
use super::group::{SERVER_COUNT, ServerSet, WITNESS_INDEX, server_name};
use super::plan::{
    BackgroundNoise, CLUSTER_FORMED_AT, ElectorRunPlan, ElectorSeededDefect, Fault, ScheduleStep,
    StepAction, StepTarget,
};
use super::server::{SimulatedDisk, SimulatedServer, VolatileState};

/// Every daemon gets one turn in each tick.
const TICK: Duration = Duration::from_millis(50);

/// The failover manager's stand-in gets a turn once in this many ticks.
const TICKS_PER_MANAGER_TURN: u32 = 5;

/// Proxmox VE, the administrator and the liveness checks get one turn a second.
const TICKS_PER_SECOND: u32 = 20;

const SECOND: Duration = Duration::from_secs(1);

/// How long a machine takes from a reset until its programs start.
const RESET_TIME: Duration = Duration::from_secs(15);

#[derive(Clone, Debug)]
pub(crate) struct ElectorRunOutcome {
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    /// How long nobody could write after the Master alone had lost power.
    pub(crate) outage: Option<Duration>,
    /// The first rule that was broken.
    pub(crate) violation: Option<String>,
    /// What happened, if the run was traced.
    pub(crate) events: Vec<String>,
}

/// A fault that has begun and is not over yet.
struct ActiveFault {
    fault: Fault,
    victims: ServerSet,
    until: Duration,
}

/// The last write of a client.
#[derive(Clone, Copy)]
struct LastWrite {
    term: Term,
    time: Duration,
}

struct ClusterSimulation<'s> {
    plan: &'s ElectorRunPlan,
    site: &'s Site,
    /// The site with `guests.takeover = "leave"`.
    site_without_takeover: &'s Site,
    rng: fastrand::Rng,
    now: Duration,
    ticks: u32,
    schedule_end: Duration,
    servers: Vec<SimulatedServer<'s>>,
    /// The servers that are installed and were not removed.
    installed: ServerSet,
    /// When each server that is off may start, unless a fault keeps it off.
    restarts: [Duration; SERVER_COUNT],
    pending_steps: Vec<ScheduleStep>,
    faults: Vec<ActiveFault>,
    /// For each server, those that receive its frames.
    receivers: [ServerSet; SERVER_COUNT],
    last_write: LastWrite,
    /// The longest time in which no client could write.
    longest_outage: Duration,
    liveness: checks::LivenessState,
    violation: Option<String>,
    events: Option<Vec<String>>,
}

/// Does one run, and records its events if `traced`.
pub(super) fn run(plan: &ElectorRunPlan, traced: bool) -> ElectorRunOutcome {
    let mut site = cias_site::defaults();
    site.network.witness = plan.has_witness.then_some(Ipv4Addr::new(192, 0, 2, 100));
    site.guests.restore_minutes = plan.restore;
    let mut site_without_takeover = site.clone();
    "leave".clone_into(&mut site_without_takeover.guests.takeover);

    let identity = |(server, last)| NodeIdentity {
        address: Ipv4Addr::new(192, 0, 2, last),
        name: server_name(server).to_owned(),
        fqdn: server_name(server).to_owned(),
    };
    let identities: Vec<NodeIdentity> = (0..SERVER_COUNT).zip(1..).map(identity).collect();
    let server = |(index, identity)| SimulatedServer {
        index,
        identity,
        disk: SimulatedDisk::default(),
        boot: VolatileState::default(),
    };

    let mut world = ClusterSimulation {
        plan,
        site: &site,
        site_without_takeover: &site_without_takeover,
        rng: fastrand::Rng::with_seed(!plan.seed),
        now: Duration::ZERO,
        ticks: 0,
        schedule_end: plan.last_event(),
        servers: identities.iter().enumerate().map(server).collect(),
        installed: ServerSet::default(),
        restarts: [Duration::ZERO; SERVER_COUNT],
        pending_steps: plan.steps.clone(),
        faults: Vec::new(),
        receivers: [ServerSet::default(); SERVER_COUNT],
        last_write: LastWrite {
            term: 0,
            time: CLUSTER_FORMED_AT,
        },
        longest_outage: Duration::ZERO,
        liveness: checks::LivenessState::default(),
        violation: None,
        events: traced.then(Vec::new),
    };
    world.install_first_servers();
    while world.violation.is_none() && !world.liveness.is_settled {
        world.tick();
    }

    ElectorRunOutcome {
        seed: plan.seed,
        nodes: plan.nodes,
        outage: plan.is_measured.then_some(world.longest_outage),
        violation: world.violation,
        events: world.events.unwrap_or_default(),
    }
}

impl<'s> ClusterSimulation<'s> {
    fn tick(&mut self) {
        self.now += TICK;
        self.ticks += 1;
        self.follow_schedule();

        for index in 0..SERVER_COUNT {
            if self.servers[index].boot.is_on {
                self.run_server(index);
            }
        }
        self.check_safety();

        if self.ticks.is_multiple_of(TICKS_PER_SECOND) {
            self.start_servers();
            self.form_rings();
            self.run_commands();
            self.check_liveness();
        }
    }

    fn run_server(&mut self, index: usize) {
        self.apply_effects(index);
        let server = &self.servers[index];
        if server
            .boot
            .kernel
            .reset_at
            .is_some_and(|due| server.clock(self.now) >= due)
        {
            self.power_off(index, "is reset by its watchdog");
            return;
        }
        if self.suffers(index, Fault::Hang) {
            return;
        }

        if index != WITNESS_INDEX {
            self.run_keepalived(index);
        }
        self.run_daemon(index);
        if index != WITNESS_INDEX && self.ticks.is_multiple_of(TICKS_PER_MANAGER_TURN) {
            self.manage_metadata(index);
        }
        if self.ticks.is_multiple_of(TICKS_PER_SECOND) {
            if index != WITNESS_INDEX {
                self.manage_guests(index);
            }
            self.continue_shutdown(index);
        }
    }

    /// Ends the faults that are over, and begins those that are due.
    fn follow_schedule(&mut self) {
        let now = self.now;
        let ended: Vec<_> = self
            .faults
            .extract_if(.., |active| active.until <= now)
            .collect();
        if !ended.is_empty() {
            for ActiveFault { fault, victims, .. } in ended {
                for index in victims.servers() {
                    self.record(index, format_args!("{fault:?} is over"));
                    if fault == Fault::TakeoverLeave {
                        self.edit_site(index);
                    }
                }
            }
            self.update_connectivity();
        }

        let is_due =
            |step: &ScheduleStep| step.from <= now && matches!(step.action, StepAction::Fault(_));
        while let Some(index) = self.pending_steps.iter().position(is_due) {
            let step = self.pending_steps.remove(index);
            if let StepAction::Fault(fault) = step.action {
                self.begin_fault(fault, self.targets(step.target), step.until);
            }
        }
    }

    fn targets(&self, target: StepTarget) -> ServerSet {
        ServerSet::matching(|index| match target {
            StepTarget::Server(server) => index == server,
            StepTarget::Master => self.master() == Some(index),
            StepTarget::All => index != WITNESS_INDEX && self.installed.contains(index),
        })
    }

    fn begin_fault(&mut self, fault: Fault, victims: ServerSet, until: Duration) {
        for index in victims.servers() {
            self.record(index, format_args!("{fault:?} begins"));
            match fault {
                Fault::PowerCut => self.power_off(index, "is off"),
                Fault::Shutdown => self.begin_shutdown(index),
                Fault::KeepalivedKilled => self.stop_keepalived(index),
                Fault::TakeoverLeave => self.edit_site(index),
                _ => {}
            }
        }
        self.faults.push(ActiveFault {
            fault,
            victims,
            until,
        });
        self.update_connectivity();
    }

    fn suffers(&self, index: usize, fault: Fault) -> bool {
        self.faults
            .iter()
            .any(|active| active.fault == fault && active.victims.contains(index))
    }

    /// The site file of this node.
    fn site_of(&self, index: usize) -> &'s Site {
        if self.suffers(index, Fault::TakeoverLeave) {
            self.site_without_takeover
        } else {
            self.site
        }
    }

    /// When the site file changes, the daemon exits and init starts it again.
    fn edit_site(&mut self, index: usize) {
        let boot = &mut self.servers[index].boot;
        boot.machine.is_ending |= boot.daemon.is_some() && index != WITNESS_INDEX;
    }

    /// What goes wrong in the background now.
    fn noise(&self) -> BackgroundNoise {
        if self.now > CLUSTER_FORMED_AT && self.now < self.schedule_end {
            self.plan.noise
        } else {
            BackgroundNoise::default()
        }
    }

    fn power_off(&mut self, index: usize, why: &str) {
        self.record(index, format_args!("{why}"));
        let server = &mut self.servers[index];
        server.boot = VolatileState::default();
        if let Some(votes) = &mut server.disk.votes
            && self.plan.defect == Some(ElectorSeededDefect::ForgottenReign)
        {
            votes.ballot = Ballot::default();
        }
        self.restarts[index] = self.now + RESET_TIME;
        self.update_connectivity();
    }

    /// Powers on the servers that no longer have a reason to be off.
    fn start_servers(&mut self) {
        for index in self.installed.servers() {
            if self.servers[index].boot.is_on || self.now < self.restarts[index] {
                continue;
            }
            if self.suffers(index, Fault::PowerCut)
                || self.suffers(index, Fault::Shutdown)
                || self.must_stay_off(index)
            {
                continue;
            }
            self.record(index, format_args!("boots"));
            self.servers[index].power_on(self.now, &mut self.rng);
            self.update_connectivity();
        }
    }

    fn record(&mut self, index: usize, what: fmt::Arguments) {
        if let Some(events) = &mut self.events {
            events.push(format!(
                "{:>8.2} {} {what}",
                self.now.as_secs_f64(),
                server_name(index)
            ));
        }
    }

    fn fail(&mut self, what: fmt::Arguments) {
        if let Some(events) = &mut self.events {
            events.push(format!("{:>8.2} {what}", self.now.as_secs_f64()));
        }
        self.violation.get_or_insert_with(|| what.to_string());
    }
}
