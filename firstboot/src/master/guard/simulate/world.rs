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

/// The time between two turns of all daemons.
const TICK: Duration = Duration::from_millis(50);

/// The failover manager's stand-in has a turn at every so many ticks.
const MANAGER_TICKS: u32 = 5;

/// The ticks of a second. Proxmox VE, the administrator and the checks of liveness have a turn in each.
const SECOND_TICKS: u32 = 20;

const SECOND: Duration = Duration::from_secs(1);

/// How long a machine takes from a reset until its programs start.
const RESET_TIME: Duration = Duration::from_secs(15);

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Its seed.
    pub seed: u64,
    /// Number of nodes.
    pub nodes: usize,
    /// How long nobody could write after the Master alone had lost power.
    pub gap: Option<Duration>,
    /// The first rule that was broken.
    pub broken: Option<String>,
    /// What happened, if the run was traced.
    pub events: Vec<String>,
}

struct World<'s> {
    plan: &'s Plan,
    site: &'s Site,
    /// The same with `guests.takeover = "leave"`.
    leaving_site: &'s Site,
    rng: fastrand::Rng,
    now: Duration,
    ticks: u32,
    /// When the schedule is over.
    calm: Duration,
    servers: Vec<Server<'s>>,
    /// The servers that are installed and were not removed.
    installed: Group,
    /// When each server that is off may start, unless a fault keeps it off.
    restarts: [Duration; SERVERS],
    /// The steps that have not begun.
    waiting: Vec<Step>,
    /// The faults that last, with those who suffer.
    faults: Vec<(Fault, Group, Duration)>,
    /// For each server, those that receive its frames.
    receivers: [Group; SERVERS],
    /// The last term in which a client wrote, and when it last did.
    written: (Reign, Duration),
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
    let mut leaving_site = site.clone();
    "leave".clone_into(&mut leaving_site.guests.takeover);

    let place = |(server, last)| NodeAddress {
        address: Ipv4Addr::new(192, 0, 2, last),
        name: name(server).to_owned(),
        fqdn: name(server).to_owned(),
    };
    let places: Vec<NodeAddress> = (0..SERVERS).zip(1..).map(place).collect();
    let server = |(number, place)| Server {
        number,
        place,
        disk: Disk::default(),
        boot: Boot::default(),
    };

    let mut world = World {
        plan,
        site: &site,
        leaving_site: &leaving_site,
        rng: fastrand::Rng::with_seed(!plan.seed),
        now: Duration::ZERO,
        ticks: 0,
        calm: plan.calm_after(),
        servers: places.iter().enumerate().map(server).collect(),
        installed: Group::default(),
        restarts: [Duration::ZERO; SERVERS],
        waiting: plan.steps.clone(),
        faults: Vec::new(),
        receivers: [Group::default(); SERVERS],
        written: (0, FORMED),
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

        for at in 0..SERVERS {
            if self.servers[at].boot.is_on {
                self.run_server(at);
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

    fn run_server(&mut self, at: usize) {
        self.apply_effects(at);
        let server = &self.servers[at];
        if server
            .boot
            .kernel
            .reset_at
            .is_some_and(|due| server.clock(self.now) >= due)
        {
            self.power_off(at, "is reset by its watchdog");
            return;
        }
        if self.suffers(at, Fault::Hang) {
            return;
        }

        if at != WITNESS {
            self.run_keepalived(at);
        }
        self.run_daemon(at);
        if at != WITNESS && self.ticks.is_multiple_of(MANAGER_TICKS) {
            self.manage_metadata(at);
        }
        if self.ticks.is_multiple_of(SECOND_TICKS) {
            if at != WITNESS {
                self.manage_guests(at);
            }
            self.continue_shutdown(at);
        }
    }

    /// Ends the faults that are over, and begins those that are due.
    fn follow_schedule(&mut self) {
        let now = self.now;
        if self.faults.iter().any(|(_, _, until)| *until <= now) {
            let over: Vec<_> = self
                .faults
                .extract_if(.., |(_, _, until)| *until <= now)
                .collect();
            for (fault, victims, _) in over {
                for at in victims.servers() {
                    self.note(at, format_args!("{fault:?} is over"));
                    if fault == Fault::TakeoverLeave {
                        self.edit_site(at);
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
        Group::of(|at| match target {
            Target::Server(server) => at == server,
            Target::Master => self.master() == Some(at),
            Target::All => at != WITNESS && self.installed.has(at),
        })
    }

    fn begin_fault(&mut self, fault: Fault, victims: Group, until: Duration) {
        for at in victims.servers() {
            self.note(at, format_args!("{fault:?} begins"));
            match fault {
                Fault::PowerCut => self.power_off(at, "is off"),
                Fault::Shutdown => self.begin_shutdown(at),
                Fault::KeepalivedKilled => self.stop_keepalived(at),
                Fault::TakeoverLeave => self.edit_site(at),
                _ => {}
            }
        }
        self.faults.push((fault, victims, until));
        self.connect();
    }

    fn suffers(&self, at: usize, fault: Fault) -> bool {
        self.faults
            .iter()
            .any(|(found, victims, _)| *found == fault && victims.has(at))
    }

    /// The site file of this node.
    fn site_of(&self, at: usize) -> &'s Site {
        if self.suffers(at, Fault::TakeoverLeave) {
            self.leaving_site
        } else {
            self.site
        }
    }

    /// Upon a change of the site file the daemon ends, and init starts it again.
    fn edit_site(&mut self, at: usize) {
        let boot = &mut self.servers[at].boot;
        boot.machine.is_ending |= boot.daemon.is_some() && at != WITNESS;
    }

    /// What goes wrong in the background now.
    fn noise(&self) -> Noise {
        if self.now > FORMED && self.now < self.calm {
            self.plan.noise
        } else {
            Noise::default()
        }
    }

    fn power_off(&mut self, at: usize, why: &str) {
        self.note(at, format_args!("{why}"));
        let server = &mut self.servers[at];
        server.boot = Boot::default();
        if let Some(votes) = &mut server.disk.votes
            && self.plan.defect == Some(Defect::ForgottenReign)
        {
            votes.ballot = Ballot::default();
        }
        self.restarts[at] = self.now + RESET_TIME;
        self.connect();
    }

    /// Starts the servers that are off for no reason any more.
    fn start_servers(&mut self) {
        for at in self.installed.servers() {
            if self.servers[at].boot.is_on || self.now < self.restarts[at] {
                continue;
            }
            if self.suffers(at, Fault::PowerCut)
                || self.suffers(at, Fault::Shutdown)
                || self.must_stay_off(at)
            {
                continue;
            }
            self.note(at, format_args!("boots"));
            self.servers[at].power_on(self.now, &mut self.rng);
            self.connect();
        }
    }

    fn note(&mut self, at: usize, what: fmt::Arguments) {
        if let Some(events) = &mut self.events {
            events.push(format!(
                "{:>8.2} {} {what}",
                self.now.as_secs_f64(),
                name(at)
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
