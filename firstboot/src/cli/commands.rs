//! Calls the function that implements the parsed command.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use cias_cluster::enrol::manage;
use cias_cluster::enrol::policy::Approval;
use cias_election::founder::simulate::{self, SimulationOptions};
use cias_failover::elector::{self, daemon, witness};
use cias_failover::self_fencing::thaw;
use cias_failover::{dead, manager, shutdown, switch};
use cias_health::power_cut;
use cias_health::status::install_announcer::InstallAnnouncer;
use cias_health::status::summary::StatusSummary;
use cias_health::status::{NodeStatus, banner, collector, page};
use cias_host::colour::Palette;
use cias_host::outcome::ErrorClass;
use cias_host::runner::HostRunner;
use cias_host::system::{Sysroot, System};
use cias_machine::facts::disks::DiskSource;
use cias_machine::install::survey::Survey;
use cias_machine::install::{postinstall, preinstall, unattended};
use cias_master::transitions::{self, VipTransition};
use cias_master::{enrol_session, management_files, role};
use cias_notify::test_message;
use cias_setup::{adopt, plan, run, start_over};
use cias_status_page::snapshot::Level;
use cias_storage::backup;

use super::print::{print, print_coloured, print_line};
use crate::cli::{self, Cli, Command};
use crate::{agent, support};

const RUNS_PER_PROGRESS_LINE: u64 = 250;

pub fn dispatch(cli: Cli) -> Result<()> {
    let root = Sysroot::new(cli.root);
    cias_platform::programs::select_for(&root);
    match cli.command {
        Command::Run { stage, again } => run::run(&run::RunRequest {
            root,
            stage,
            again,
            show_banner: banner::show_after_run,
        }),
        Command::Agent { hurry } => agent::run(&root, hurry),
        Command::Plan(output) => {
            let planned = plan::plan(&root)?;
            print(output.json, &planned, || plan::format_plan(&planned))
        }
        Command::Status(options) if options.watch => cli::status_watch::run(&root, &options),
        Command::Status(options) => status(&root, options.json, cli.verbosity.verbose),
        Command::StatusPage(options) => page::serve(&root, options.address),
        Command::StatusCollector => collector::run(&root),
        Command::Facts(output) => facts(&root, output),
        Command::Enrol(command) => enrol(&root, command),
        Command::Operation(operation) => cli::operations::dispatch(&root, operation),
        Command::Disk(command) => cli::disk::dispatch(&root, command),
        Command::Gateway(command) => cli::gateway::dispatch(&root, command),
        Command::TestCrash { logged } => test_crash(&root, logged),
        Command::Guard { .. } => daemon::run(&root),
        Command::Steward => manager::run(&root),
        Command::Witness {
            key: Some(key),
            listen,
            ..
        } => witness::run(&key, listen),
        Command::Witness { .. } => print_line(&witness::key_of_site(&root)?),
        Command::Promote { alone: true } => {
            print_line(&switch::promote_alone(&root, std::io::stdin().lock())?)
        }
        Command::Promote { .. } => transitions::handle_transition(&root, VipTransition::Gained),
        Command::Demote => transitions::run_demote(&root),
        Command::BackupGateway { wait } => {
            print_line(&backup::run(&root, Duration::from_mins(wait))?)
        }
        Command::ExportVms => print_line(&management_files::export::run(
            &root,
            role::ensure_is_master,
        )?),
        Command::Switch { node, force } => {
            print_line(&switch::switch(&root, node.as_deref(), force)?)
        }
        Command::Dead { node, dry_run } => {
            print_line(&dead::run(&root, &node, dry_run, std::io::stdin().lock())?)
        }
        Command::Thaw => print_line(&thaw::run(&root, std::io::stdin().lock())?),
        Command::RivalChunks(options) => cli::rival_chunks::run(&root, &options),
        Command::Release => print_line(&switch::release(&root)?),
        Command::Notify(cli::NotifyCommand::Test(output)) => notify_test(&root, output),
        Command::EndServices => power_cut::during_shutdown(&root, || shutdown::end_services(&root)),
        Command::CheckMaster { look: true, keep } => role::check_now(&root, keep),
        Command::CheckMaster { .. } => role::check(&root),
        Command::WriteIssue => banner::restore(&root),
        Command::Setup {
            site,
            yes,
            keep_file,
            priority,
        } => adopt::setup(&adopt::SetupRequest {
            root,
            site,
            show_banner: banner::show_after_run,
            yes,
            keep_file,
            priority,
        }),
        Command::StartOver => print_line(&start_over::run(&root)?),
        Command::Support { out, json } => {
            let written = support::write_support_bundle(&root, out)?;
            print(json, &written, || support::bundle_path_line(&written))
        }
        Command::Simulate(options) => simulate(&options),
        Command::Install => install(&root),
        Command::Preinstall {
            region,
            answers,
            dry_run,
        } => run_preinstall(region, answers, dry_run),
        Command::Postinstall { target, region } => run_postinstall(target, region),
    }
}

