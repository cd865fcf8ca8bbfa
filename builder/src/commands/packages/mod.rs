//! `cias-builder packages`: finds and downloads the extra packages that `build --packages` adds.

pub mod apt;
pub mod args;
pub mod fetch;
pub mod index;
pub mod init;
pub mod resolve;
pub mod shipped;

use anyhow::Result;
use args::{PackagesArgs, PackagesCommand};
use cias_host::interrupt::Interrupt;

use crate::io::output;
use crate::io::progress::Progress;

/// Runs a command of `cias-builder packages`.
pub fn run(args: PackagesArgs) -> Result<()> {
    match args.command {
        PackagesCommand::Init(args) => init::run(&args),
        PackagesCommand::Resolve(args) => {
            let report = resolve::resolve(&args.file, &args.iso, &Interrupt::install()?)?;
            for note in report.notes() {
                output::note(&note);
            }
            if args.json {
                output::print_json(&report)
            } else {
                output::print_text(&report.to_text())
            }
        }
        PackagesCommand::Storage(args) => shipped::write_packages(&args),
        PackagesCommand::Fetch(args) => {
            let request = fetch::FetchRequest {
                packages: args.file,
                out: args.out,
                cache: args.cache,
                force: args.force,
            };
            let report = fetch::fetch(&request, Progress::new(), &Interrupt::install()?)?;
            if args.json {
                return output::print_json(&report);
            }
            let fetch::FetchReport {
                out,
                packages,
                downloaded,
                bytes,
            } = report;
            output::print_text(&format!(
                "{out}: {packages} packages, {bytes} bytes, {downloaded} downloaded now\n"
            ))
        }
    }
}
