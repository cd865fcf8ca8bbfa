//! The command `lab`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use cias_host::outcome::{ErrorClass, report_and_exit_code};
use clap::{Parser, Subcommand};
use lab::base::{self, ImageVariant};
use lab::context::{Lab, Scenario, ensure_image, run_directory};
use lab::demo::DemoRequest;
use lab::harness::install_run;
use lab::scenarios::all;
use lab::site::ProgramsUnderTest;
use lab::wait::{DeadlineMissed, scale_deadlines};

/// Builds a stand-in for the stock image and installs servers from it in QEMU
#[derive(Debug, Parser)]
#[command(name = "lab", version)]
struct Cli {
    /// Directory for caches and images
    #[arg(long, default_value = "target/lab", global = true)]
    work: PathBuf,
    /// The static program of the cluster's stand-ins
    #[arg(long, default_value = "target/bin/pve-standins", global = true)]
    standins: PathBuf,
    /// Copy what CIAS stores on the servers in containers to this new directory
    #[arg(long, value_name = "DIR", global = true)]
    record: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Makes the stand-in for the stock image and the C packages of its nodes, and prints its path
    Base {
        /// Put this tree of the stock installer on the image
        #[arg(long)]
        installer: Option<PathBuf>,
        /// The image of the scenarios with the services
        #[arg(long)]
        services: bool,
        /// The image of Proxmox VE 9
        #[arg(long, conflicts_with = "services")]
        pve9: bool,
    },
    /// Makes what scenarios begin with, unless it is cached: the image, and a server installed from
    /// it
    Prepare {
        /// For the scenarios with the services
        #[arg(long)]
        services: bool,
        /// For the scenarios in containers, on both platforms
        #[arg(long, conflicts_with = "services")]
        containers: bool,
        #[command(flatten)]
        program_args: ProgramArgs,
    },
    /// Follows the README, installs a server from that ISO, forms a cluster of three, and has a VM
    /// outlive its node
    Run {
        /// Run on Proxmox VE 9
        #[arg(long)]
        pve9: bool,
        #[command(flatten)]
        program_args: ProgramArgs,
    },
    /// Starts a cluster of three in containers, and keeps it up until Ctrl-C
    Cluster {
        /// Run on Proxmox VE 9
        #[arg(long)]
        pve9: bool,
        /// Use Ceph as the shared storage
        #[arg(long, requires = "pve9")]
        ceph: bool,
        #[command(flatten)]
        program_args: ProgramArgs,
    },
    #[command(flatten)]
    Control(DemoRequest),
    /// Runs scenarios: names, `all`, or `list`
    Test {
        /// Names of scenarios
        #[arg(required = true)]
        names: Vec<String>,
        /// Run scenarios in containers on Proxmox VE 9
        #[arg(long)]
        pve9: bool,
        /// How many times slower than a quick machine this one is; deadlines grow by this factor
        #[arg(long, default_value_t = 1.0)]
        slower: f64,
        #[command(flatten)]
        program_args: ProgramArgs,
    },
    /// Has the Master of a cluster in containers fail under load, round after round
    Soak(SoakArgs),
    /// The same as `soak --timed`
    SoakNodes(SoakArgs),
    /// Cuts the power of whole nodes in containers, and checks that no flushed write is lost
    PowerCuts {
        #[command(flatten)]
        options: lab::power_cuts::PowerCutOptions,
        /// Run on Proxmox VE 9
        #[arg(long)]
        pve9: bool,
        /// How many times slower than a quick machine this one is; deadlines grow by this factor
        #[arg(long, default_value_t = 1.0)]
        slower: f64,
        #[command(flatten)]
        program_args: ProgramArgs,
    },
    /// Forms a large cluster in containers that loses its Master and does a maintenance, and prints
    /// the time of forming and the storage's pauses
    ManyNodes {
        #[command(flatten)]
        options: lab::many_nodes::ManyNodesOptions,
        /// Run on Proxmox VE 9
        #[arg(long)]
        pve9: bool,
        /// How many times slower than a quick machine this one is; deadlines grow by this factor
        #[arg(long, default_value_t = 1.0)]
        slower: f64,
        #[command(flatten)]
        program_args: ProgramArgs,
    },
    /// Runs whole nodes in containers under random faults and operator commands, and checks that no
    /// guest is harmed
    Nemesis {
        #[command(flatten)]
        options: lab::nemesis::NemesisOptions,
        /// Run on Proxmox VE 9
        #[arg(long)]
        pve9: bool,
        /// How many times slower than a quick machine this one is; deadlines grow by this factor
        #[arg(long, default_value_t = 1.0)]
        slower: f64,
        #[command(flatten)]
        program_args: ProgramArgs,
    },
    /// Times what users of Proxmox VE 9 wait for, beside its baselines, and prints JSON for `ci/bench`
    Waits {
        #[command(flatten)]
        options: lab::waits::WaitOptions,
        #[command(flatten)]
        program_args: ProgramArgs,
    },
    /// Uses a throw-away cluster over ssh as its administrator would, and checks that its guests
    /// keep every confirmed block
    #[command(after_help = lab::exercise::HELP)]
    Exercise(lab::exercise::ExerciseOptions),
    /// Runs scenarios, soak faults and long checks, several at a time, and prints a table
    Ci(lab::ci::CiOptions),
}