fn status(root: &Sysroot, json: bool, is_verbose: bool) -> Result<()> {
    let status = NodeStatus::read(root)?.with_guests(root);
    let summary = StatusSummary::of(&status);
    print_coloured(
        json,
        &status,
        || status.clone().with_page_token(root).to_text(is_verbose),
        |palette, line| paint_status_line(&summary, palette, line),
    )
}

/// The verdict has the colour of its level, and so has the reason for it.
fn paint_status_line(summary: &StatusSummary, palette: Palette, line: &str) -> String {
    if line.starts_with("warning: ") {
        return palette.warning(line);
    }
    if line != summary.line() && !line.starts_with("reason: ") {
        return line.to_owned();
    }

    match summary.level {
        Level::Ok => palette.ok(line),
        Level::Error => palette.error(line),
        Level::Off | Level::Busy | Level::Warning => palette.warning(line),
    }
}

fn notify_test(root: &Sysroot, output: cli::OutputArgs) -> Result<()> {
    let report = test_message::send_test_message(root)?;

    // Each line begins with the name of its channel.
    let paint = |palette: Palette, line: &str| {
        let result = report
            .channels
            .iter()
            .find(|result| line.starts_with(result.channel.as_str()));
        match result {
            Some(result) if result.accepted => palette.ok(line),
            Some(result) if result.is_temporary => palette.warning(line),
            _ => palette.error(line),
        }
    };
    print_coloured(output.json, &report, || report.to_text(), paint)?;
    report.ensure_all_accepted()
}

fn facts(root: &Sysroot, output: cli::OutputArgs) -> Result<()> {
    let _muted = cias_host::logging::mute();
    let runner = cias_platform::programs::quiet_runner();
    let system = System::new(root.clone(), &runner);

    let survey = Survey::gather(
        &system,
        &DiskSource::of_this_server(&runner).with_root(root),
    )?;
    print(output.json, &survey, || survey.report.to_text())
}

fn install(root: &Sysroot) -> Result<()> {
    // The installation itself reports a site that cannot be read.
    let site = preinstall::read_site_region(&unattended::region_path(root)).ok();
    let powers_off = site
        .as_ref()
        .is_some_and(|(_, site)| site.install.power_off);
    let announcer = site.and_then(|(_, site)| InstallAnnouncer::start(root, site));

    unattended::install(root, |progress| {
        if let Some(announcer) = &announcer {
            announcer.update(progress);
        }
    })?;

    // This sends the last announcement.
    drop(announcer);
    if powers_off {
        unattended::power_off(root)?;
    }
    Ok(())
}

fn run_preinstall(region: PathBuf, answers: PathBuf, dry_run: bool) -> Result<()> {
    let options = preinstall::PreinstallOptions {
        region,
        answers,
        dry_run,
        ..preinstall::PreinstallOptions::default()
    };
    unattended::preinstall(&options)?;
    Ok(())
}

