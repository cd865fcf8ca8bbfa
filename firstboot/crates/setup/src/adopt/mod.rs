//! `cias setup`: turns a server on which an administrator installed Proxmox VE by hand into a node.
//!
//! The command checks the preconditions, asks for missing values, shows the plan and records it in
//! the journal. `cias run` then does the work.

mod other_networks;
mod preconditions;
mod priority;
mod prompts;
pub(crate) mod rename;
mod secrets;

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_cluster::enrol::site_copy::GivenSiteFiles;
use cias_cluster::networks;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_host::{files, interfaces};
use cias_machine::data_disks::FormatRecord;
use cias_machine::facts::ServerFacts;
use cias_machine::install::site_check;
use cias_master::ActionOutcome;
use cias_master::bring_up;
use cias_platform::cluster::stack::PMXCFS_SERVICE;
use cias_platform::{Platform, adoption, init, network};
use cias_site::installed::{self, SITE_FILE};
use cias_site::{LoadedSite, Site};
use cias_state::engine;
use cias_state::journal::{self, Journal, JournalState, WorkProgress};
use cias_storage::disks::DataDisks;

use crate::node::BootStage;
use crate::{plan, run};

/// What `cias setup` was asked for.
#[derive(Clone, Debug)]
pub struct SetupRequest {
    /// Where the files are; `/` except in tests.
    pub root: Sysroot,
    /// The site file; by default the installed one, or `site.toml` in the current directory.
    pub site: Option<PathBuf>,
    pub show_banner: run::ShowBanner,
    /// Begins without waiting for Enter.
    pub yes: bool,
    /// Leaves the join key in the site file that was given.
    pub keep_file: bool,
    /// This server's priority to become Master.
    pub priority: Option<u8>,
}

/// Checks the server, asks, shows the plan, waits for Enter, and turns the server into a node.
pub fn setup(request: &SetupRequest) -> Result<()> {
    let root = &request.root;
    root.require_root("cias setup")?;
    let host = cias_platform::programs::runner();
    let system = System::new(root.clone(), &host);
    let state = journal::read(root)?.unwrap_or_default();

    let given = if is_setup_in_progress(&state) {
        priority::require_unchanged(root, request.priority)?;
        let given = GivenSiteFiles::recorded(root)?;
        if request.keep_file {
            GivenSiteFiles::default().record(root)?;
        }
        log::info!("setup: it was begun before and is gone on with");
        given
    } else {
        confirm_and_begin(&system, request, &state)?
    };

    let result = repeat_while_locked_out(&system, || continue_setup(&system, request.show_banner));
    for sentence in secrets::remaining_secrets(root, &given) {
        log::info!("setup: {sentence}");
    }
    result
}

/// Checks the server, shows the plan and, once that is confirmed, records the setup in the journal.
/// Returns the site files that the administrator gave.
fn confirm_and_begin(
    system: &System,
    request: &SetupRequest,
    state: &JournalState,
) -> Result<GivenSiteFiles> {
    let root = &system.root;
    // Checked before the site file is read, which has no join key on a node that has joined.
    if let Some(refusal) = preconditions::already_node_refusal(state) {
        return Err(ErrorClass::Refused.error(refusal));
    }
    let path = find_site_file(request)?;
    let loaded = prompts::load_site_interactively(&path)?;
    site_check::ensure_values_supported(Platform::of(root), &path.to_string_lossy(), &loaded.site)?;
    check_preconditions(system, &loaded.site, request.priority)?;

    let given = GivenSiteFiles::find(root, &path);
    // Before the plan is made, so that a disk which appears in between is not formatted unseen.
    let formats = {
        let _muted = cias_host::logging::mute();
        DataDisks::new(&loaded.site).planned_formats(system)?
    };
    let mut plan = plan::format_plan(&plan::plan_with_setup(system, &loaded.site)?);
    plan.extend(request.priority.map(priority::describe_plan));
    plan.push_str(&secrets::describe_plan(&given, request.keep_file));
    std::io::stdout()
        .write_all(plan.as_bytes())
        .context("writing to standard output")?;
    if !request.yes {
        if !cias_host::prompt::has_terminal() {
            return Err(ErrorClass::Refused.error(
"there is no terminal to press Enter at: look at the plan above, then give --yes to begin without being asked",
));
        }
        prompts::confirm()?;
    }

    let files_to_redact = if request.keep_file {
        GivenSiteFiles::default()
    } else {
        given.clone()
    };
    record_setup(root, &loaded, &files_to_redact, request.priority, formats)?;
    Ok(given)
}

