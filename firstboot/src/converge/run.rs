//! `cias run`: carries out the stages, at the first boot and at every later one.

use std::cell::OnceCell;
use std::time::Duration;

use anyhow::Result;

use super::identity::server::{self, Marks, Server};
use super::identity::{self, Plan};
use super::node::{self, Stage};
use super::{adopt, anew, network, provision};
use crate::facts::Facts;
use crate::host::interrupt::Interrupt;
use crate::host::logging;
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::master::bring_up::Ended;
use crate::master::step_down::withdraw;
use crate::notify::{self, Event};
use crate::site::{NodeAddress, Site, installed};
use crate::state::agent::{self, Stopped};
use crate::state::journal::{self, Journal, Progress, State};
use crate::state::role::Office;
use crate::state::{engine, pause};
use crate::status::{self, Status, banner};

/// How long to wait for the NICs' drivers.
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

/// The site file, loaded once and only when it is needed: a node with a complete identity must get
/// its network at boot even if the file is broken.
#[derive(Default)]
struct LazySite(OnceCell<Site>);

impl LazySite {
    fn get(&self, root: &Sysroot) -> Result<&Site> {
        if let Some(site) = self.0.get() {
            return Ok(site);
        }
        let site = installed::load(root)?;
        Ok(self.0.get_or_init(|| site))
    }
}

/// Runs the stages asked for. Even after an error, the console then shows how far the node is.
pub fn run(request: &Request) -> Result<()> {
    request.root.needs_root("cias run")?;
    let mut journal = Journal::open(&request.root)?;
    let _log = cias_platform::command::open_log(&request.root.path(logging::FIRSTBOOT_LOG))?;
    let interrupt = Interrupt::install()?;
    let host = cias_platform::programs::runner().stopped_by(interrupt.stop());
    let system = System::new(request.root.clone(), &host);

    anew::forget_the_past(&system, &mut journal)?;
    let stopped = agent::stopped(&system.root, system.runner)?;
    let site = LazySite::default();
    let result = match &stopped {
        Some(stopped) => refuse_a_stopped_one(&system, stopped),
        None => stages(request, &system, &site, &mut journal),
    };

    if let Err(error) = &result {
        logging::record_error(&format!("{error:#}"));
        // The agent has already reported the stop.
        if stopped.is_none() {
            tell(&system, &site, journal.state(), error);
        }
    }

    let status = Status::of(journal.state(), false);
    let reason = stopped.map(|stopped| stopped.reason);
    banner::show(&system, &status.stopped(reason.as_deref()))?;
    result
}

fn stages(
    request: &Request,
    system: &System,
    site: &LazySite,
    journal: &mut Journal,
) -> Result<()> {
    for stage in Stage::ALL {
        if request.stage.is_some_and(|only| only != stage) {
            continue;
        }
        let result = match stage {
            Stage::Identity => settle_identity(request.again, system, site, journal),
            Stage::Provision => provision(system, site, journal),
        };
        let Err(error) = result else { continue };

        let progress = match Class::of(&error) {
            // The next run resumes from the journal.
            Class::Interrupted => return Err(error),
            Class::TryLater => Progress::Waiting,
            _ => Progress::Failed,
        };
        journal.update(|state| {
            let record = state.stage_mut(stage.name());
            record.progress = progress;
            record.reason = Some(format!("{error:#}"));
        })?;
        return Err(error);
    }
    Ok(())
}

/// Notifies the administrator of a failure, unless the node only waits or was interrupted.
fn tell(system: &System, site: &LazySite, state: &State, error: &anyhow::Error) {
    if matches!(Class::of(error), Class::TryLater | Class::Interrupted) {
        return;
    }
    // If the site file cannot be loaded, there is no address to write to.
    let Ok(site) = site.get(&system.root) else {
        return;
    };

    let reason = format!("{error:#}");
    let step = failed_step(state, error);
    let mut event = Event::step_failed(site, &notify::here(&system.root), step, &reason);
    if !Class::FINAL.contains(&Class::of(error)) {
        event = event.tried_again();
    }
    notify::tell_once(system, site, event);
}

/// The name of the step that raised `error`, or else of the stage that failed.
fn failed_step<'a>(state: &'a State, error: &'a anyhow::Error) -> &'a str {
    if let Some(step) = error.downcast_ref::<engine::StepPosition>() {
        return &step.name;
    }
    let failed_stage = state
        .stages
        .iter()
        .rfind(|stage| stage.progress == Progress::Failed);
    failed_stage.map_or(journal::IDENTITY, |stage| &stage.name)
}

