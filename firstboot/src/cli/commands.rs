//! Calls the function that implements the parsed command.

use std::time::Duration;

use anyhow::Result;
use cias_host::runner::Host;

use super::print::{print, print_line};
use crate::cli::{self, Cli, Command};
use crate::cluster::enrol::policy::Standing;
use crate::cluster::enrol::{manage, serve};
use crate::converge::{adopt, plan, run};
use crate::election::simulate::{self, Request};
use crate::facts::disks::Source;
use crate::host::outcome::Class;
use crate::host::system::{Sysroot, System};
use crate::install::survey::Survey;
use crate::install::{postinstall, preinstall, unattended};
use crate::master::guard::{process, simulate as guard, witness};
use crate::master::transitions::{self, Moved};
use crate::master::{dead, role, services, steward, switch, thaw};
use crate::services::{backup, inventory};
use crate::status::{Status, banner};
use crate::{agent, diagnostics, notify};

const TELL_EACH: u64 = 250;

pub fn dispatch(cli: Cli) -> Result<()> {
    let root = Sysroot::new(cli.root);
    match cli.command {
        Command::Run(options) => run::run(&run::Request {
            root,
            stage: options.stage,
            again: options.again,
        }),
        Command::Agent(options) => agent::run(&agent::Request {
            root,
            time_scale: options.hurry,
        }),
        Command::Plan(output) => {
            let planned = plan::plan(&root)?;
            print(output.json, &planned, || plan::show(&planned))
        }
        Command::Status(output) => {
            let status = Status::read(&root)?;
            print(output.json, &status, || status.to_string())
        }
        Command::Facts(output) => facts(&root, output),
        Command::Enrol(command) => enrol(&root, command),
        Command::Operation(operation) => cli::operations::dispatch(&root, operation),
        Command::Gateway(command) => cli::gateway::dispatch(&root, command),
        Command::Guard => process::run(&root),
        Command::Steward => steward::run(&root),
        Command::Witness(cli::Witness {
            key: Some(key),
            listen,
            ..
        }) => witness::run(&key, listen),
        Command::Witness(_) => print_line(&witness::key(&root)?),
        Command::Promote(options) if options.alone => {
            print_line(&switch::go_on_alone(&root, std::io::stdin().lock())?)
        }
        Command::Promote(_) => transitions::moved(&root, Moved::Here),
        Command::Demote => transitions::moved(&root, Moved::Away),
        Command::BackupGateway(options) => {
            print_line(&backup::run(&root, Duration::from_mins(options.wait))?)
        }
        Command::ExportVms => print_line(&inventory::export::run(&root, role::is_master)?),
        Command::Switch(options) => print_line(&switch::switch(
            &root,
            options.node.as_deref(),
            options.force,
        )?),
        Command::Dead(options) => {
            print_line(&dead::run(&root, &options.node, std::io::stdin().lock())?)
        }
        Command::Thaw => print_line(&thaw::run(&root, std::io::stdin().lock())?),
        Command::RivalChunks(options) => cli::rival_chunks::run(&root, &options),
        Command::Release => print_line(&switch::release(&root)?),
        Command::Notify(cli::Notify::Test(output)) => {
            let tested = notify::test::test(&root)?;
            print(output.json, &tested, || tested.show())?;
            tested.judge()
        }
        Command::EndServices => services::shut_down(&root),
        Command::CheckMaster(options) if options.look => role::look(&root, options.keep),
        Command::CheckMaster(_) => role::check(&root),
        Command::WriteIssue => banner::restore(&root),
        Command::Setup(options) => adopt::setup(&adopt::Request {
            root,
            site: options.site,
            yes: options.yes,
            keep_file: options.keep_file,
        }),
        Command::Support(options) => {
            let written = diagnostics::support(&diagnostics::Request {
                root,
                out: options.out,
            })?;
            print(options.json, &written, || diagnostics::show(&written))
        }
        Command::Simulate(options) => simulate(&options),
        Command::Install => unattended::install(),
        Command::Preinstall(args) => run_preinstall(args),
        Command::Postinstall(args) => run_postinstall(args),
    }
}

