//! Generates docs/reference/cli.md and the man pages from the programs' help.

use std::collections::BTreeSet;

use cias_host::outcome::EXIT_CODES_HELP;
use clap::{Command, CommandFactory};

use crate::drift;

/// Each program with its section of the manual.
fn programs() -> [(Command, &'static str); 2] {
    let built = |command: Command| {
        let mut command = command.term_width(80).disable_help_subcommand(true);
        command.build();
        command
    };
    [
        (built(cias_builder::cli::Cli::command()), "1"),
        (built(cias_firstboot::cli::Cli::command()), "8"),
    ]
}

/// The commands whose examples cannot run on a single simulated node, each with the reason.
const NOT_RUN: &[(&str, &str)] = &[
    ("cias backup-gateway", "needs MooseFS"),
    ("cias chunkserver-auth", "needs a cluster"),
    ("cias demote", "changes the routes of a Master"),
    ("cias end-services", "stops a node's storage"),
    ("cias disk", "needs a node with data disks"),
    ("cias enrol", "needs a cluster"),
    ("cias export-vms", "needs a cluster"),
    ("cias notify", "sends a mail"),
    ("cias promote", "changes the routes of a Master"),
    ("cias setup", "needs a server that was installed by hand"),
    ("cias start-over", "reboots the server"),
    ("cias switch", "needs a cluster"),
    ("cias dead", "needs a cluster"),
    ("cias thaw", "needs a cluster"),
    ("cias doctor", "needs a cluster"),
    ("cias hook", "needs a cluster"),
    ("cias leave", "needs a cluster"),
    ("cias maintenance", "needs a cluster"),
    ("cias rebuild", "needs a cluster"),
    ("cias bundle", "needs a cluster"),
    ("cias recover", "needs a cluster"),
    ("cias remove", "needs a cluster"),
    ("cias repair", "needs a cluster"),
    ("cias revert", "needs a cluster"),
    ("cias rotate", "needs a cluster"),
    ("cias site", "needs a cluster"),
    ("cias update", "needs a cluster"),
    ("cias upgrade", "needs a cluster"),
    ("cias watch", "needs a cluster"),
    ("cias gateway", "needs a site with a gateway"),
    ("cias status-page", "runs until it is ended"),
    ("cias witness", "runs until it is ended"),
    ("cias-builder apply", "needs a cluster"),
    ("cias-builder gateway-image", "needs a mirror"),
    ("cias-builder match", "needs the facts of a machine"),
    ("cias-builder packages", "needs a mirror"),
    (
        "cias-builder pxe",
        "needs an ISO with a site, and a network",
    ),
    ("cias-builder try", "needs an ISO that boots"),
    ("cias-builder watch", "needs a cluster"),
    ("cias-builder write", "overwrites a disk"),
];

/// `program` and all its subcommands, except the hidden ones.
fn visible_commands(program: &Command) -> Vec<&Command> {
    let shown = program
        .get_subcommands()
        .filter(|command| !command.is_hide_set());
    std::iter::once(program)
        .chain(shown.flat_map(visible_commands))
        .collect()
}

/// Splits a command's long help into the text and the examples.
fn help_and_examples(command: &Command) -> (String, Option<String>) {
    let help = command.clone().render_long_help().to_string();
    let help = help
        .lines()
        .map(|line| line.trim_end().to_owned() + "\n")
        .collect::<String>();

    match help.split_once("\nExamples:\n") {
        None => (help, None),
        Some((help, examples)) => {
            let lines = examples
                .lines()
                .map(|line| line.strip_prefix("  ").unwrap_or(line).to_owned() + "\n");
            (help.to_owned(), Some(lines.collect()))
        }
    }
}

/// Splits clap's trailing text into the sections EXIT STATUS and EXAMPLES. Examples keep their line
/// breaks.
fn add_man_headings(page: &str) -> String {
    let page = page.replace(".SH EXTRA\nExit codes: ", ".SH \"EXIT STATUS\"\n");
    match page.split_once("\n\nExamples:\n") {
        None => page,
        Some((page, examples)) => {
            format!("{page}\n.SH EXAMPLES\n.nf\n{}\n.fi\n", examples.trim_end())
        }
    }
}

#[test]
fn the_reference_matches_the_help() {
    let mut text = "# The command lines\n\n\
        This page and the [man pages](../man) are generated from `--help`. `cias-builder` runs on your workstation, and `cias` on\n\
        a node, where `cias-firstboot` is the same program.\n"
        .to_owned();

    for (program, _) in programs() {
        for command in visible_commands(&program) {
            let name = command.get_bin_name().unwrap_or(command.get_name());
            let level = "#".repeat(2 + name.matches(' ').count());
            let is_skipped = NOT_RUN.iter().any(|(prefix, _)| name.starts_with(prefix));
            let fence = if is_skipped { "sh not-run" } else { "sh" };
            let (help, examples) = help_and_examples(command);
            let examples = examples.map_or(String::new(), |examples| {
                format!("\n```{fence}\n{examples}```\n")
            });

            let help = help.trim_end();
            let section = format!("\n{level} {name}\n\n```text\n{help}\n```\n");
            text.push_str(&section);
            text.push_str(&examples);
        }
    }

    drift::assert_up_to_date("docs/reference/cli.md", &text);
}

#[test]
fn the_man_pages_match_the_help() {
    let mut pages = BTreeSet::new();
    for (program, section) in programs() {
        for command in visible_commands(&program) {
            let name = command
                .get_bin_name()
                .unwrap_or(command.get_name())
                .replace(' ', "-");
            let page = format!("{name}.{section}");
            let man = clap_mangen::Man::new(command.clone())
                .title(name)
                .section(section)
                .source(format!("CIAS {}", env!("CARGO_PKG_VERSION")))
                .manual("CIAS");

            let mut text = Vec::new();
            man.render(&mut text).unwrap();
            drift::assert_up_to_date(
                &format!("docs/man/{page}"),
                &add_man_headings(&String::from_utf8(text).unwrap()),
            );
            pages.insert(page);
        }
    }

    let found = std::fs::read_dir(drift::root().join("docs/man")).unwrap();
    let found: BTreeSet<String> = found
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    assert_eq!(
        found, pages,
        "docs/man does not have exactly one page for each command: remove or generate the others"
    );
}

#[test]
fn every_command_has_help_exit_codes_and_examples() {
    for (program, _) in programs() {
        assert!(
            program
                .get_after_help()
                .is_some_and(|text| text.to_string() == EXIT_CODES_HELP)
        );

        for command in visible_commands(&program) {
            let name = command.get_bin_name().unwrap_or(command.get_name());
            let (help, examples) = help_and_examples(command);
            assert!(
                command.get_about().is_some() && help.contains("\nExit codes: 0 "),
                "{name}"
            );
            assert_eq!(
                examples.is_some(),
                name.contains(' '),
                "{name}: every subcommand needs examples, and the program itself has none"
            );

            for line in help
                .lines()
                .chain(examples.iter().flat_map(|text| text.lines()))
            {
                assert!(
                    line.chars().count() <= 80,
                    "{name}: wider than 80 columns: {line}"
                );
            }

            for argument in command
                .get_arguments()
                .filter(|argument| !argument.is_hide_set())
            {
                assert!(
                    argument.get_help().is_some(),
                    "{name}: {} has no help",
                    argument.get_id()
                );
            }
        }
    }
}
