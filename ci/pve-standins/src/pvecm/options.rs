//! The commands and options of the stand-in's pvecm (docs/dev/facts.md 16).

use anyhow::{Context, Result, bail, ensure};

use crate::getopt::{self, CommandSpec, command};

pub const COMMANDS: &[CommandSpec] = &[
    command("create", &["clustername"], "nodeid votes"),
    command("add", &["hostname"], "nodeid votes force?"),
    command("addnode", &["node"], "nodeid votes force?"),
    command("delnode", &["node"], ""),
    command("expected", &["expected"], ""),
    command("status", &[], ""),
    command("nodes", &[], ""),
    command("updatecerts", &[], "force? silent?"),
    command("keygen", &["filename"], ""),
    command("help", &[], ""),
];

#[derive(Debug, Default, PartialEq, Eq)]
pub struct PvecmArgs {
    /// The positional argument; commands take at most one.
    pub operand: String,
    /// `-nodeid`.
    pub nodeid: Option<u32>,
    /// `-votes`; 0 is as if it were not given.
    pub votes: Option<u32>,
    /// `-force`.
    pub force: bool,
    /// `-silent`.
    pub silent: bool,
}

pub fn parse_args(command: &CommandSpec, args: &[String]) -> Result<PvecmArgs> {
    let mut line = getopt::parse(command.options, args)?;
    if line.operands.len() < command.operands.len() {
        bail!("400 not enough arguments\n{}", usage(command));
    }
    if line.operands.len() > command.operands.len() {
        bail!("400 wrong number of arguments\n{}", usage(command));
    }

    let mut parsed = PvecmArgs {
        operand: line.operands.pop().unwrap_or_default(),
        ..PvecmArgs::default()
    };
    for (name, value) in &line.options {
        match name.as_str() {
            "force" => parsed.force = value == "1",
            "silent" => parsed.silent = value == "1",
            "nodeid" => parsed.nodeid = Some(parse_number(name, value)?),
            _ => parsed.votes = Some(parse_number(name, value)?).filter(|votes| *votes > 0),
        }
    }
    ensure!(
        parsed.nodeid != Some(0),
        "400 Parameter verification failed.\nnodeid: value must have a minimum value of 1"
    );
    Ok(parsed)
}

fn parse_number(name: &str, value: &str) -> Result<u32> {
    value.parse().ok().with_context(|| {
        format!("400 Parameter verification failed.\n{name}: type check ('integer') failed - got '{value}'")
    })
}

/// One command's line of the usage.
pub fn usage(command: &CommandSpec) -> String {
    let operands = command.operands.iter().map(|arg| format!(" <{arg}>"));
    let more = if command.options.is_empty() {
        ""
    } else {
        " [OPTIONS]"
    };
    format!(
        "pvecm {}{}{more}",
        command.name,
        operands.collect::<String>()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(args: &[&str]) -> Result<PvecmArgs> {
        parse_args(
            getopt::find_command(COMMANDS, "add").unwrap(),
            &args.iter().map(|arg| (*arg).to_owned()).collect::<Vec<_>>(),
        )
    }

    #[test]
    fn parameter_errors_begin_with_400() {
        for args in [
            &[][..],
            &["a", "b"],
            &["a", "-nodeid", "x"],
            &["a", "-nodeid", "0"],
        ] {
            assert!(
                add(args).unwrap_err().to_string().starts_with("400 "),
                "{args:?}"
            );
        }
    }

    #[test]
    fn votes_of_zero_are_as_if_not_given() {
        assert_eq!(add(&["a", "-votes", "0"]).unwrap().votes, None);
        assert_eq!(
            add(&["a", "-votes", "2", "-nodeid", "5", "-force"]).unwrap(),
            PvecmArgs {
                operand: "a".into(),
                nodeid: Some(5),
                votes: Some(2),
                force: true,
                ..PvecmArgs::default()
            }
        );
    }
}
