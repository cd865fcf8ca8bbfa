//! `cias agent`: the node's main daemon, which finds the other servers, takes part in the election
//! of the founder or gets its identity (an address and a host name) from the Master, and runs
//! `cias run`.
//!
//! [`cias_election::founder`] decides; this module has the network, the clock and the files. A
//! decision is on disk ([`cias_state::agent`]) before it is acted on, so a kill at any moment
//! loses nothing.
//!
//! Under init, standard error is the console. So failures that the agent retries by itself go only
//! to its log file, by [`logging::record_error`].

mod address_pool;
mod job;
mod ledger_worker;
mod main_loop;
mod notifier;
mod old_media;
mod other_platform;
mod periodic;
mod restart_trigger;
mod supervisor;
mod vip;
mod vip_monitor;
mod vrrp;

use std::fs::File;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::enrol;
use cias_election::founder::rank::FounderProgress;
use cias_election::founder::state::OwnProfile;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::text::message;
use cias_host::wait::Wait;
use cias_host::{files, logging};
use cias_machine::eligibility;
use cias_machine::facts::{ServerFacts, minimum};
use cias_operations::watch;
use cias_setup::bond::nic_watcher;
use cias_setup::identity::hardware;
use cias_site::installed;
use cias_state::journal::{self, NodeRole};
use cias_state::pause::LEFT_MARKER;
use cias_state::reporter::Reporter;
use cias_state::role::is_voting;
use cias_state::{agent, runtime};
use cias_storage::recovery::copier;
use nix::fcntl::Flock;

const AGENT_LOG: &str = "/var/log/cias/agent.log";
/// The running agent holds the lock on this file.
const AGENT_LOCK: &str = "/run/cias/agent.lock";

/// How long the agent waits after an error before it ends and init starts it again.
const DELAY_BEFORE_EXIT: Duration = Duration::from_mins(1);

/// Runs the agent until it is told to stop. `time_scale` divides all waits, and is 1 except in tests.
pub fn run(root: &Sysroot, time_scale: u32) -> Result<()> {
    if root.is_real() && time_scale != 1 {
        return Err(ErrorClass::Refused.error(
            "--hurry is for tests, which name another directory with --root: on a machine, shorter waits could make two founders",
        ));
    }

    root.require_root("cias agent")?;
    let _lock = lock(root)?;
    let _log = cias_platform::command::open_log(&root.path(AGENT_LOG))?;
    let interrupt = Interrupt::install()?;
    if root.exists(LEFT_MARKER) {
        wait_before_exit(&interrupt, || false);
        return Ok(());
    }

    let had_site = installed::load(root).is_ok();
    periodic::start(root);
    copier::start(root);
    watch::corosync::start(root);
    let _vip_monitor = vip_monitor::start(root, time_scale);
    let Err(error) = build_agent(root, time_scale).and_then(|mut agent| agent.run(&interrupt))
    else {
        return Ok(());
    };

    logging::record_error(&format!("{error:#}"));
    let is_started_by_init = nix::unistd::getppid().as_raw() == 1;
    if !is_started_by_init {
        return Err(error);
    }
    // Without a site file nobody has asked this server for anything yet, so its console is left
    // alone.
    if root.exists(installed::SITE_FILE) {
        eprintln!("error: {}", message(&format!("{error:#}")));
    }
    // A founder's `cias setup` cannot finish until the agent has entered the node in the ledger.
    wait_before_exit(&interrupt, || !had_site && has_site_and_identity(root));
    Ok(())
}

fn has_site_and_identity(root: &Sysroot) -> bool {
    matches!(journal::read(root), Ok(Some(state)) if state.identity.is_some())
        && installed::load(root).is_ok()
}

/// Waits before the agent ends, but only until it `can_work_now`. init disables a daemon that ends
/// at once for minutes ("respawning too fast").
fn wait_before_exit(interrupt: &Interrupt, can_work_now: impl Fn() -> bool) {
    let runner = cias_platform::programs::quiet_runner();
    let outcome = Wait::new(&runner, DELAY_BEFORE_EXIT).until(|| {
        interrupt.check()?;
        Ok(can_work_now())
    });
    if matches!(outcome, Ok(true)) {
        log::debug!("the agent starts again, because this node has been set up");
    }
}