/// Runs the stage *identity*. A complete identity is left alone unless `again` is set, because an
/// administrator may have changed the network since.
fn settle_identity(
    again: bool,
    system: &System,
    site: &LazySite,
    journal: &mut Journal,
) -> Result<()> {
    let mut ids = marks(system);
    if server::compare(journal.state(), &ids) != Server::Same {
        // The drivers of the known NICs may still be loading.
        settle_devices(system);
        ids = marks(system);
    }

    if !again {
        server::refuse_another(&ids, journal.state())?;
        if server::is_left_alone(journal.state())
            && let Some(identity) = &journal.state().place
        {
            log::info!(
                "identity: settled as {} with {}",
                identity.fqdn,
                identity.address
            );
            return keep_identity(system, site, journal, ids);
        }
    }
    write_identity(system, site, journal)
}

/// Keeps a complete identity, and only follows changes of the hardware.
fn keep_identity(
    system: &System,
    site: &LazySite,
    journal: &mut Journal,
    ids: Marks,
) -> Result<()> {
    let hardware = server::compare(journal.state(), &ids);
    if hardware != Server::Same {
        let switched = site
            .get(&system.root)
            .and_then(|site| server::take_ports(system, site, journal, ids));
        match switched {
            // The unchanged NICs prove that this is the same server, and they carry its address.
            Err(error)
                if hardware == Server::SomePorts && Class::of(&error) != Class::Interrupted =>
            {
                log::warn!(
                    "some network ports were replaced, and the node is left as it is: {error:#}"
                );
            }
            result => result?,
        }
    } else if journal.state().disk.is_empty() {
        // Earlier versions did not record the disk.
        journal.update(|state| state.disk = ids.disk)?;
    }

    // The stage may be marked as failed because an earlier run was refused.
    journal.update(|state| engine::finish(state.stage_mut(journal::IDENTITY)))
}

/// Plans the identity, records it in the journal and writes its files.
fn write_identity(system: &System, site: &LazySite, journal: &mut Journal) -> Result<()> {
    let has_run = server::has_run(journal.state());
    if let Some(obstacle) = adopt::obstacle(&system.root, journal.state()) {
        return Err(Class::Refused.error(obstacle));
    }

    settle_devices(system);
    let site = site.get(&system.root)?;
    identity::names::mend(system);
    network::prepare_sshd(system, site);
    adopt::resume(system, journal, site)?;
    if has_run {
        agent::adopt(
            &system.root,
            &Facts::gather(&system.root, system.runner).who(),
        )?;
    }

    let plan = node::plan_identity(site, system)?;
    log::info!("network ports: {}", plan.ports);
    if has_run {
        refuse_another_place(&plan, journal)?;
    }

    let ids = marks(system);
    journal.update(|state| {
        state.recognise(ids.machine, ids.disk);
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

/// Waits for the NICs' drivers.
fn settle_devices(system: &System) {
    let settling = Command::new("udevadm")
        .arg("settle")
        .arg(format!("--timeout={}", SETTLE.as_secs()));
    if let Err(error) = system.runner.run(&settling.limit(SETTLE * 2)) {
        log::warn!("not all devices may be there yet: {error:#}");
    }
}

/// A server that met another founder, or was removed from its cluster, does nothing more by itself.
/// A reboot may have restored what a founder had given up, so the founder withdraws again.
fn refuse_a_stopped_one(system: &System, stopped: &Stopped) -> Result<()> {
    if !stopped.is_retired {
        let withdrawal = withdraw(system);
        if let Ended::Failed(reason) = withdrawal {
            log::warn!("not all was given up: {reason}");
        }
    }
    Err(Class::Refused.error(format!("{}; {}", stopped.reason, status::out_of_a_stop())))
}

/// A node keeps its name and address: the cluster's database has them from its first start
/// (docs/facts.md 9).
fn refuse_another_place(plan: &Plan, journal: &Journal) -> Result<()> {
    let settled = journal.state().place.as_ref();
    if plan.place.as_ref() == settled {
        return Ok(());
    }

    let show = |identity: Option<&NodeAddress>| match identity {
        Some(identity) => format!("{} with {}", identity.fqdn, identity.address),
        None => "no identity".to_owned(),
    };
    Err(Class::Refused.error(format!(
        "this node is settled as {} and {} now gives it {}: a node that has run keeps its identity; undo the change, or install the node anew",
        show(settled),
        installed::FILE,
        show(plan.place.as_ref())
    )))
}

fn provision(system: &System, site: &LazySite, journal: &mut Journal) -> Result<()> {
    pause::check(&system.root)?;
    if !journal.state().is_settled() {
        return Err(Class::TryLater.error(
            "who this node is must be settled first: `cias status` tells why it is not, `cias run --stage identity` tries again",
        ));
    }

    let site = site.get(&system.root)?;
    let steps = provision::steps(
        site,
        journal.state(),
        Office::of(&system.root, journal.state().role),
    );
    engine::run(journal::PROVISION, &steps, system, journal)
}
