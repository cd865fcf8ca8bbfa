//! `cias run`: carries out the stages, at the first boot and at every later one.

use std::cell::OnceCell;
use std::time::Duration;

use anyhow::Result;
use cias_cluster::bond::nic_record::NicRecord;
use cias_cluster::site_file::pending_network::PENDING_NETWORK;
use cias_host::interrupt::Interrupt;
use cias_host::logging;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_machine::facts::ServerFacts;
use cias_master::ActionOutcome;
use cias_master::step_down::{read_stop_reason, withdraw};
use cias_notify::Event;
use cias_site::{NicRules, NodeIdentity, Site, installed};
use cias_state::agent::{self, StopReason};
use cias_state::journal::{self, Journal, JournalState, WorkProgress};
use cias_state::{engine, pause};
use cias_storage::disks::barriers;

use crate::identity::hardware::{self, HardwareMatch, ServerIds};
use crate::identity::{self, IdentityPlan, network_change};
use crate::node::{self, BootStage};
use crate::site_file::{self, SiteFileReplaced};
use crate::{adopt, network, provision, rejoin};

/// How long to wait for the NICs' drivers.
const UDEV_SETTLE_TIMEOUT: Duration = Duration::from_mins(1);

/// What `cias run` was asked for.
#[derive(Clone, Debug)]
pub struct RunRequest {
    /// Where the files are; `/` except in tests.
    pub root: Sysroot,
    /// One stage only.
    pub stage: Option<BootStage>,
    /// Writes the files of a settled identity again.
    pub again: bool,
    pub show_banner: ShowBanner,
}

/// Shows on the console how far the node is, and why it has stopped, if it has.
pub(crate) type ShowBanner = fn(&System, Option<&Site>, &JournalState, Option<&str>) -> Result<()>;

/// The site file, loaded once. An error counts only where the site is needed: a node with a complete
/// identity must get its network at boot even if the file is broken.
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

    /// The site's `network.ports`. A broken site file gives the default rules here, and an error
    /// where the site is needed.
    fn nic_rules(&self, root: &Sysroot) -> NicRules {
        match self.get(root) {
            Ok(site) => site.network.ports.clone(),
            Err(_) => NicRules::default(),
        }
    }
}

/// Runs the stages asked for. Even after an error, the console then shows how far the node is.
pub fn run(request: &RunRequest) -> Result<()> {
    request.root.require_root("cias run")?;
    let mut journal = Journal::open(&request.root)?;
    let _log = cias_platform::command::open_log(&request.root.path(logging::FIRSTBOOT_LOG))?;
    let interrupt = Interrupt::install()?;
    let host = cias_platform::programs::runner().stopped_by(interrupt.cancel_token());
    let system = System::new(request.root.clone(), &host);

    rejoin::reset_removed_node(&system, &mut journal)?;
    let site = LazySite::default();
    let stopped = read_stop_reason(&system, &site.nic_rules(&system.root))?;
    let result = match &stopped {
        Some(stopped) => refuse_stopped_server(&system, stopped),
        None => run_stages(request, &system, &site, &mut journal),
    };

    // The node may have taken the cluster's site file.
    let site = LazySite::default();
    if let Err(error) = &result {
        logging::record_error(&format!("{error:#}"));
        // The agent has already reported the stop.
        if stopped.is_none() {
            notify_failure(&system, &site, journal.state(), error);
        }
    }

    let reason = stopped.as_ref().map(|stopped| stopped.reason.as_str());
    (request.show_banner)(
        &system,
        site.get(&system.root).ok(),
        journal.state(),
        reason,
    )?;
    result
}

fn run_stages(
    request: &RunRequest,
    system: &System,
    site: &LazySite,
    journal: &mut Journal,
) -> Result<()> {
    for stage in BootStage::ALL {
        if request.stage.is_some_and(|only| only != stage) {
            continue;
        }
        let result = run_stage(stage, request.again, system, site, journal);
        let Err(error) = result else { continue };

        let progress = match ErrorClass::of(&error) {
            // The next run resumes from the journal.
            ErrorClass::Interrupted => return Err(error),
            ErrorClass::TryLater => WorkProgress::Waiting,
            _ => WorkProgress::Failed,
        };
        // This reason would be shown only once the identity is settled, when it is no longer true.
        let waits_for_identity = stage == BootStage::Provision
            && progress == WorkProgress::Waiting
            && !journal.state().has_identity();
        journal.update(|state| {
            let record = state.stage_mut(stage.name());
            record.progress = progress;
            record.reason = (!waits_for_identity).then(|| format!("{error:#}"));
        })?;
        return Err(error);
    }
    Ok(())
}