/// Each phase of the setup takes the journal's lock anew, and in between the agent may take it for a
/// `cias run`. Then this waits for that run, and repeats `work`, which skips what is done.
///
/// Some phases are child processes, whose exit code is the same for every reason to wait. So the
/// lock is recognised by its path in the error.
fn repeat_while_locked_out(system: &System, mut work: impl FnMut() -> Result<()>) -> Result<()> {
    loop {
        match work() {
            Err(error)
                if ErrorClass::of(&error) == ErrorClass::TryLater
                    && format!("{error:#}").contains(journal::JOURNAL_LOCK_FILE) =>
            {
                let lock_file = system.root.path(journal::JOURNAL_LOCK_FILE);
                Wait::new(system.runner, Duration::MAX)
                    .for_lock(&lock_file, "`cias run` is at work on this node")?;
            }
            result => return result,
        }
    }
}

/// Carries out the setup that the journal records, as far as possible.
fn continue_setup(system: &System, show_banner: run::ShowBanner) -> Result<()> {
    let root = &system.root;
    let identity_result = run::run(&run::RunRequest {
        root: root.clone(),
        stage: Some(BootStage::Identity),
        again: false,
        show_banner,
    });
    if let Err(error) = &identity_result
        && ErrorClass::of(error) != ErrorClass::TryLater
    {
        return identity_result;
    }

    // A setup that is resumed has only the installed file.
    let site = installed::load(root)?;
    if !is_setup_in_progress(&journal::read(root)?.unwrap_or_default()) {
        restart_network(system, &site)?;
    }
    identity_result?;

    log::info!(
        "setup: services and data disks follow, which may take minutes; /var/log/cias/firstboot.log tells"
    );
    match bring_up::set_up_node(system, &site) {
        ActionOutcome::Done | ActionOutcome::Left | ActionOutcome::Withdrawn => Ok(()),
        ActionOutcome::TryLater(reason) => Err(ErrorClass::TryLater.error(reason)),
        ActionOutcome::Failed(reason) | ActionOutcome::Refused(reason) => Err(ErrorClass::Failed
            .error(format!(
                "{reason}: put it right and run `cias run`, or reboot; both go on where it stopped"
            ))),
    }
}

/// Resumes what [`setup`] began, if it was interrupted.
pub(crate) fn resume_setup(system: &System, journal: &mut Journal, site: &Site) -> Result<()> {
    if is_setup_in_progress(journal.state()) {
        engine::run_stage(rename::SETUP_STAGE, &rename::steps(site), system, journal)?;
    }
    Ok(())
}

/// Why the identity cannot be settled: Proxmox VE runs under another name, and `cias setup` was not
/// started.
pub(crate) fn setup_required_reason(root: &Sysroot, journal: &JournalState) -> Option<String> {
    let was_installed_by_hand =
        journal.identity.is_none() && init::starts_at_boot(root, PMXCFS_SERVICE);
    if !was_installed_by_hand || journal.stage(rename::SETUP_STAGE).is_some() {
        return None;
    }
    Some(format!(
        "Proxmox VE was installed here by hand and has run under the name {}: `cias setup` looks whether it may be renamed, and does it",
        root.read_trimmed("/etc/hostname").unwrap_or_default()
    ))
}

/// Has `cias setup` begun on this server, or is it needed?
pub(crate) fn was_installed_by_hand(root: &Sysroot, journal: &JournalState) -> bool {
    journal.stage(rename::SETUP_STAGE).is_some() || setup_required_reason(root, journal).is_some()
}

/// Is the stage `setup` in the journal and unfinished?
fn is_setup_in_progress(journal: &JournalState) -> bool {
    journal
        .stage(rename::SETUP_STAGE)
        .is_some_and(|stage| !stage.progress.is_done())
}

