//! The program's entry point, which this package's binary shares with the one that `cargo install`
//! puts beside the builder.

use std::process::ExitCode;

use cias_host::logging::Verbosity;
use cias_host::system::Sysroot;
use cias_host::{crash, logging, outcome, startup};
use cias_machine::install::netboot;

use crate::cli::{self, commands};

const LOG_PREFIX: &str = "cias: ";

pub fn main() -> ExitCode {
    // This comes before the startup check, which needs things that do not exist so early in a boot.
    if netboot::is_netboot_init(std::env::args_os().next().as_deref()) {
        logging::init(LOG_PREFIX, Verbosity::default());
        netboot::start();
    }
    if let Err(error) = startup::check_environment() {
        return outcome::report_and_exit_code(Err(error));
    }

    let arguments = cli::expand_script_name(std::env::args_os());
    let command_line = outcome::parsed_or_exit(cli::parse(&arguments));
    logging::init(LOG_PREFIX, command_line.verbosity);
    crash::report_panics(&Sysroot::new(&command_line.root));
    outcome::report_and_exit_code(commands::dispatch(command_line))
}
