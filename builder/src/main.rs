//! The command `cias-builder`.

use anyhow::Result;
use cias_builder::build::{self, Request};
use cias_builder::cli::{BuildArgs, Cli, Command, InspectArgs, Inspection};
use cias_builder::progress::Progress;
use cias_builder::{audit, inspect, output, stream};
use cias_firstboot::host::interrupt::Interrupt;
use cias_firstboot::host::outcome::{self, conclude};
use cias_firstboot::site;
use clap::Parser;
use std::path::Path;
use std::process::ExitCode;

/// The allocator of musl maps and unmaps memory for each package that is read, which stalls all other threads.
#[global_allocator]
static ALLOCATOR: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

fn main() -> ExitCode {
    let cli = outcome::parsed(Cli::try_parse());
    conclude(run(cli.command))
}

fn run(command: Command) -> Result<()> {
    cias_builder::family::check_iso_versions(&command)?;

    match command {
        Command::Init(args) => cias_builder::init::init(&args),
        Command::Check(args) => cias_builder::check::check(&args),
        Command::Build(args) => run_build(args),
        Command::Packages(args) => cias_builder::packages::packages(args),
        Command::GatewayImage(args) => cias_builder::gateway::gateway_image(&args),
        Command::NodeProgram(args) => cias_builder::node_program::node_program(&args),
        Command::Match(args) => cias_builder::forecast::forecast(&args),
        Command::Diff(args) => cias_builder::diff::diff(&args),
        Command::Customize(args) => cias_builder::customize::customize(&args),
        Command::Reset(args) => cias_builder::reset::reset(&args),
        Command::Write(args) => cias_builder::write::write(&args),
        Command::Pxe(args) => cias_builder::pxe::pxe(&args),
        Command::Completions(args) => cias_builder::completions::completions(&args),
        Command::Inspect(args) => run_inspect(&args),
    }
}

fn run_build(args: BuildArgs) -> Result<()> {
    if stream::is_meant(&args.out) {
        stream::check(args.json)?;
    }
    let request = Request {
        iso: args.iso,
        site: args.site,
        out: args.out,
        packages: args.packages,
        without: args.without,
        mirror: args.mirror,
        gateway: args.gateway,
        kernel_args: args.kernel_args,
        sha256: args.sha256,
        force: args.force,
        firstboot: args.firstboot,
    };
    let report = build::build(&request, Progress::new(), &Interrupt::install()?)?;
    for warning in &report.warnings {
        eprintln!("note: {warning}");
    }
    for limitation in &report.limitations {
        eprintln!("warning: {limitation}");
    }
    if args.json {
        return output::json(&report);
    }
    let build::Report {
        out,
        bytes,
        build_id,
        ..
    } = &report;
    let packages = match report.packages {
        0 if request.packages.is_empty() => String::new(),
        count => format!("packages added: {count}, "),
    };
    let gateway = if report.gateway {
        format!("with the gateway VM, fits on a {}, ", report.medium)
    } else {
        String::new()
    };
    let shipped = match report.shipped.as_slice() {
        [] => String::new(),
        names => format!("with {}, ", names.join(" + ")),
    };
    let line = format!("{out}: {bytes} bytes, {shipped}{packages}{gateway}build {build_id}\n");
    if stream::is_meant(&request.out) {
        eprint!("{line}");
        return Ok(());
    }
    output::text(&line)
}

fn run_inspect(args: &InspectArgs) -> Result<()> {
    match args.wanted()? {
        Inspection::Probe(iso) => run_probes(args, iso),
        Inspection::Verify(iso, site) => run_audit(args, iso, site),
        Inspection::Site(iso) => {
            let report = inspect::site(iso)?;
            if args.json {
                output::json(&report)
            } else {
                output::text(&report.site_toml)
            }
        }
    }
}

fn run_probes(args: &InspectArgs, iso: &Path) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let report = interrupt.at_once(|| {
        inspect::inspect(
            iso,
            &args.packages,
            &args.without,
            args.sha256.as_deref(),
            Progress::new(),
            &interrupt,
        )
    })?;
    if args.json {
        output::json(&report)?;
    } else {
        output::text(&report.text())?;
    }
    report.require_usable(iso)
}

fn run_audit(args: &InspectArgs, iso: &Path, site: Option<&Path>) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let report = interrupt.at_once(|| {
        let loaded = site.map(site::load).transpose()?;
        let key = loaded
            .as_ref()
            .map(|loaded| loaded.site.secrets.key.as_str());
        audit::audit(iso, key, Progress::new(), &interrupt)
    })?;
    if args.json {
        return output::json(&report);
    }
    let audit::Report {
        build_id,
        builder,
        added,
        vendor_files,
        ..
    } = &report;
    output::text(&format!(
        "{}: intact, build {build_id} of {builder}, {added} files added to {vendor_files} of the vendor's\n",
        iso.display()
    ))
}