/// Runs a stage. A node whose journal was damaged or deleted first gets its identity back.
fn run_stage(
    stage: BootStage,
    again: bool,
    system: &System,
    site: &LazySite,
    journal: &mut Journal,
) -> Result<()> {
    let was_lost = identity::recovery::is_needed(&system.root, journal.state());
    if was_lost {
        wait_for_devices(system);
        identity::recovery::recover(system, site.get(&system.root)?, journal, again)?;
    }

    match stage {
        // After a loss, `--again` only confirms the recovery.
        BootStage::Identity => run_identity_stage(again && !was_lost, system, site, journal),
        BootStage::Provision => run_provision_stage(system, site, journal),
    }
}

/// Notifies the administrator of a failure, unless the node only waits or was interrupted.
fn notify_failure(system: &System, site: &LazySite, state: &JournalState, error: &anyhow::Error) {
    if matches!(
        ErrorClass::of(error),
        ErrorClass::TryLater | ErrorClass::Interrupted
    ) {
        return;
    }
    // If the site file cannot be loaded, there is no address to write to.
    let Ok(site) = site.get(&system.root) else {
        return;
    };

    let reason = format!("{error:#}");
    let step = failed_step(state, error);
    let mut event = Event::step_failed(site, &cias_notify::local_node(&system.root), step, &reason);
    if !ErrorClass::PERMANENT.contains(&ErrorClass::of(error)) {
        event = event.with_automatic_retry();
    }
    cias_notify::send_event_rate_limited(system, site, event);
}

/// The name of the step that raised `error`, or else of the stage that failed.
fn failed_step<'a>(state: &'a JournalState, error: &'a anyhow::Error) -> &'a str {
    if let Some(step) = error.downcast_ref::<engine::StepPosition>() {
        return &step.name;
    }
    let failed_stage = state
        .stages
        .iter()
        .rfind(|stage| stage.progress == WorkProgress::Failed);
    failed_stage.map_or(journal::IDENTITY_STAGE, |stage| &stage.name)
}

/// Runs the stage *identity*. A complete identity is left alone unless `again` is set, because an
/// administrator may have changed the network since.
fn run_identity_stage(
    again: bool,
    system: &System,
    site: &LazySite,
    journal: &mut Journal,
) -> Result<()> {
    let nic_rules = site.nic_rules(&system.root);
    let mut ids = read_server_ids(system, &nic_rules);
    if hardware::compare_hardware(journal.state(), &ids) != HardwareMatch::Same {
        // The drivers of the known NICs may still be loading.
        wait_for_devices(system);
        ids = read_server_ids(system, &nic_rules);
    }

    if !again {
        hardware::refuse_moved_disk(&ids, journal.state())?;
        if hardware::is_identity_complete(journal.state())
            && let Some(identity) = &journal.state().identity
        {
            log::info!(
                "identity: settled as {} with {}",
                identity.fqdn,
                identity.address
            );
            change_network_at_boot(system, site);
            return keep_identity(system, site, journal, ids);
        }
    }
    write_identity(system, site, journal)
}

/// After a failure the node boots with its old network rather than with none.
fn change_network_at_boot(system: &System, site: &LazySite) {
    if !network_change::is_due(&system.root) {
        return;
    }
    wait_for_devices(system);
    let site = site.get(&system.root);
    if let Err(error) = site.and_then(|site| network_change::apply(system, site)) {
        log::warn!("the network does not follow the site file: {error:#}");
    }
}

/// Keeps a complete identity, and only follows changes of the hardware.
fn keep_identity(
    system: &System,
    site: &LazySite,
    journal: &mut Journal,
    ids: ServerIds,
) -> Result<()> {
    let comparison = hardware::compare_hardware(journal.state(), &ids);
    if comparison != HardwareMatch::Same {
        let switched = site
            .get(&system.root)
            .and_then(|site| hardware::switch_to_new_nics(system, site, journal, ids));
        match switched {
            // The unchanged NICs prove that this is the same server, and they carry its address.
            Err(error)
                if comparison == HardwareMatch::SomeNicsReplaced
                    && ErrorClass::of(&error) != ErrorClass::Interrupted =>
            {
                log::warn!("some NICs were replaced, and the node is left as it is: {error:#}");
            }
            result => result?,
        }
    } else if hardware::has_unrecorded_system_disk(journal.state(), &ids) {
        journal.update(|state| state.system_disk_ids = ids.system_disk_ids)?;
    }

    // The stage may be marked as failed because an earlier run was refused.
    journal.update(|state| engine::mark_stage_done(state.stage_mut(journal::IDENTITY_STAGE)))
}

