//! The command `bench` measures the product. It is not a test: the results depend on the machine.

mod builds;
mod image_generator;
mod install;
mod loops;
mod measure;
mod measurement;
mod programs;
mod quick;
mod report;
mod standin;
mod standin_pve9;
mod storage;
mod throttle;
mod waits;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::{ErrorClass, report_and_exit_code};
use clap::{Parser, Subcommand, ValueEnum};
use measurement::Measurement;
use programs::ProgramsUnderTest;
use report::BenchReport;

/// Measures builds, memory use, storage, and what users wait for
#[derive(Debug, Parser)]
#[command(name = "bench", version)]
struct Cli {
    /// Directory for images
    #[arg(long, default_value = "target/bench")]
    work: PathBuf,
    /// The cias-builder to measure
    #[arg(long, default_value = "target/released/cias-builder")]
    #[arg(default_value_if("unoptimised", "true", "target/bin/cias-builder"))]
    builder: PathBuf,
    /// The static cias-firstboot
    #[arg(long, default_value = "target/released/cias-firstboot")]
    #[arg(default_value_if("unoptimised", "true", "target/bin/cias-firstboot"))]
    firstboot: PathBuf,
    /// Counted rounds of copy and build, and of storage, which has at most 3
    #[arg(long, default_value_t = 9)]
    rounds: usize,
    /// Measure these parts only
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<BenchPart>,
    /// As the first option of ci/bench: measure the programs of target/bin, which suffice for the waits
    #[arg(long)]
    unoptimised: bool,
    /// Print the results as JSON; they are also saved in bench.json next to the work directory
    #[arg(long)]
    json: bool,
    /// Replace the rows of the measured parts in ci/bench-results.tsv
    #[arg(long)]
    write_docs: bool,
    #[command(flatten)]
    storage: storage::StorageOptions,
    #[command(flatten)]
    waits: waits::WaitOptions,
    #[command(subcommand)]
    command: Option<HiddenCommand>,
}

impl Cli {
    fn wants(&self, part: BenchPart) -> bool {
        self.only.is_empty() || self.only.contains(&part)
    }
}

#[derive(Debug, Subcommand)]
enum HiddenCommand {
    /// Run a command and print what it took
    #[command(hide = true)]
    Measure {
        #[arg(trailing_var_arg = true, required = true, allow_hyphen_values = true)]
        command: Vec<String>,
    },
    /// Read an image's tree and family
    #[command(hide = true)]
    Open { iso: PathBuf },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum BenchPart {
    /// Build, copy and rewrite
    Build,
    /// Build from an ISO of Proxmox VE 9
    Pve9,
    /// Build on file systems with reflinks
    Reflink,
    /// Check, inspect and the node's memory
    Quick,
    /// The shipped MooseFS against Debian 13's MooseFS and Ceph
    Storage,
    /// The wait for HA guests after a site's power cut
    PowerCut,
    /// The wait for the HA guests of a node that resets and returns
    Reset,
    /// The wait for 32 HA guests to leave a node
    Emptying,
    /// The fixed waits of a new cluster
    Forming,
    /// The fixed waits of an added server
    Adding,
    /// The CPU time of `cargo install`
    Install,
}

/// The parts that the lab measures, with their names there and their goals in seconds.
const WAITS: [(BenchPart, &str, f64); 5] = [
    (BenchPart::PowerCut, "power-cut", 30.0),
    (BenchPart::Reset, "reset", 30.0),
    (BenchPart::Emptying, "emptying", 60.0),
    (BenchPart::Forming, "forming", 40.0),
    (BenchPart::Adding, "adding", 20.0),
];

fn main() -> ExitCode {
    let cli = Cli::parse();
    report_and_exit_code(match &cli.command {
        Some(HiddenCommand::Measure { command }) => measure::run_as_only_child(command),
        Some(HiddenCommand::Open { iso }) => quick::open_image(iso),
        None => run_benchmarks(&cli),
    })
}

fn run_benchmarks(cli: &Cli) -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        return Err(ErrorClass::Failed.error("loop devices need root: run ci/bench as root"));
    }

    files::create_dir(&cli.work, 0o755)?;
    let work = cli
        .work
        .canonicalize()
        .with_context(|| format!("finding {}", cli.work.display()))?;
    let mut report = BenchReport {
        machine: report::describe_machine(&work)?,
        lines: Vec::new(),
    };
    let mut add = |lines: Vec<Measurement>| {
        for line in &lines {
            // With --json, standard output belongs to the JSON.
            if cli.json {
                eprintln!("{line}");
            } else {
                println!("{line}");
            }
        }
        report.lines.extend(lines);
    };

    // The other parts can be measured without a release build of our own programs.
    let own_parts = [
        BenchPart::Build,
        BenchPart::Pve9,
        BenchPart::Reflink,
        BenchPart::Quick,
    ];
    if own_parts.into_iter().any(|part| cli.wants(part)) {
        measure_own_programs(cli, &work, &mut add)?;
    }
    if cli.wants(BenchPart::Storage) {
        add(storage::measure_storage(&work, &cli.storage, cli.rounds)?);
    }
    for (part, name, goal) in WAITS {
        if cli.wants(part) {
            add(waits::measure_wait(
                name,
                goal,
                &cli.builder,
                &cli.firstboot,
                &cli.waits,
            )?);
        }
    }
    if cli.wants(BenchPart::Install) {
        add(install::measure_install()?);
    }
    report
        .machine
        .push(("load average after", report::load_averages()?));

    let json = report.to_json()?;
    files::write(&work.with_extension("json"), &json, 0o644)?;
    if cli.json {
        print!("{json}");
    }
    if cli.write_docs {
        report.update_file(Path::new("ci/bench-results.tsv"))?;
    }
    Ok(())
}

/// The parts that measure `cias-builder` and `cias-firstboot`.
fn measure_own_programs(
    cli: &Cli,
    work: &Path,
    add: &mut impl FnMut(Vec<Measurement>),
) -> Result<()> {
    let programs = ProgramsUnderTest::new(&cli.builder, &cli.firstboot, work)?;

    if cli.wants(BenchPart::Build) {
        let image = standin::cached_image(work)?;
        add(builds::measure_in_work_directory(
            &programs, &image, work, cli.rounds,
        )?);
        for file_system in builds::COPYING_FILE_SYSTEMS {
            let lines =
                builds::measure_on_file_system(file_system, &programs, &image, work, cli.rounds)?;
            add(lines);
        }
    }
    if cli.wants(BenchPart::Pve9) {
        let image = standin_pve9::cached_image(work)?;
        add(builds::measure_pve9(&programs, &image, work, cli.rounds)?);
    }
    if cli.wants(BenchPart::Reflink) {
        let image = standin::cached_image(work)?;
        for file_system in builds::REFLINK_FILE_SYSTEMS {
            let lines =
                builds::measure_on_file_system(file_system, &programs, &image, work, cli.rounds)?;
            add(lines);
        }
    }
    if cli.wants(BenchPart::Quick) {
        let image = standin::cached_image(work)?;
        add(quick::measure_quick_commands(&programs, &image, work)?);
    }
    Ok(())
}