fn facts(root: &Sysroot, output: cli::Output) -> Result<()> {
    let _muted = cias_host::logging::mute();
    let runner = cias_platform::programs::quiet_runner();
    let system = System::new(root.clone(), &runner);

    let survey = Survey::gather(&system, &Source::machine(&runner).below(root))?;
    print(output.json, &survey, || survey.report.show())
}

fn run_preinstall(args: cli::Preinstall) -> Result<()> {
    let options = preinstall::Options {
        region: args.region,
        answers: args.answers,
        dry_run: args.dry_run,
        ..preinstall::Options::default()
    };
    unattended::preinstall(&options)?;
    Ok(())
}

fn run_postinstall(args: cli::Postinstall) -> Result<()> {
    let options = postinstall::Options {
        target: args.target,
        region: args.region,
        ..postinstall::Options::default()
    };
    // Each command goes to standard error, which is the installer's log.
    let runner = Host::checked(cias_platform::programs::TABLE, |line| {
        eprintln!("{}", cias_host::text::line(line));
    });
    postinstall::postinstall(&options, &runner)
}

fn enrol(root: &Sysroot, command: cli::Enrol) -> Result<()> {
    match command {
        cli::Enrol::Serve(options) => serve::serve(&serve::Request {
            root: root.clone(),
            time_scale: options.hurry,
        }),
        cli::Enrol::List(output) => {
            let list = manage::list(root)?;
            print(output.json, &list, || list.to_string())
        }
        cli::Enrol::Open { minutes } => print_line(&manage::open(root, minutes)?),
        cli::Enrol::Close => print_line(&manage::close(root)?),
        cli::Enrol::Approve(server) => {
            print_line(&manage::decide(root, &server.who, Standing::Approved)?)
        }
        cli::Enrol::Deny(server) => {
            print_line(&manage::decide(root, &server.who, Standing::Denied)?)
        }
    }
}

/// Prints the report, and fails if it has a counter-example.
fn simulate(options: &cli::Simulate) -> Result<()> {
    if let Some(cli::SimulatePart::Guard(options)) = &options.part {
        return simulate_guard(options);
    }
    let cli::Simulate {
        runs,
        seed,
        nodes,
        small,
        defect,
        ..
    } = *options;
    let request = Request {
        runs,
        seed,
        nodes,
        small,
        defect,
    };

    if options.events {
        tell_events(&simulate::trace(&request).events);
    }

    let report = simulate::simulate(&request, |done| tell_progress(done, runs))?;
    print(options.json, &report, || report.show())?;
    match &report.counter_example {
        Some(example) => Err(broke(example.seed, &example.broken)),
        None => Ok(()),
    }
}

fn simulate_guard(options: &cli::SimulateGuard) -> Result<()> {
    let cli::SimulateGuard {
        runs,
        seed,
        nodes,
        defect,
        ..
    } = *options;
    let request = guard::Request {
        runs,
        seed,
        nodes,
        defect,
    };

    if options.events {
        tell_events(&guard::trace(&request));
    }

    let report = guard::simulate(&request, |done| tell_progress(done, runs))?;
    print(options.json, &report, || report.show())?;
    match &report.counter_example {
        Some(example) => Err(broke(example.seed, &example.broken)),
        None => Ok(()),
    }
}

fn tell_events(events: &[String]) {
    for event in events {
        eprintln!("{event}");
    }
}

fn tell_progress(done: u64, runs: u64) {
    if done.is_multiple_of(TELL_EACH) && cias_host::logging::is_shown(log::Level::Info) {
        eprintln!("{done} of {runs} runs done");
    }
}

fn broke(seed: u64, invariant: &str) -> anyhow::Error {
    Class::Failed.error(format!(
        "the run with seed {seed} broke a promise: {invariant}"
    ))
}
