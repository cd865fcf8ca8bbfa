//! `cias run`: carries out the stages, at the first boot and at every later one.

use std::time::Duration;

use anyhow::Result;

use super::identity::server::{self, Marks, Server};
use super::identity::{self, Plan};
use super::node::{self, Stage};
use super::{adopt, anew, network, provision};
use crate::facts::Facts;
use crate::host::files;
use crate::host::interrupt::Interrupt;
use crate::host::log::{self, Log};
use crate::host::outcome::Class;
use crate::host::runner::{Command, Host};
use crate::host::system::{Sysroot, System};
use crate::master::bring_up::Ended;
use crate::master::step_down::withdraw;
use crate::notify::{self, Event};
use crate::site::installed;
use crate::state::agent::{self, Stopped};
use crate::state::journal::{self, Journal, Progress, State};
use crate::state::role::Office;
use crate::state::{engine, pause};
use crate::status::{self, Status, banner};

/// How long to wait for the drivers of the network ports.
const SETTLE: Duration = Duration::from_mins(1);

/// What `cias run` was asked for.
#[derive(Clone, Debug)]
pub struct Request {
    /// Where the files are; `/` except in tests.
    pub root: Sysroot,
    /// One stage only.
    pub stage: Option<Stage>,
    /// Writes the files of a settled identity again.
    pub again: bool,
}

/// Runs the stages asked for. Even after an error, the console then shows how far the node is.
pub fn run(request: &Request) -> Result<()> {
    request.root.needs_root("cias run")?;
    let path = request.root.path(log::FILE);
    let mut journal = Journal::open(&request.root)?;
    if let Some(folder) = path.parent() {
        files::make_folder(folder, 0o755)?;
    }
    let log = Log::to_file(&path)?;
    let interrupt = Interrupt::install()?;
    let host = Host::new(|line| log.note(line)).stopped_by(interrupt.stop());
    let system = System {
        root: request.root.clone(),
        runner: &host,
        log: &log,
    };
    anew::forget_the_past(&system, &mut journal)?;
    let stopped = agent::stopped(&system.root, system.runner)?;
    let result = match &stopped {
        Some(stopped) => refuse_a_stopped_one(&system, stopped),
        None => stages(request, &system, &mut journal),
    };
    if let Err(error) = &result {
        log.note(&format!("error: {error:#}"));
        // The agent has already reported the stop.
        if stopped.is_none() {
            tell(&system, journal.state(), error);
        }
    }
    let status = Status::of(journal.state(), false);
    let reason = stopped.map(|stopped| stopped.reason);
    banner::show(&system, &status.stopped(reason.as_deref()))?;
    result
}

fn stages(request: &Request, system: &System, journal: &mut Journal) -> Result<()> {
    for stage in Stage::ALL
        .into_iter()
        .filter(|stage| request.stage.is_none_or(|only| only == *stage))
    {
        let result = match stage {
            Stage::Identity => settle_identity(request.again, system, journal),
            Stage::Provision => provision(system, journal),
        };
        if let Err(error) = result {
            // Interrupted: the next run resumes from the journal.
            if Class::of(&error) == Class::Interrupted {
                return Err(error);
            }
            let waits = Class::of(&error) == Class::TryLater;
            journal.update(|state| {
                let known = state.stage_mut(stage.name());
                known.progress = if waits {
                    Progress::Waiting
                } else {
                    Progress::Failed
                };
                known.reason = Some(format!("{error:#}"));
            })?;
            return Err(error);
        }
    }
    Ok(())
}

/// Tells the administrator about a failure, unless the node only waits or was interrupted.
fn tell(system: &System, state: &State, error: &anyhow::Error) {
    if matches!(Class::of(error), Class::TryLater | Class::Interrupted) {
        return;
    }
    // If the site file cannot be loaded, there is no address to write to.
    let Ok(site) = installed::load(&system.root) else {
        return;
    };
    let reason = format!("{error:#}");
    let step = failed_step(state, &reason);
    let event = Event::step_failed(&site, &notify::here(&system.root), step, &reason);
    let is_final = Class::FINAL.contains(&Class::of(error));
    notify::tell_once(
        system,
        &site,
        if is_final { event } else { event.tried_again() },
    );
}

/// The step that the reason names, or else its stage.
fn failed_step<'s>(state: &'s State, reason: &str) -> &'s str {
    let has_failed = |stage: &&journal::Stage| stage.progress == Progress::Failed;
    let Some(failed) = state.stages.iter().rfind(has_failed) else {
        return journal::IDENTITY;
    };
    let count = failed.steps.len();
    let named = |(at, step): &(usize, &journal::Step)| {
        reason.starts_with(&format!("step {} of {count}: {}: ", at + 1, step.name))
    };
    failed
        .steps
        .iter()
        .enumerate()
        .find(named)
        .map_or(&failed.name, |(_, step)| &step.name)
}