#[derive(Debug, clap::Args)]
struct SoakArgs {
    #[command(flatten)]
    options: lab::soak::SoakOptions,
    /// Run on Proxmox VE 9
    #[arg(long)]
    pve9: bool,
    /// Use Debian 12's MooseFS 3.0 and keepalived instead of the shipped ones
    #[arg(long, conflicts_with = "pve9")]
    host_moosefs: bool,
    /// How many times slower than a quick machine this one is; deadlines grow by this factor
    #[arg(long, default_value_t = 1.0)]
    slower: f64,
    #[command(flatten)]
    program_args: ProgramArgs,
}

#[derive(Debug, clap::Args)]
struct ProgramArgs {
    /// Put this tree of the stock installer on the image
    #[arg(long)]
    installer: Option<PathBuf>,
    /// The cias-builder to test
    #[arg(long, default_value = "target/bin/cias-builder")]
    builder: PathBuf,
    /// The static cias-firstboot to test
    #[arg(long, default_value = "target/bin/cias-firstboot")]
    firstboot: PathBuf,
    /// A tar archive of Proxmox VE's real programs, which servers in containers get instead of
    /// the stand-ins
    #[arg(long, value_name = "ARCHIVE")]
    proxmox: Option<PathBuf>,
}

/// Upper bound for how many times slower than a quick one a machine of CI may be.
const MAX_SLOWDOWN: f64 = 5.0;

fn main() -> ExitCode {
    let cli = Cli::parse();
    report_and_exit_code(match cli.record.clone() {
        Some(directory) => lab::recorder::record_during(&directory, || run(cli)),
        None => run(cli),
    })
}

