//! Gives every command that takes an ISO the same answer to one of another version.

use std::path::Path;

use anyhow::Result;
use cias_host::outcome::ErrorClass;

use crate::cli::Command;
use crate::commands::inspect::InspectMode;
use crate::commands::packages::args::PackagesCommand;
use crate::io::output;
use crate::source::family::OtherVersionIso;

/// Checks the ISOs of `command` before it runs. An ISO of another version is refused with a message
/// that names the version. If the command can still work with it, that message is only a note.
pub(crate) fn check_iso_versions(command: &Command) -> Result<()> {
    let takes_any_iso = matches!(command, Command::Diff(_) | Command::Write(_));

    for path in input_isos(command) {
        let Some(other) = OtherVersionIso::identify(path) else {
            continue;
        };
        if !takes_any_iso && !other.is_buildable {
            // `inspect --json` still prints its report, and then ends with the same message.
            if !reports_as_json(command) {
                return Err(ErrorClass::BadInput.error(other.message));
            }
            continue;
        }
        output::note(&other.message);
    }
    Ok(())
}

fn reports_as_json(command: &Command) -> bool {
    let Command::Inspect(args) = command else {
        return false;
    };
    args.json && matches!(args.mode(), Ok(InspectMode::Probe(_)))
}

/// The ISOs that `command` reads.
fn input_isos(command: &Command) -> Vec<&Path> {
    match command {
        Command::Init(args) => args.iso.as_deref().into_iter().collect(),
        Command::Check(args) => args.iso.as_deref().into_iter().collect(),
        Command::Match(args) => args.iso.as_deref().into_iter().collect(),
        Command::Build(args) => vec![&args.iso],
        Command::Inspect(args) => match args.mode() {
            Ok(InspectMode::Probe(iso) | InspectMode::Verify(iso, _) | InspectMode::Site(iso)) => {
                vec![iso]
            }
            Err(_) => Vec::new(),
        },
        Command::Packages(args) => match &args.command {
            PackagesCommand::Resolve(args) => vec![&args.iso],
            _ => Vec::new(),
        },
        Command::Diff(args) => vec![&args.before, &args.after],
        Command::Customize(args) => vec![&args.iso],
        Command::Reset(args) => vec![&args.iso],
        Command::Try(args) => vec![&args.iso],
        Command::Write(args) => vec![&args.iso],
        Command::Pxe(args) => args.iso.as_deref().into_iter().collect(),
        _ => Vec::new(),
    }
}