fn run_postinstall(target: PathBuf, region: PathBuf) -> Result<()> {
    let options = postinstall::PostinstallOptions {
        target,
        region,
        ..postinstall::PostinstallOptions::default()
    };
    // Each command goes to standard error, which is the installer's log.
    let runner = HostRunner::with_command_log(cias_platform::programs::selected(), |line| {
        eprintln!("{}", cias_host::text::line(line));
    });
    postinstall::postinstall(&options, &runner)?;
    Ok(())
}

fn enrol(root: &Sysroot, command: cli::EnrolCommand) -> Result<()> {
    match command {
        cli::EnrolCommand::Serve { hurry } => enrol_session::serve(root, hurry),
        cli::EnrolCommand::List(output) => {
            let list = manage::list(root)?;
            print(output.json, &list, || list.to_string())
        }
        cli::EnrolCommand::Open { minutes } => print_line(&manage::open_window(root, minutes)?),
        cli::EnrolCommand::Close => print_line(&manage::close_window(root)?),
        cli::EnrolCommand::Approve(server) => print_line(&manage::set_approval(
            root,
            &server.who,
            Approval::Approved,
        )?),
        cli::EnrolCommand::Deny(server) => {
            print_line(&manage::set_approval(root, &server.who, Approval::Denied)?)
        }
    }
}

/// Prints the report, and fails if it has a counter-example.
fn simulate(options: &cli::SimulateArgs) -> Result<()> {
    if let Some(cli::SimulateCommand::Guard(options)) = &options.part {
        return simulate_elector(options);
    }
    let cli::SimulateArgs {
        runs,
        seed,
        nodes,
        small,
        defect,
        ..
    } = *options;
    let simulation = SimulationOptions {
        runs,
        seed,
        nodes,
        small,
        defect,
    };

    if options.events {
        print_events(&simulate::trace(&simulation).events);
    }

    let report = simulate::simulate(&simulation, |done| print_progress(done, runs))?;
    print(options.json, &report, || report.to_text())?;
    match &report.counter_example {
        Some(example) => Err(invariant_violated(example.seed, &example.violation)),
        None => Ok(()),
    }
}

fn simulate_elector(options: &cli::SimulateElectorArgs) -> Result<()> {
    let cli::SimulateElectorArgs {
        runs,
        seed,
        nodes,
        defect,
        ..
    } = *options;
    let simulation = elector::simulate::ElectorSimulationOptions {
        runs,
        seed,
        nodes,
        defect,
    };

    if options.events {
        print_events(&elector::simulate::trace(&simulation));
    }

    let report = elector::simulate::simulate(&simulation, |done| print_progress(done, runs))?;
    print(options.json, &report, || report.to_text())?;
    match &report.counter_example {
        Some(example) => Err(invariant_violated(example.seed, &example.violation)),
        None => Ok(()),
    }
}

fn print_events(events: &[String]) {
    for event in events {
        eprintln!("{event}");
    }
}

fn print_progress(done: u64, runs: u64) {
    if done.is_multiple_of(RUNS_PER_PROGRESS_LINE) && cias_host::logging::is_shown(log::Level::Info)
    {
        eprintln!("{done} of {runs} runs done");
    }
}

fn invariant_violated(seed: u64, invariant: &str) -> anyhow::Error {
    ErrorClass::Failed.error(format!(
        "the run with seed {seed} broke a promise: {invariant}"
    ))
}

/// Panics while the log is muted, as it is during a daemon's periodic checks.
#[inline(never)]
fn test_crash(root: &Sysroot, logged: bool) -> Result<()> {
    let log_file = root.path(cias_host::logging::FIRSTBOOT_LOG);
    let _log = logged
        .then(|| cias_platform::command::open_log(&log_file))
        .transpose()?;
    let _muted = cias_host::logging::mute();
    panic!("this crash is a test");
}