/// Settles the identity. A settled one is left alone: a person may have changed the network since.
fn settle_identity(again: bool, system: &System, journal: &mut Journal) -> Result<()> {
    let mut marks = marks(system);
    if server::compare(journal.state(), &marks) != Server::Same {
        // The drivers of the known ports may still be loading.
        settle_devices(system);
        marks = self::marks(system);
    }
    if !again {
        server::refuse_another(&marks, journal.state())?;
    }
    let has_run = server::has_run(journal.state());
    if let (true, false, Some(place)) = (
        server::is_left_alone(journal.state()),
        again,
        &journal.state().place,
    ) {
        system.log.say(&format!(
            "identity: settled as {} with {}",
            place.fqdn, place.address
        ));
        let found = server::compare(journal.state(), &marks);
        if found != Server::Same {
            match server::take_ports(system, journal, marks) {
                // The unchanged ports prove that this is the same server, and they carry its address.
                Err(error)
                    if found == Server::SomePorts && Class::of(&error) != Class::Interrupted =>
                {
                    let left = "some network ports were replaced, and the node is left as it is";
                    system.log.say(&format!("warning: {left}: {error:#}"));
                }
                result => result?,
            }
        } else if journal.state().disk.is_empty() {
            // Earlier versions did not record the disk.
            journal.update(|state| state.disk = marks.disk)?;
        }
        // The stage may have failed when an earlier run was refused.
        return journal.update(|state| engine::finish(state.stage_mut(journal::IDENTITY)));
    }
    if let Some(obstacle) = adopt::obstacle(&system.root, journal.state()) {
        return Err(Class::Refused.error(obstacle));
    }
    settle_devices(system);
    let site = installed::load(&system.root)?;
    identity::names::mend(system);
    network::prepare_sshd(system, &site);
    adopt::resume(system, journal, &site)?;
    if has_run {
        agent::adopt(
            &system.root,
            &Facts::gather(&system.root, system.runner).who(),
        )?;
    }
    let plan = node::plan_identity(&site, system)?;
    system.log.say(&format!("network ports: {}", plan.ports));
    if has_run {
        refuse_another_place(&plan, journal)?;
    }
    let marks = self::marks(system);
    journal.update(|state| {
        state.recognise(marks.machine, marks.disk);
        state.role = Some(plan.role);
        state.place.clone_from(&plan.place);
        state.ports = Some(plan.ports.clone());
    })?;
    engine::run(journal::IDENTITY, &plan.steps(), system, journal)?;
    match plan.reason {
        Some(reason) => Err(Class::TryLater.error(reason)),
        None => Ok(()),
    }
}

fn marks(system: &System) -> Marks {
    Marks::read(system, &Facts::gather(&system.root, system.runner))
}

/// Waits for the drivers of the network ports.
fn settle_devices(system: &System) {
    let settling = Command::new("udevadm")
        .arg("settle")
        .arg(format!("--timeout={}", SETTLE.as_secs()));
    if let Err(error) = system.runner.run(&settling.limit(SETTLE * 2)) {
        system.log.say(&format!(
            "warning: not all devices may be there yet: {error:#}"
        ));
    }
}

/// A machine that met another founder, or was removed from its cluster, does nothing more by itself. What a
/// founder had given up may be back after a boot, so it is given up again.
fn refuse_a_stopped_one(system: &System, stopped: &Stopped) -> Result<()> {
    if !stopped.is_retired
        && let Ended::Failed(reason) = withdraw(system)
    {
        system
            .log
            .say(&format!("warning: not all was given up: {reason}"));
    }
    Err(Class::Refused.error(format!("{}; {}", stopped.reason, status::out_of_a_stop())))
}

/// A node keeps its name and address: the cluster's database has them from its first start (docs/facts.md 9).
fn refuse_another_place(plan: &Plan, journal: &Journal) -> Result<()> {
    let settled = journal.state().place.as_ref();
    if plan.place.as_ref() == settled {
        return Ok(());
    }
    let show = |place: Option<&crate::site::NodeAddress>| {
        place.map_or("no place".to_owned(), |place| {
            format!("{} with {}", place.fqdn, place.address)
        })
    };
    Err(Class::Refused.error(format!(
        "this node is settled as {} and {} now gives it {}: a node that has run keeps its place; undo the change, or install the node anew",
        show(settled),
        installed::FILE,
        show(plan.place.as_ref())
    )))
}

fn provision(system: &System, journal: &mut Journal) -> Result<()> {
    pause::check(&system.root)?;
    if !journal.state().is_settled() {
        return Err(Class::TryLater.error(
            "who this node is must be settled first: `cias status` tells why it is not, `cias run --stage identity` tries again",
        ));
    }
    let site = installed::load(&system.root)?;
    let steps = provision::steps(
        &site,
        journal.state(),
        Office::of(&system.root, journal.state().role),
    );
    engine::run(journal::PROVISION, &steps, system, journal)
}