fn run(cli: Cli) -> Result<()> {
    let factory = |program_args| LabFactory::new(&cli.work, &cli.standins, program_args);

    match cli.command {
        Command::Base {
            installer,
            services,
            pve9,
        } => build_base(&base::BaseOptions {
            work: cli.work,
            installer,
            standins: cli.standins,
            variant: if pve9 {
                ImageVariant::Pve9
            } else {
                variant(services)
            },
        }),
        Command::Prepare {
            containers: true,
            program_args,
            ..
        } => prepare_containers(&factory(program_args)?),
        Command::Prepare {
            services,
            program_args,
            ..
        } => {
            // This installation is what measures the machine's speed, so assume the worst.
            scale_deadlines(MAX_SLOWDOWN);
            let lab = factory(program_args)?.lab(variant(services))?;
            println!("{}", install_run::ensure_installation(&lab)?.display());
            Ok(())
        }
        // A demo has no reason to give up on a slow machine.
        Command::Run { pve9, program_args } => {
            lab::demo::run_tour(&factory(program_args)?.rack_lab(pve9, MAX_SLOWDOWN)?)
        }
        Command::Cluster {
            pve9,
            ceph,
            program_args,
        } => {
            let lab = factory(program_args)?.rack_lab(pve9, MAX_SLOWDOWN)?;
            lab::demo::run_cluster(&lab, &cli.work, ceph)
        }
        Command::Control(request) => lab::demo::send_request(&cli.work, &request),
        Command::Test { names, .. } if names == ["list"] => {
            list_scenarios();
            Ok(())
        }
        Command::Test {
            names,
            pve9,
            slower,
            program_args,
        } => {
            scale_deadlines(slower);
            let scenarios = select_scenarios(&names, pve9)?;
            run_scenarios(&factory(program_args)?, &scenarios)
        }
        Command::Soak(args) => soak(args, factory),
        Command::SoakNodes(mut args) => {
            args.options.timed = true;
            soak(args, factory)
        }
        Command::PowerCuts {
            options,
            pve9,
            slower,
            program_args,
        } => lab::power_cuts::run(&factory(program_args)?.rack_lab(pve9, slower)?, &options),
        Command::ManyNodes {
            options,
            pve9,
            slower,
            program_args,
        } => lab::many_nodes::run(&factory(program_args)?.rack_lab(pve9, slower)?, &options),
        Command::Nemesis { options, .. } if options.dry_run => {
            print!("{}", options.schedules());
            Ok(())
        }
        Command::Nemesis {
            options,
            pve9,
            slower,
            program_args,
        } => {
            let lab_options = repeated_options(pve9, slower, &program_args);
            let lab = factory(program_args)?.rack_lab(pve9, slower)?;
            lab::nemesis::run(&lab, &options, &lab_options)
        }
        Command::Waits {
            options,
            program_args,
        } => lab::waits::run(
            &factory(program_args)?.rack_lab(true, MAX_SLOWDOWN)?,
            &options,
        ),
        Command::Exercise(options) => lab::exercise::run(&options),
        Command::Ci(options) => lab::ci::run(&options, &cli.work),
    }
}

fn build_base(options: &base::BaseOptions) -> Result<()> {
    let base = base::shipped::compile_during(options.variant, || ensure_image(options))?;
    println!("{}", base.iso.display());
    Ok(())
}

fn soak(args: SoakArgs, factory: impl Fn(ProgramArgs) -> Result<LabFactory>) -> Result<()> {
    scale_deadlines(args.slower);
    let variant = if args.pve9 {
        ImageVariant::Pve9
    } else if args.host_moosefs {
        ImageVariant::OwnStorage
    } else {
        ImageVariant::Services
    };
    lab::soak::run(&factory(args.program_args)?.lab(variant)?, &args.options)
}

fn prepare_containers(factory: &LabFactory) -> Result<()> {
    scale_deadlines(MAX_SLOWDOWN);
    for variant in [ImageVariant::Services, ImageVariant::Pve9] {
        let disks = lab::rack::image::ensure(&factory.lab(variant)?)?;
        println!("{}", disks.display());
    }
    Ok(())
}

fn list_scenarios() {
    for scenario in all() {
        println!("{:22} {}", scenario.name, scenario.description);
    }
}

fn variant(services: bool) -> ImageVariant {
    if services {
        ImageVariant::Services
    } else {
        ImageVariant::Plain
    }
}

/// The options that the command which repeats a run of the nemesis must have.
fn repeated_options(pve9: bool, slower: f64, program_args: &ProgramArgs) -> String {
    let platform = if pve9 { " --pve9" } else { "" };
    let firstboot = program_args.firstboot.display();
    format!("{platform} --slower {slower} --firstboot {firstboot}")
}

