//! One run: the servers, the time, and the faults of the schedule.

mod checks;
mod daemon;
mod guests;
mod keepalived;
mod metadata;
mod network;
mod operator;
mod proxmox;

use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

pub(super) use self::guests::GuestManager;
pub(super) use self::keepalived::Keepalived;
pub(super) use self::metadata::Metadata;
pub(super) use self::network::Inbox;
pub(super) use self::proxmox::{ClusterFiles, Corosync};
use super::group::{Group, SERVERS, WITNESS, name};

use super::plan::{Action, Defect, FORMED, Fault, Noise, Plan, Step, Target};
use super::server::{Boot, Disk, Server};
use crate::site::{self, NodeAddress, Site};
use cias_election::master::message::{Ballot, Reign};

/// Every daemon gets one turn in each tick.
const TICK: Duration = Duration::from_millis(50);

/// The failover manager's stand-in gets a turn once in this many ticks.
const MANAGER_TICKS: u32 = 5;

/// Proxmox VE, the administrator and the liveness checks get one turn a second.
const SECOND_TICKS: u32 = 20;

const SECOND: Duration = Duration::from_secs(1);

/// How long a machine takes from a reset until its programs start.
const RESET_TIME: Duration = Duration::from_secs(15);

#[derive(Clone, Debug)]
pub struct Outcome {
    pub seed: u64,
    pub nodes: usize,
    /// How long nobody could write after the Master alone had lost power.
    pub gap: Option<Duration>,
    /// The first rule that was broken.
    pub broken: Option<String>,
    /// What happened, if the run was traced.
    pub events: Vec<String>,
}

/// A fault that has begun and is not over yet.
struct ActiveFault {
    fault: Fault,
    victims: Group,
    until: Duration,
}

/// The last write of a client.
#[derive(Clone, Copy)]
struct LastWrite {
    term: Reign,
    time: Duration,
}

struct World<'s> {
    plan: &'s Plan,
    site: &'s Site,
    /// The site with `guests.takeover = "leave"`.
    leaving_site: &'s Site,
    rng: fastrand::Rng,
    now: Duration,
    ticks: u32,
    calm: Duration,
    servers: Vec<Server<'s>>,
    /// The servers that are installed and were not removed.
    installed: Group,
    /// When each server that is off may start, unless a fault keeps it off.
    restarts: [Duration; SERVERS],
    waiting: Vec<Step>,
    faults: Vec<ActiveFault>,
    /// For each server, those that receive its frames.
    receivers: [Group; SERVERS],
    written: LastWrite,
    /// The longest time in which no client could write.
    longest_gap: Duration,
    progress: checks::Progress,
    broken: Option<String>,
    events: Option<Vec<String>>,
}

/// Does one run, and records its events if `traced`.
pub(super) fn run(plan: &Plan, traced: bool) -> Outcome {
    let mut site = site::defaults();
    site.network.witness = plan.has_witness.then_some(Ipv4Addr::new(192, 0, 2, 100));
    site.guests.restore_minutes = plan.restore;
    let mut site_without_takeover = site.clone();
    "leave".clone_into(&mut site_without_takeover.guests.takeover);

    let identity = |(server, last)| NodeAddress {
        address: Ipv4Addr::new(192, 0, 2, last),
        name: name(server).to_owned(),
        fqdn: name(server).to_owned(),
    };
    let identities: Vec<NodeAddress> = (0..SERVERS).zip(1..).map(identity).collect();
    let server = |(number, identity)| Server {
        number,
        place: identity,
        disk: Disk::default(),
        boot: Boot::default(),
    };

    let mut world = World {
        plan,
        site: &site,
        leaving_site: &site_without_takeover,
        rng: fastrand::Rng::with_seed(!plan.seed),
        now: Duration::ZERO,
        ticks: 0,
        calm: plan.calm_after(),
        servers: identities.iter().enumerate().map(server).collect(),
        installed: Group::default(),
        restarts: [Duration::ZERO; SERVERS],
        waiting: plan.steps.clone(),
        faults: Vec::new(),
        receivers: [Group::default(); SERVERS],
        written: LastWrite {
            term: 0,
            time: FORMED,
        },
        longest_gap: Duration::ZERO,
        progress: checks::Progress::default(),
        broken: None,
        events: traced.then(Vec::new),
    };
    world.install_first_servers();
    while world.broken.is_none() && !world.progress.is_settled {
        world.tick();
    }

    let gap = plan.is_measured.then_some(world.longest_gap);
    let World { broken, events, .. } = world;
    Outcome {
        seed: plan.seed,
        nodes: plan.nodes,
        gap,
        broken,
        events: events.unwrap_or_default(),
    }
}