fn build_agent(root: &Sysroot, time_scale: u32) -> Result<main_loop::Agent<'_>> {
    let reporter = Reporter::new(root);
    let runner = cias_platform::programs::runner();
    let restart_trigger = restart_trigger::RestartTrigger::capture(root);
    let site = installed::load(root)?;
    periodic::start_for_site(root, &site, time_scale);

    let facts = ServerFacts::gather_with_rules(root, &runner, &site.network.ports);
    let shortcomings =
        minimum::check_server_or_warn(root, &facts.hardware, |message| reporter.announce(message));
    facts.require_nic()?;

    let hardware_id = facts.hardware_id();
    let state = journal::read(root)?.unwrap_or_default();
    hardware::require_same_server(&System::new(root.clone(), &runner), &facts, &state)?;
    nic_watcher::start(root, &site, &facts, time_scale);

    let id = state
        .effective_machine_id(&hardware_id.macs)
        .context("found no NIC to use")?;
    let own_priority = eligibility::valid_own_priority(root);
    let mut candidacy = eligibility::eligibility(&site, &hardware_id, own_priority, &shortcomings)?;
    if let Some(obstacle) = other_platform::recorded_obstacle(root) {
        candidacy.may_create_cluster = false;
        candidacy.obstacles.push(obstacle);
    }
    let mut saved = agent::load_or_reset(root, &hardware_id, |message| reporter.announce(message))?;
    let role = state.identity.as_ref().and(state.role);
    if state.has_founder_identity() {
        // A founder may have formatted disks under this name, even if the agent's own file is lost.
        saved.progress = saved.progress.max(FounderProgress::Settled);
    }

    let me = OwnProfile {
        id,
        may_create_cluster: candidacy.may_create_cluster,
        priority: candidacy.priority,
        progress: saved.progress,
        hardware: hardware_id,
        release: facts.hardware.pve_version.unwrap_or_default(),
    };
    old_media::start(root, &me, &site.secrets.key);

    // Once the nodes vote, the founder can be removed like any other node.
    let can_be_removed = role == Some(NodeRole::Node) || is_voting(root);
    let settled_address = match &state.identity {
        Some(identity) if can_be_removed => Some(identity.address),
        _ => None,
    };

    let worker = ledger_worker::LedgerWorker {
        root: root.clone(),
        site: site.clone(),
        machine_id: id,
        time_scale,
        serial: me.hardware.serial.clone(),
        release: me.release.clone(),
        enrolment_failure: std::sync::Mutex::default(),
        last_status_written: std::sync::Mutex::default(),
        recent_members: cias_platform::cluster::members::RecentMembers::default(),
        quorum_restorer: cias_cluster::lone_quorum::LoneQuorumRestorer::default(),
        keep_enrolment_running: enrol::service::ensure_running,
    };

    let offered_name = saved.offer.as_ref().map(|offer| &offer.name);
    let settled_name = state.identity.as_ref().map(|identity| &identity.name);
    let name = settled_name.or(offered_name).or(me.hardware.macs.first());
    let offered_address = saved.offer.as_ref().map(|offer| offer.address);
    let parts = main_loop::AgentParts {
        restart_trigger,
        site,
        name: name.cloned().unwrap_or_default(),
        obstacles: candidacy.obstacles,
        worker,
        held_address: offered_address.or(settled_address),
    };
    main_loop::Agent::new(root, time_scale, me, saved, parts)
}

/// Only one agent may run: two would send under the same machine ID.
fn lock(root: &Sysroot) -> Result<Flock<File>> {
    files::create_dir(&root.path(runtime::RUN_DIR), 0o755)?;
    files::try_lock(&root.path(AGENT_LOCK), || {
        format!(
            "the agent of this node runs already (it holds {AGENT_LOCK}): `cias status` shows what it says"
        )
    })
}

#[cfg(test)]
mod tests {
    use cias_host::testing::assert_fails;

    use super::*;

    #[test]
    fn waits_are_not_shortened_on_a_real_machine() {
        assert_fails(run(&Sysroot::default(), 10), ErrorClass::Refused, "");
    }
}