fn find_site_file(request: &SetupRequest) -> Result<PathBuf> {
    if let Some(given) = &request.site {
        return Ok(given.clone());
    }
    let candidates = [request.root.path(SITE_FILE), PathBuf::from("site.toml")];
    candidates.into_iter().find(|path| path.exists()).ok_or_else(|| {
        ErrorClass::BadInput.error(format!(
            "found no site file, neither {SITE_FILE} nor site.toml in this directory: make one with `cias-builder init` on your workstation, the same for all \
             nodes, copy it here (mode 0600, as it holds secrets), and name it with --site"
        ))
    })
}

fn check_preconditions(system: &System, site: &Site, priority: Option<u8>) -> Result<()> {
    let facts = ServerFacts::gather_with_rules(&system.root, system.runner, &site.network.ports);
    let survey = preconditions::ServerSurvey::read(&system.root, &facts)?;
    let at_risk = adoption::settings_at_risk(&system.root);
    let mut refusals = survey.refusals(&system.root, site);
    refusals.extend(at_risk.refusals);
    refusals.extend(other_networks::refusals(&system.root, site, &survey.nics));
    if let Some(priority) = priority {
        refusals.extend(priority::refusal(site, &facts.hardware_id(), priority)?);
    }
    if !refusals.is_empty() {
        return Err(ErrorClass::Refused.error(format!(
            "this server is not set up, and nothing was changed, for {} reason(s):\n{}",
            refusals.len(),
            refusals.join("\n")
        )));
    }

    for warning in survey.warnings().into_iter().chain(at_risk.warnings) {
        log::warn!("{warning}");
    }

    let gateway = site.network.gateway.to_string();
    let ping = Command::new("ping").args(["-n", "-c", "1", "-w", "3", &gateway]);
    if let Err(error) = system.runner.run(&ping) {
        log::warn!("the gateway {gateway} does not answer: {error:#}");
    }
    Ok(())
}

/// From here on `cias run` resumes the setup after any interruption. The site file is written
/// first, because it has no effect without the entry in the journal.
fn record_setup(
    root: &Sysroot,
    loaded: &LoadedSite,
    given: &GivenSiteFiles,
    priority: Option<u8>,
    formats: Vec<FormatRecord>,
) -> Result<()> {
    let mut journal = Journal::open(root)?;
    DataDisks::confirm_formats(root, formats)?;
    given.record(root)?;
    files::create_dir(&root.path("/etc/cias"), 0o700)?;
    if let Some(priority) = priority {
        priority::record(root, priority)?;
    }
    files::write(&root.path(SITE_FILE), &loaded.text, 0o600)?;
    journal.update(|state| state.stage_mut(rename::SETUP_STAGE).progress = WorkProgress::Working)
}

/// Applies the new network files, as a boot would do. The old bridge has no bond below it, or none
/// with the site's VLAN.
fn restart_network(system: &System, site: &Site) -> Result<()> {
    let uplink = site
        .network
        .vlan
        .map_or(interfaces::BOND.to_owned(), interfaces::vlan_interface);
    if system.root.exists(&format!("/sys/class/net/{uplink}")) {
        return Ok(());
    }
    log::info!(
        "setup: the network changes now: what came in by the old address is cut off, and all goes on"
    );

    let vlans = site.network.guest_vlans.iter().copied();
    let guest_bridges: Vec<String> = vlans.map(interfaces::guest_bridge).collect();
    network::of(&system.root)
        .driver
        .apply_interfaces(system, &guest_bridges)?;
    if journal::read(&system.root)?.is_some_and(|state| state.identity.is_some()) {
        networks::bring_up(system, site)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;

    use super::*;

    #[test]
    fn a_phase_that_finds_the_journal_locked_is_repeated_and_no_other() {
        let tree = Tree::from_text("/var/lib/cias/\n");
        let fake = Fake::default();
        let mut agents_run = Some(Journal::open(&tree.root()).unwrap());
        let result = repeat_while_locked_out(&fake.on(tree.root()), || {
            let opened = Journal::open(&tree.root());
            agents_run.take();
            opened?;
            Err(ErrorClass::TryLater.error("no Master yet"))
        });
        assert_eq!(result.unwrap_err().to_string(), "no Master yet");
    }
}