impl<'s> World<'s> {
    fn tick(&mut self) {
        self.now += TICK;
        self.ticks += 1;
        self.follow_schedule();

        for index in 0..SERVERS {
            if self.servers[index].boot.is_on {
                self.run_server(index);
            }
        }
        self.check_safety();

        if self.ticks.is_multiple_of(SECOND_TICKS) {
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

        if index != WITNESS {
            self.run_keepalived(index);
        }
        self.run_daemon(index);
        if index != WITNESS && self.ticks.is_multiple_of(MANAGER_TICKS) {
            self.manage_metadata(index);
        }
        if self.ticks.is_multiple_of(SECOND_TICKS) {
            if index != WITNESS {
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
                    self.note(index, format_args!("{fault:?} is over"));
                    if fault == Fault::TakeoverLeave {
                        self.edit_site(index);
                    }
                }
            }
            self.connect();
        }

        let is_due = |step: &Step| step.from <= now && matches!(step.action, Action::Fault(_));
        while let Some(index) = self.waiting.iter().position(is_due) {
            let step = self.waiting.remove(index);
            if let Action::Fault(fault) = step.action {
                self.begin_fault(fault, self.targets(step.target), step.until);
            }
        }
    }

    fn targets(&self, target: Target) -> Group {
        Group::of(|index| match target {
            Target::Server(server) => index == server,
            Target::Master => self.master() == Some(index),
            Target::All => index != WITNESS && self.installed.has(index),
        })
    }

    fn begin_fault(&mut self, fault: Fault, victims: Group, until: Duration) {
        for index in victims.servers() {
            self.note(index, format_args!("{fault:?} begins"));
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
        self.connect();
    }

    fn suffers(&self, index: usize, fault: Fault) -> bool {
        self.faults
            .iter()
            .any(|active| active.fault == fault && active.victims.has(index))
    }

    /// The site file of this node.
    fn site_of(&self, index: usize) -> &'s Site {
        if self.suffers(index, Fault::TakeoverLeave) {
            self.leaving_site
        } else {
            self.site
        }
    }

    /// When the site file changes, the daemon exits and init starts it again.
    fn edit_site(&mut self, index: usize) {
        let boot = &mut self.servers[index].boot;
        boot.machine.is_ending |= boot.daemon.is_some() && index != WITNESS;
    }

    /// What goes wrong in the background now.
    fn noise(&self) -> Noise {
        if self.now > FORMED && self.now < self.calm {
            self.plan.noise
        } else {
            Noise::default()
        }
    }

    fn power_off(&mut self, index: usize, why: &str) {
        self.note(index, format_args!("{why}"));
        let server = &mut self.servers[index];
        server.boot = Boot::default();
        if let Some(votes) = &mut server.disk.votes
            && self.plan.defect == Some(Defect::ForgottenReign)
        {
            votes.ballot = Ballot::default();
        }
        self.restarts[index] = self.now + RESET_TIME;
        self.connect();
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
            self.note(index, format_args!("boots"));
            self.servers[index].power_on(self.now, &mut self.rng);
            self.connect();
        }
    }

    fn note(&mut self, index: usize, what: fmt::Arguments) {
        if let Some(events) = &mut self.events {
            events.push(format!(
                "{:>8.2} {} {what}",
                self.now.as_secs_f64(),
                name(index)
            ));
        }
    }

    fn fail(&mut self, what: fmt::Arguments) {
        if let Some(events) = &mut self.events {
            events.push(format!("{:>8.2} {what}", self.now.as_secs_f64()));
        }
        self.broken.get_or_insert_with(|| what.to_string());
    }
}
