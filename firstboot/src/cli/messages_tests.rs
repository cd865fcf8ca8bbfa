//! A person types what a message says, so that each command in one is there, on the node or where the message says it is.


use clap::CommandFactory;
use clap::error::ErrorKind;

use super::Cli;
use cias_host::testing::sources::product_sources;

/// What the boot scripts of the target know, of those that messages name (docs/facts.md 16, 17).
const ACTIONS: [(&str, &[&str]); 6] = [
    ("cman", &["start", "stop"]),
    ("keepalived", &["start", "stop", "restart", "reload"]),
    ("postfix", &["start", "stop", "restart", "reload", "status"]),
    ("pve-cluster", &["start", "stop", "restart", "status"]),
    ("pve-manager", &["start", "stop"]),
    ("rgmanager", &["start", "stop"]),
];

/// Programs of the workstation. A message that has a person run one of them says where, or only tells what it is that one makes.
const ELSEWHERE: [&str; 2] = ["cias-builder", "openssl"];

/// Why the command in `quoted`, which stands between these two texts, cannot be run as it is.
fn fault(before: &str, quoted: &str, after: &str) -> Option<String> {
    let words = quoted
        .split_whitespace()
        .filter(|word| !["\\", "//!", "///", "//"].contains(word));
    let words: Vec<&str> = words
        .map(|word| if word.contains('{') { "x" } else { word })
        .collect();
    match words[..] {
        ["cias" | "cias-firstboot", _, ..] => {
            let error = Cli::command().try_get_matches_from(&words).err()?;
            let is_there = [
                ErrorKind::MissingRequiredArgument,
                ErrorKind::MissingSubcommand,
                ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand,
                ErrorKind::DisplayHelp,
            ];
            (!is_there.contains(&error.kind())).then(|| error.to_string())
        }
        ["service", name, action] if name != "x" => {
            let known = ACTIONS.iter().find(|(known, _)| *known == name);
            let is_there = known.is_some_and(|(_, actions)| actions.contains(&action));
            (!is_there).then(|| format!("the boot script of {name} knows no {action}"))
        }
        [program, _, ..] if ELSEWHERE.contains(&program) => {
            let is_told = before.ends_with("as ") || after.starts_with(" on your workstation");
            (!is_told).then(|| format!("{program} is on no node"))
        }
        _ => None,
    }
}

/// All faults of a text with commands between backquotes.
fn faults(text: &str) -> Vec<String> {
    let parts: Vec<&str> = text.split('`').collect();
    let found = parts.windows(3).filter_map(|part| {
        fault(part[0], part[1], part[2]).map(|fault| format!("`{}`: {fault}", part[1]))
    });
    found.collect()
}

#[test]
fn a_command_that_is_not_there_is_seen() {
    for (text, wanted) in [
        ("see `cias status`, or `cias enrol approve {name}`", ""),
        ("`cias run --stage identity --again` and `cias enrol`", ""),
        (
            "run `cias repair` on the Master",
            "unrecognized subcommand 'repair'",
        ),
        ("`cias run --now`", "unexpected argument '--now'"),
        ("`service pve-cluster status` tells why", ""),
        ("`service keepalived status` tells why", "knows no status"),
        ("`service {SERVICE} {word}` said", ""),
        ("as `cias-builder init` makes it", ""),
        ("make one with `cias-builder init` on your workstation", ""),
        ("run `cias-builder check site.toml` again", "is on no node"),
    ] {
        let found = faults(text).join(" ");
        assert!(
            found.contains(wanted) && found.is_empty() == wanted.is_empty(),
            "{text}: {found}"
        );
    }
}

#[test]
fn messages_name_just_what_is_there() {
let mut all = Vec::new();
for file in product_sources() {
let code: Vec<&str> = file.text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
for fault in faults(&code.join("\n")) { all.push(format!("{}: {fault}", file.path)); }
}
assert!(all.is_empty(), "{}", all.join("\n"));
}