/// Plans the identity, records it in the journal and writes its files.
fn write_identity(system: &System, site: &LazySite, journal: &mut Journal) -> Result<()> {
    let has_run = hardware::has_run(journal.state());
    if let Some(obstacle) = adopt::setup_required_reason(&system.root, journal.state()) {
        return Err(ErrorClass::Refused.error(obstacle));
    }

    wait_for_devices(system);
    let site = site.get(&system.root)?;
    let nic_rules = &site.network.ports;
    identity::nic_names::repair_leftover_names(system, nic_rules);
    barriers::turn_on_early(system);
    network::prepare_sshd(system, site);
    adopt::resume_setup(system, journal, site)?;
    if has_run {
        let facts = ServerFacts::gather_with_rules(&system.root, system.runner, nic_rules);
        agent::rebind_to_this_server(&system.root, &facts.hardware_id())?;
    }

    let plan = node::plan_identity(site, system)?;
    log::info!("NICs: {}", plan.nic_summary);
    if has_run {
        refuse_identity_change(&plan, journal)?;
    }

    let facts = ServerFacts::gather_with_rules(&system.root, system.runner, nic_rules);
    let is_new = !has_run && rejoin::former_network(&system.root)?.is_none();
    NicRecord::refresh(&system.root, site, &facts, is_new)?;

    let ids = ServerIds::read(system, &facts);
    journal.update(|state| {
        state.set_hardware_ids(ids.hardware_ids, ids.system_disk_ids);
        state.role = Some(plan.role);
        state.identity.clone_from(&plan.identity);
        state.nic_summary = Some(plan.nic_summary.clone());
    })?;
    engine::run_stage(journal::IDENTITY_STAGE, &plan.steps(), system, journal)?;
    PENDING_NETWORK.remove(&system.root)?;
    match plan.waiting_reason {
        Some(reason) => Err(ErrorClass::TryLater.error(reason)),
        None => Ok(()),
    }
}

fn read_server_ids(system: &System, nic_rules: &NicRules) -> ServerIds {
    let facts = ServerFacts::gather_with_rules(&system.root, system.runner, nic_rules);
    ServerIds::read(system, &facts)
}

/// Waits for the NICs' drivers.
fn wait_for_devices(system: &System) {
    let settle = Command::new("udevadm")
        .arg("settle")
        .arg(format!("--timeout={}", UDEV_SETTLE_TIMEOUT.as_secs()));
    if let Err(error) = system.runner.run(&settle.timeout(UDEV_SETTLE_TIMEOUT * 2)) {
        log::warn!("not all devices may be there yet: {error:#}");
    }
}

/// A server that met another founder, or was removed from its cluster, does nothing more by itself.
/// A reboot may have restored what a founder had given up, so the founder withdraws again.
fn refuse_stopped_server(system: &System, stopped: &StopReason) -> Result<()> {
    if !stopped.is_retired {
        let withdrawal = withdraw(system);
        if let ActionOutcome::Failed(reason) = withdrawal {
            log::warn!("not all was given up: {reason}");
        }
    }
    Err(ErrorClass::Refused.error(format!("{}; {}", stopped.reason, agent::stop_remedy())))
}

/// A node keeps its name and address: the cluster's database has them from its first start
/// (docs/dev/facts.md 9).
fn refuse_identity_change(plan: &IdentityPlan, journal: &Journal) -> Result<()> {
    let settled = journal.state().identity.as_ref();
    if plan.identity.as_ref() == settled {
        return Ok(());
    }

    let show = |identity: Option<&NodeIdentity>| match identity {
        Some(identity) => format!("{} with {}", identity.fqdn, identity.address),
        None => "no identity".to_owned(),
    };
    Err(ErrorClass::Refused.error(format!(
        "this node is settled as {} and {} now gives it {}: a node that has run keeps its identity; undo the change, or reinstall the node",
        show(settled),
        installed::SITE_FILE,
        show(plan.identity.as_ref())
    )))
}

fn run_provision_stage(system: &System, site: &LazySite, journal: &mut Journal) -> Result<()> {
    pause::ensure_not_paused(&system.root)?;
    if !journal.state().has_identity() {
        return Err(ErrorClass::TryLater.error(
            "who this node is must be settled first: `cias status` shows why it is not, `cias run --stage identity` tries again",
        ));
    }

    if journal.state().has_founder_identity() {
        rejoin::forget_former_identity(&system.root)?;
    }
    site_file::prepare_newcomer(&system.root, journal)?;
    let mut result = provision_with(site.get(&system.root)?, system, journal);
    // A node may take the cluster's file, and then the new defaults.
    for _ in 0..2 {
        if !matches!(&result, Err(error) if error.is::<SiteFileReplaced>()) {
            break;
        }
        // A stage that was waiting is not reported as resumed after a failure.
        journal.update(|state| {
            state.stage_mut(journal::PROVISION_STAGE).progress = WorkProgress::Waiting;
        })?;
        result = provision_with(&installed::load(&system.root)?, system, journal);
    }
    result
}

fn provision_with(site: &Site, system: &System, journal: &mut Journal) -> Result<()> {
    let steps = provision::steps_to_run(&system.root, site, journal.state())?;
    engine::run_stage(journal::PROVISION_STAGE, &steps, system, journal)
}