/// What each [`Lab`] is made from; an image is only built when the first scenario needs it.
struct LabFactory {
    options: base::BaseOptions,
    programs: ProgramsUnderTest,
    real_programs: Option<PathBuf>,
}

impl LabFactory {
    fn new(work: &Path, standins: &Path, program_args: ProgramArgs) -> Result<Self> {
        let work = std::path::absolute(work).context("finding the work directory")?;
        for program in [&program_args.builder, &program_args.firstboot] {
            if !program.exists() {
                return Err(ErrorClass::MissingTool.error(format!(
                    "{} is missing: run `ci/test`, or build it and name it with an option",
                    program.display()
                )));
            }
        }

        let programs = ProgramsUnderTest {
            builder: std::path::absolute(program_args.builder).context("finding the builder")?,
            firstboot: std::path::absolute(program_args.firstboot)
                .context("finding the node's program")?,
        };
        let installer = program_args.installer;
        let standins = standins.to_owned();
        let options = base::BaseOptions {
            work,
            installer,
            standins,
            variant: ImageVariant::Plain,
        };
        Ok(Self {
            options,
            programs,
            real_programs: program_args.proxmox,
        })
    }

    fn directory(&self) -> PathBuf {
        self.options.work.join("run")
    }

    /// The lab for whole nodes in containers, on a machine that is so much `slower`.
    fn rack_lab(&self, pve9: bool, slower: f64) -> Result<Lab> {
        scale_deadlines(slower);
        self.lab(if pve9 {
            ImageVariant::Pve9
        } else {
            ImageVariant::Services
        })
    }

    fn lab(&self, variant: ImageVariant) -> Result<Lab> {
        let base_options = base::BaseOptions {
            variant,
            ..self.options.clone()
        };
        Ok(Lab {
            directory: run_directory(&base_options),
            base: ensure_image(&base_options)?,
            base_options,
            programs: self.programs.clone(),
            real_programs: self.real_programs.clone(),
        })
    }
}

fn select_scenarios(names: &[String], pve9: bool) -> Result<Vec<Scenario>> {
    let available: Vec<Scenario> = if pve9 {
        lab::scenarios::on_pve9().collect()
    } else {
        all().copied().collect()
    };

    let mut list = Vec::new();
    for name in names {
        let before = list.len();
        list.extend(
            available
                .iter()
                .filter(|scenario| name == "all" || name == scenario.name),
        );
        if list.len() == before {
            let known: Vec<&str> = available.iter().map(|scenario| scenario.name).collect();
            return Err(ErrorClass::Usage.error(format!(
                "found the scenario {name}, wanted one of: all, {}",
                known.join(", ")
            )));
        }
    }
    Ok(list)
}

fn run_scenarios(factory: &LabFactory, list: &[Scenario]) -> Result<()> {
    let mut failed = Vec::new();
    for scenario in list {
        // Built once, then taken from the cache.
        let lab = factory.lab(scenario.image)?;
        let mut result = scenario.run(&lab);

        let missed_deadline = result.as_ref().err().and_then(|error| {
            error
                .downcast_ref::<DeadlineMissed>()
                .map(ToString::to_string)
        });
        if let Some(reason) = missed_deadline
            && std::env::var_os("CI").is_some()
        {
            println!("FLAKY {}: {reason}", scenario.name);
            result = scenario.run(&lab);
        }

        if let Err(error) = result {
            eprintln!("lab: {}: FAILED: {error:#}", scenario.name);
            failed.push(scenario.name);
        }
    }

    println!(
        "{} passed, {} failed",
        list.len() - failed.len(),
        failed.len()
    );
    anyhow::ensure!(
        failed.is_empty(),
        "failed: {}: their consoles are below {}",
        failed.join(", "),
        factory.directory().display()
    );
    Ok(())
}
