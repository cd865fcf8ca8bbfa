//! From the parsed command line to the function that does it.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::Serialize;

use crate::cli::{self, Cli, Command};
use crate::cluster::enrol::policy::Standing;
use crate::cluster::enrol::{manage, serve};
use crate::converge::{adopt, plan, run};
use crate::election::simulate::{self, Request};
use crate::facts::disks::Source;
use crate::host::log::Log;
use crate::host::outcome::{self, Class};
use crate::host::runner::Host;
use crate::host::system::{Sysroot, System};
use crate::host::text::{line, lines};
use crate::install::survey::Survey;
use crate::install::{postinstall, preinstall, unattended};
use crate::master::guard::{process, simulate as guard, witness};
use crate::master::transitions::{self, Moved};
use crate::master::{dead, role, services, steward, switch, thaw};
use crate::services::{backup, inventory};
use crate::status::{Status, banner};
use crate::{agent, diagnostics, notify};

/// How often a long simulation says how far it is, in runs.
const TELL_EACH: u64 = 250;

/// Does what the command line says.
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
        Command::Facts(output) => {
            let log = Log::silent();
            let host = Host::new(|line| log.note(line));
            let system = System {
                root: root.clone(),
                runner: &host,
                log: &log,
            };
            let survey = Survey::gather(&system, &Source::machine(&host).below(&root))?;
            print(output.json, &survey, || survey.report.show())
        }
        Command::Enrol(what) => enrol(&root, what),
        Command::Operation(operation) => cli::operations::dispatch(&root, operation),
        Command::Gateway(what) => cli::gateway::dispatch(&root, what),
        Command::Guard => process::run(&root),
        Command::Steward => steward::run(&root),
        Command::Witness(cli::Witness {
            key: Some(key),
            listen,
            ..
        }) => witness::run(&key, listen),
        Command::Witness(_) => tell(&witness::key(&root)?),
        Command::Promote(given) if given.alone => {
            tell(&switch::go_on_alone(&root, std::io::stdin().lock())?)
        }
        Command::Promote(_) => transitions::moved(&root, Moved::Here),
        Command::Demote => transitions::moved(&root, Moved::Away),
        Command::BackupGateway(given) => {
            tell(&backup::run(&root, Duration::from_mins(given.wait))?)
        }
        Command::ExportVms => tell(&inventory::export::run(&root, role::is_master)?),
        Command::Switch(given) => tell(&switch::switch(&root, given.node.as_deref(), given.force)?),
        Command::Dead(given) => tell(&dead::run(&root, &given.node, std::io::stdin().lock())?),
        Command::Thaw => tell(&thaw::run(&root, std::io::stdin().lock())?),
        Command::RivalChunks(given) => cli::rival_chunks::run(&root, &given),
        Command::Release => tell(&switch::release(&root)?),
        Command::Notify(cli::Notify::Test(output)) => {
            let tested = notify::test::test(&root)?;
            print(output.json, &tested, || tested.show())?;
            tested.judge()
        }
        Command::EndServices => services::shut_down(&root),
        Command::CheckMaster(given) if given.look => role::look(&root, given.keep),
        Command::WriteIssue => banner::restore(&root),
        Command::CheckMaster(_) => role::check(&root),
        Command::Setup(given) => adopt::setup(&adopt::Request {
            root,
            site: given.site,
            yes: given.yes,
            keep_file: given.keep_file,
        }),
        Command::Support(given) => {
            let written = diagnostics::support(&diagnostics::Request {
                root,
                out: given.out,
            })?;
            print(given.json, &written, || diagnostics::show(&written))
        }
        Command::Simulate(given) => simulate(&given),
        Command::Install => unattended::install(),
        Command::Preinstall(given) => {
            let defaults = preinstall::Options::default();
            let options = preinstall::Options {
                region: given.region,
                answers: given.answers,
                dry_run: given.dry_run,
                ..defaults
            };
            unattended::preinstall(&options).map(drop)
        }
        Command::Postinstall(given) => {
            let defaults = postinstall::Options::default();
            let options = postinstall::Options {
                target: given.target,
                region: given.region,
                ..defaults
            };
            postinstall::postinstall(&options, &Host::new(|said| eprintln!("{}", line(said))))
        }
    }
}

fn enrol(root: &Sysroot, what: cli::Enrol) -> Result<()> {
    match what {
        cli::Enrol::Serve(given) => serve::serve(&serve::Request {
            root: root.clone(),
            time_scale: given.hurry,
        }),
        cli::Enrol::List(output) => {
            let list = manage::list(root)?;
            print(output.json, &list, || list.to_string())
        }
        cli::Enrol::Open { minutes } => tell(&manage::open(root, minutes)?),
        cli::Enrol::Close => tell(&manage::close(root)?),
        cli::Enrol::Approve(whom) => tell(&manage::decide(root, &whom.who, Standing::Approved)?),
        cli::Enrol::Deny(whom) => tell(&manage::decide(root, &whom.who, Standing::Denied)?),
    }
}

/// Says what was done.
fn tell(sentence: &str) -> Result<()> {
    std::io::stdout()
        .write_all(format!("{}\n", lines(sentence)).as_bytes())
        .context("writing to standard output")
}

/// A counter-example is a result, and a failure.
fn simulate(given: &cli::Simulate) -> Result<()> {
    if let Some(cli::SimulatePart::Guard(given)) = &given.part {
        return simulate_guard(given);
    }
    let cli::Simulate {
        runs,
        seed,
        nodes,
        small,
        defect,
        ..
    } = *given;
    let request = Request {
        runs,
        seed,
        nodes,
        small,
        defect,
    };
    if given.events {
        tell_events(&simulate::trace(&request).events);
    }
    let report = simulate::simulate(&request, |done| tell_progress(done, runs))?;
    print(given.json, &report, || report.show())?;
    let broken = report
        .counter_example
        .as_ref()
        .map(|found| (found.seed, found.broken.as_str()));
    broken.map_or(Ok(()), |(seed, what)| Err(broke(seed, what)))
}

fn simulate_guard(given: &cli::SimulateGuard) -> Result<()> {
    let cli::SimulateGuard {
        runs,
        seed,
        nodes,
        defect,
        ..
    } = *given;
    let request = guard::Request {
        runs,
        seed,
        nodes,
        defect,
    };
    if given.events {
        tell_events(&guard::trace(&request));
    }
    let report = guard::simulate(&request, |done| tell_progress(done, runs))?;
    print(given.json, &report, || report.show())?;
    let broken = report
        .counter_example
        .as_ref()
        .map(|found| (found.seed, found.broken.as_str()));
    broken.map_or(Ok(()), |(seed, what)| Err(broke(seed, what)))
}

fn tell_events(events: &[String]) {
    for event in events {
        eprintln!("{event}");
    }
}

fn tell_progress(done: u64, runs: u64) {
    if done.is_multiple_of(TELL_EACH) {
        eprintln!("{done} of {runs} runs done");
    }
}

fn broke(seed: u64, what: &str) -> anyhow::Error {
    Class::Failed.error(format!("the run with seed {seed} broke a promise: {what}"))
}

/// Data goes to standard output.
pub(super) fn print(json: bool, value: &impl Serialize, text: impl Fn() -> String) -> Result<()> {
    let text = || lines(&text());
    let text = if json {
        serde_json::to_string_pretty(value).context("writing JSON")? + "\n"
    } else {
        text()
    };
    if json {
        outcome::has_answered();
    }
    std::io::stdout()
        .write_all(text.as_bytes())
        .context("writing to standard output")
}
