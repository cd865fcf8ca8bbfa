//! The command `cias-builder`.

use std::process::ExitCode;

use cias_builder::cli::{self, Cli};
use cias_builder::io::progress;
use cias_host::logging;
use cias_host::outcome::{self, report_and_exit_code};
use clap::Parser;

/// The allocator of musl maps and unmaps memory for each package that is read, which stalls all
/// other threads.
#[global_allocator]
static ALLOCATOR: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

fn main() -> ExitCode {
    let cli = outcome::parsed_or_exit(Cli::try_parse());
    logging::init("", cli.verbosity);
    progress::keep_bars_apart_from_messages();
    report_and_exit_code(cli::run(cli))
}
