//! Every command, option, value, example and exit code of the released docs/reference/cli.md still
//! exists.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;

use cias_host::outcome::{EXIT_CODES_HELP, ErrorClass};
use clap::error::ErrorKind;
use clap::{Arg, Command, CommandFactory, Parser};

use crate::release;

/// A program's clap definition, with its global options propagated to its commands.
fn program(name: &str) -> Command {
    let mut program = match name {
        "cias-builder" => cias_builder::cli::Cli::command(),
        "cias" => cias_firstboot::cli::Cli::command(),
        other => panic!("no program {other}"),
    };
    program.build();
    program
}

/// The definition of a command such as `cias enrol open`, by its name or an alias.
fn find(words: &str) -> Option<Command> {
    let mut words = words.split(' ');
    let program = program(words.next()?);
    words.try_fold(program, |command, word| {
        command.find_subcommand(word).cloned()
    })
}

/// An option by its name or an alias, including hidden ones.
fn option<'c>(command: &'c Command, name: &str) -> Option<&'c Arg> {
    command.get_arguments().find(|argument| {
        let others = argument.get_all_aliases().unwrap_or_default();
        argument.get_long() == Some(name) || others.contains(&name)
    })
}

/// How `--option VALUE` or `<ARGUMENT>` has changed incompatibly, if it has.
fn lost(command: &Command, usage: &str, allowed: &str) -> Option<String> {
    let Some(long) = usage.strip_prefix("--") else {
        return command
            .get_positionals()
            .next()
            .is_none()
            .then(|| format!("{usage} is gone"));
    };
    let (long, value) = long
        .split_once(' ')
        .map_or((long, None), |(long, value)| (long, Some(value)));
    let Some(argument) = option(command, long) else {
        return Some(format!("--{long} is gone"));
    };
    if argument.get_action().takes_values() != value.is_some() {
        return Some(format!("--{long} takes a value, or takes none any more"));
    }
    let values = argument.get_possible_values();
    let is_known = |value: &str| values.iter().any(|known| known.matches(value, false));
    let unknown = allowed.split_whitespace().find(|value| !is_known(value))?;
    Some(format!("--{long} does not take {unknown:?} any more"))
}

/// The exit codes that a help names.
fn exit_codes(command: &Command) -> BTreeSet<u8> {
    let help = command
        .get_after_long_help()
        .or(command.get_after_help())
        .unwrap()
        .to_string();
    let (_, codes) = help.split_once("Exit codes: ").unwrap();
    let codes = codes.split("\n\n").next().unwrap();
    codes
        .split([';', ','])
        .filter_map(|piece| piece.split_whitespace().next()?.parse().ok())
        .collect()
}

/// Checks that the command line parses.
fn is_taken(line: &str) -> Result<(), String> {
    let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
    let result = if line.starts_with("cias-builder ") {
        cias_builder::cli::Cli::try_parse_from(words).map(drop)
    } else {
        cias_firstboot::cli::Cli::try_parse_from(cias_firstboot::cli::expand_script_name(words))
            .map(drop)
    };
    match result {
        Err(error) if error.kind() != ErrorKind::DisplayHelp => Err(format!("{line}: {error}")),
        _ => Ok(()),
    }
}

#[test]
fn every_documented_command_option_and_exit_code_is_as_it_was() {
    let text = fs::read_to_string(release::fixtures_dir().join("commands.txt")).unwrap();
    let mut lost_ones = Vec::new();
    for line in text.lines() {
        let fields: Vec<&str> = line.split(" | ").collect();
        let Some(command) = find(fields[0]) else {
            lost_ones.push(format!("{} is gone", fields[0]));
            continue;
        };
        let found = match fields[1..] {
            ["takes", usage] => lost(&command, usage, ""),
            ["takes", usage, allowed] => lost(&command, usage, allowed),
            ["for example", line] => is_taken(line).err(),
            ["ends with", codes] => {
                let today = exit_codes(&command);
                let codes = codes
                    .split(' ')
                    .filter(|code| !today.contains(&code.parse().unwrap()));
                let gone: Vec<&str> = codes.collect();
                (!gone.is_empty())
                    .then(|| format!("the exit codes {gone:?} are not documented any more"))
            }
            _ => panic!("commands.txt: {line}"),
        };
        lost_ones.extend(found.map(|found| format!("{}: {found}", fields[0])));
    }
    assert!(lost_ones.is_empty(), "{lost_ones:#?}");
    assert!(text.lines().count() > 700, "the list is not whole");
}

#[test]
fn exit_codes_mean_what_they_meant() {
    for (class, code, word) in [
        (ErrorClass::Failed, 1, "failed"),
        (ErrorClass::Usage, 2, "usage"),
        (ErrorClass::BadInput, 3, "bad input"),
        (ErrorClass::MissingTool, 4, "missing tool"),
        (ErrorClass::Refused, 5, "refused for safety"),
        (ErrorClass::TryLater, 6, "try later"),
        (ErrorClass::Interrupted, 130, "interrupted"),
    ] {
        assert_eq!(class as u8, code, "{class:?}");
        assert!(
            EXIT_CODES_HELP
                .replace('\n', " ")
                .contains(&format!("{code} {word}")),
            "{EXIT_CODES_HELP}"
        );
    }
}

#[test]
fn each_earlier_name_of_the_program_still_works() {
    for (typed, wanted) in [
        ("/data/cias/dlll_cias-setup.sh", "Setup { site: None,"),
        (
            "dlll_cias-setup.sh site.toml",
            "Setup { site: Some(\"site.toml\"),",
        ),
        (
            "dlll_cias-setup.sh --yes --keep-file",
            "yes: true, keep_file: true",
        ),
        ("dlll_cias-switch_to_master.sh", "Switch"),
        ("dlll_cias-swtich_to_master.sh", "Switch"),
        ("keepalived_to_master.sh", "Promote"),
        ("/usr/sbin/cias-firstboot status", "Status("),
        ("/usr/sbin/cias status --json", "Status("),
        // Boot scripts, cron, keepalived and the installer of the release call these.
        ("cias-firstboot end-services", "EndServices"),
        ("cias-firstboot check-master", "CheckMaster {"),
        ("cias-firstboot export-vms", "ExportVms"),
        ("cias-firstboot backup-gateway", "BackupGateway {"),
        ("cias-firstboot install", "Install"),
        ("cias-firstboot preinstall --dry-run", "Preinstall {"),
        (
            "cias-firstboot postinstall --target /target",
            "Postinstall {",
        ),
    ] {
        let words = cias_firstboot::cli::expand_script_name(typed.split(' ').map(OsString::from));
        let cli = cias_firstboot::cli::Cli::try_parse_from(words)
            .unwrap_or_else(|error| panic!("{typed}: {error}"));
        let found = format!("{:?}", cli.command);
        assert!(found.contains(wanted), "{typed}: {found}");
    }
}
