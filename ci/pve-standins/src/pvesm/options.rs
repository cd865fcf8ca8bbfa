//! The commands and options of the stand-in's pvesm (docs/dev/facts.md 19).

use std::collections::BTreeMap;

use anyhow::{Result, bail};

use super::schema::{self, LIST_PROPERTIES};
use crate::failure::die;
use crate::getopt::{self, CommandSpec, command};

const ADD_OPTIONS: &str =
    "type path server export options nodes content disable? maxfiles format shared?";

/// Whatever can be changed in any of Proxmox's types, as `server` can in glusterfs.
const SET_OPTIONS: &str = "server options nodes content disable? maxfiles format shared?";

/// The commands that the stand-in has.
pub const COMMANDS: &[CommandSpec] = &[
    command("add", &["storage"], ADD_OPTIONS),
    command("set", &["storage"], SET_OPTIONS),
    command("remove", &["storage"], ""),
    command("status", &[], "storage content enabled target"),
];

/// The storage's id, and the options.
pub type PvesmArgs = (String, BTreeMap<String, String>);

pub fn parse_args(command: &CommandSpec, args: &[String]) -> Result<PvesmArgs> {
    let mut line = getopt::parse(command.options, args)?;
    if line.operands.len() != command.operands.len() {
        bail!("400 wrong number of arguments\n{}", usage(command));
    }
    let id = line.operands.pop();

    let mut values = BTreeMap::new();
    for (name, mut value) in line.options {
        if LIST_PROPERTIES.contains(&name.as_str())
            && let Some(earlier) = values.get(&name)
        {
            value = format!("{earlier},{value}");
        }
        values.insert(name, value);
    }

    let mut errors: Vec<String> = values
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .chain(id.as_deref().map(|id| ("storage", id)))
        .filter_map(|(name, value)| {
            Some(format!(
                "{name}: {}",
                schema::validation_error(name, value)?
            ))
        })
        .collect();
    if command.name == "add" && !values.contains_key("type") {
        errors.push("type: property is missing and it is not optional".into());
    }
    if !errors.is_empty() {
        let message = format!(
            "400 Parameter verification failed.\n{}\n\n{}",
            errors.join("\n"),
            usage(command)
        );
        return Err(die(2, message));
    }
    Ok((id.unwrap_or_default(), values))
}

/// One command's line of the usage.
fn usage(command: &CommandSpec) -> String {
    let id = if command.operands.is_empty() {
        ""
    } else {
        " <storage>"
    };
    let kind = if command.name == "add" {
        " -type <string>"
    } else {
        ""
    };
    let more = if command.options.is_empty() {
        ""
    } else {
        " [OPTIONS]"
    };
    format!("pvesm {}{id}{kind}{more}", command.name)
}

/// The usage of all commands.
pub fn help() -> String {
    let lines: Vec<String> = COMMANDS.iter().map(usage).collect();
    format!(
        "USAGE: pvesm <COMMAND> [ARGS] [OPTIONS]\n       {}",
        lines.join("\n       ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<PvesmArgs> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let command = getopt::find_command(COMMANDS, &words[0]).unwrap();
        parse_args(command, &words[1..])
    }

    #[test]
    fn the_type_is_an_option_in_3_2() {
        let (id, values) =
            parse("add a_mfs -type dir --path /mnt/mfs/a -content images -content=iso -shared 1")
                .unwrap();
        assert_eq!(
            (
                id.as_str(),
                values["type"].as_str(),
                values["content"].as_str()
            ),
            ("a_mfs", "dir", "images,iso")
        );
        for (line, wanted) in [
            (
                "add dir a_mfs -path /a",
                "400 wrong number of arguments\npvesm add <storage> -type <string> [OPTIONS]",
            ),
            (
                "add a_mfs -path /a",
                "type: property is missing and it is not optional",
            ),
            (
                "add a_mfs -type tape",
                "type: value 'tape' does not have a value in the enumeration 'dir, nfs, lvm, ",
            ),
            (
                "add a -type dir",
                "storage: invalid format - storage ID 'a' contains illegal characters",
            ),
            ("add mfs- -type dir", "storage ID 'mfs-' contains"),
            (
                "add ab -type dir -mkdir 1",
                "Unknown option: mkdir\n400 unable to parse option",
            ),
            (
                "add ab -type dir -path a",
                "path: invalid format - value does not look like a valid absolute path",
            ),
            (
                "add ab -type dir -content tapes",
                "content: invalid format - invalid content type 'tapes'",
            ),
            (
                "add ab -type dir -maxfiles many",
                "maxfiles: type check ('integer') failed - got 'many'",
            ),
            (
                "add ab -disable perhaps",
                "400 unable to parse boolean option",
            ),
            ("add ab -type", "Option type requires an argument"),
            ("set ab -path /x", "Unknown option: path"),
            ("set ab -export /x", "Unknown option: export"),
            ("remove ab -shared 1", "Unknown option: shared"),
            ("remove", "400 wrong number of arguments"),
            ("status x", "400 wrong number of arguments"),
        ] {
            let error = parse(line).unwrap_err().to_string();
            assert!(error.contains(wanted), "{line}: {error}");
        }
    }

    #[test]
    fn a_boolean_needs_no_value() {
        assert_eq!(parse("set x1 -shared").unwrap().1["shared"], "1");
        assert_eq!(parse("set x1 -disable").unwrap().1["disable"], "1");
    }
}
