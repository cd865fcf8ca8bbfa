//! A stand-in for the parser of command lines that the Perl programs of all versions share
//! (`get_options` in PVE/JSONSchema.pm, which calls `Getopt::Long`). Each version counts the operands
//! in its own way, so the callers do that.

use anyhow::{Context, Result, bail};

/// A parsed command line.
#[derive(Debug, Default)]
pub struct CommandLine {
    pub operands: Vec<String>,
    /// Names and values, in their order. A boolean is `0` or `1`.
    pub options: Vec<(String, String)>,
}

/// Parses `args`. `known` lists the options: `name?` is a boolean, and `name#` stands for `name0`,
/// `name1` and so on.
pub fn parse(known: &str, args: &[String]) -> Result<CommandLine> {
    let is_known = |name: &str| known.split_whitespace().any(|word| word == name);

    let mut line = CommandLine::default();
    let mut args = args.iter().map(String::as_str).peekable();
    while let Some(arg) = args.next() {
        let option = arg.strip_prefix("--").or_else(|| arg.strip_prefix('-'));
        let Some(option) = option.filter(|option| !option.is_empty()) else {
            line.operands.push(arg.to_owned());
            continue;
        };
        let (name, inline) = option
            .split_once('=')
            .map_or((option, None), |(name, value)| (name, Some(value)));
        let stem = name.trim_end_matches(|c: char| c.is_ascii_digit());

        let value = if is_known(&format!("{name}?")) {
            // A boolean may go without a value, but swallows an operand that follows it.
            let next = || args.next_if(|next| !next.starts_with('-'));
            parse_boolean(inline.or_else(next).unwrap_or("1"))?
        } else if is_known(name) || (stem != name && is_known(&format!("{stem}#"))) {
            inline.or_else(|| args.next()).with_context(|| {
                format!("Option {name} requires an argument\n400 unable to parse option")
            })?
        } else {
            bail!("Unknown option: {name}\n400 unable to parse option");
        };
        line.options.push((name.to_owned(), value.to_owned()));
    }
    Ok(line)
}

fn parse_boolean(text: &str) -> Result<&'static str> {
    match text.to_lowercase().as_str() {
        "" | "1" | "true" | "yes" | "on" => Ok("1"),
        "0" | "false" | "no" | "off" => Ok("0"),
        _ => bail!("400 unable to parse boolean option"),
    }
}

/// A command of a program of Proxmox VE 3.2.
pub struct CommandSpec {
    pub name: &'static str,
    pub operands: &'static [&'static str],
    /// In the notation of [`parse`].
    pub options: &'static str,
}

pub const fn command(
    name: &'static str,
    operands: &'static [&'static str],
    options: &'static str,
) -> CommandSpec {
    CommandSpec {
        name,
        operands,
        options,
    }
}

/// Finds a command by its name, or by an unambiguous prefix.
pub fn find_command<'c>(commands: &'c [CommandSpec], arg: &str) -> Option<&'c CommandSpec> {
    if let Some(command) = commands.iter().find(|command| command.name == arg) {
        return Some(command);
    }
    let mut matches = commands
        .iter()
        .filter(|command| !arg.is_empty() && command.name.starts_with(arg));
    let first = matches.next()?;
    let is_ambiguous = matches.next().is_some();
    if is_ambiguous { None } else { Some(first) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> Result<CommandLine> {
        let args: Vec<String> = line.split(' ').map(str::to_owned).collect();
        parse("name force? net#", &args)
    }

    #[test]
    fn each_spelling_of_an_option_is_understood() {
        for (line, name, value) in [
            ("--name=a 100", "name", "a"),
            ("100 -net12 -b", "net12", "-b"),
            ("100 --force", "force", "1"),
            ("--force=1 100", "force", "1"),
            ("-force Yes 100", "force", "1"),
            ("100 -force 0", "force", "0"),
        ] {
            let parsed = parse_line(line).unwrap();
            assert_eq!(parsed.operands, ["100"], "{line}");
            assert_eq!(parsed.options, [(name.into(), value.into())], "{line}");
        }
    }

    #[test]
    fn a_wrong_option_is_refused() {
        for (line, wanted) in [
            ("-net x", "Unknown option: net\n400 unable to parse option"),
            (
                "-name",
                "Option name requires an argument\n400 unable to parse option",
            ),
            ("-force 10.0.0.1", "400 unable to parse boolean option"),
        ] {
            assert_eq!(parse_line(line).unwrap_err().to_string(), wanted);
        }
    }

    #[test]
    fn a_command_may_be_abbreviated_when_unique() {
        let commands = ["add", "addnode", "status"].map(|name| command(name, &[], ""));
        for (arg, wanted) in [
            ("add", Some("add")),
            ("addn", Some("addnode")),
            ("st", Some("status")),
            ("ad", None),
            ("", None),
            ("x", None),
        ] {
            let found = find_command(&commands, arg).map(|command| command.name);
            assert_eq!(found, wanted, "{arg}");
        }
    }
}
