//! The stand-in's parser of pvecm's arguments, with the rule of `Getopt::Long` that makes a boolean
//! option swallow the next argument (docs/facts.md 16).

use anyhow::{Context, Result, bail};

/// The arguments that a command accepts.
pub struct Form {
    pub name: &'static str,
    /// The names of the positional arguments.
    pub plain: &'static [&'static str],
    pub numbers: &'static [&'static str],
    pub booleans: &'static [&'static str],
}

pub const FORMS: [Form; 10] = [
    Form {
        name: "create",
        plain: &["clustername"],
        numbers: &["nodeid", "votes"],
        booleans: &[],
    },
    Form {
        name: "add",
        plain: &["hostname"],
        numbers: &["nodeid", "votes"],
        booleans: &["force"],
    },
    Form {
        name: "addnode",
        plain: &["node"],
        numbers: &["nodeid", "votes"],
        booleans: &["force"],
    },
    Form {
        name: "delnode",
        plain: &["node"],
        numbers: &[],
        booleans: &[],
    },
    Form {
        name: "expected",
        plain: &["expected"],
        numbers: &[],
        booleans: &[],
    },
    Form {
        name: "status",
        plain: &[],
        numbers: &[],
        booleans: &[],
    },
    Form {
        name: "nodes",
        plain: &[],
        numbers: &[],
        booleans: &[],
    },
    Form {
        name: "updatecerts",
        plain: &[],
        numbers: &[],
        booleans: &["force", "silent"],
    },
    Form {
        name: "keygen",
        plain: &["filename"],
        numbers: &[],
        booleans: &[],
    },
    Form {
        name: "help",
        plain: &[],
        numbers: &[],
        booleans: &[],
    },
];

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Given {
    /// The positional argument; commands take at most one.
    pub word: String,
    /// `-nodeid`.
    pub nodeid: Option<u32>,
    /// `-votes`; 0 is as if it were not given.
    pub votes: Option<u32>,
    /// `-force`.
    pub force: bool,
    /// `-silent`.
    pub silent: bool,
}

/// Finds a command by its name, or by an unambiguous prefix.
pub fn form(arg: &str) -> Option<&'static Form> {
    if let Some(command) = FORMS.iter().find(|command| command.name == arg) {
        return Some(command);
    }
    let mut matches = FORMS
        .iter()
        .filter(|command| !arg.is_empty() && command.name.starts_with(arg));
    let first = matches.next()?;
    let is_ambiguous = matches.next().is_some();
    if is_ambiguous { None } else { Some(first) }
}

pub fn read(command: &Form, args: &[String]) -> Result<Given> {
    let mut parsed = Given::default();
    let mut positional = Vec::new();
    let mut args = args.iter().peekable();
    while let Some(arg) = args.next() {
        let Some(option) = arg
            .strip_prefix("--")
            .or_else(|| arg.strip_prefix('-'))
            .filter(|o| !o.is_empty())
        else {
            positional.push(arg.clone());
            continue;
        };
        let (name, inline) = option
            .split_once('=')
            .map_or((option, None), |(name, value)| (name, Some(value)));
        let known = command.numbers.contains(&name) || command.booleans.contains(&name);
        anyhow::ensure!(known, "Unknown option: {name}\n400 unable to parse option");

        // Numbers and booleans both take the next argument; only a boolean may go without one.
        let next = || args.next_if(|next| !next.starts_with('-')).cloned();
        let value = inline.map(str::to_owned).or_else(next);
        if command.booleans.contains(&name) {
            let value = boolean(value.as_deref().unwrap_or("1"))?;
            if name == "force" {
                parsed.force = value;
            } else {
                parsed.silent = value;
            }
        } else {
            let value = value.with_context(|| {
                format!("Option {name} requires an argument\n400 unable to parse option")
            })?;
            let number = value.parse().ok();
            let number = number.with_context(|| {
                format!("400 Parameter verification failed.\n{name}: type check ('integer') failed - got '{value}'")
            })?;
            if name == "nodeid" {
                anyhow::ensure!(
                    number > 0,
                    "400 Parameter verification failed.\nnodeid: value must have a minimum value of 1"
                );
                parsed.nodeid = Some(number);
            } else {
                parsed.votes = Some(number).filter(|votes| *votes > 0);
            }
        }
    }

    if positional.len() < command.plain.len() {
        bail!("400 not enough arguments\n{}", usage(command));
    }
    if positional.len() > command.plain.len() {
        bail!("400 wrong number of arguments\n{}", usage(command));
    }
    parsed.word = positional.pop().unwrap_or_default();
    Ok(parsed)
}

fn boolean(text: &str) -> Result<bool> {
    match text.to_lowercase().as_str() {
        "" | "1" | "on" | "yes" | "true" => Ok(true),
        "0" | "off" | "no" | "false" => Ok(false),
        _ => bail!("unable to parse boolean option"),
    }
}

/// One command's line of the usage.
pub fn usage(command: &Form) -> String {
    let positional = command.plain.iter().map(|arg| format!(" <{arg}>"));
    let more = if command.numbers.is_empty() && command.booleans.is_empty() {
        ""
    } else {
        " [OPTIONS]"
    };
    format!(
        "pvecm {}{}{more}",
        command.name,
        positional.collect::<String>()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(args: &[&str]) -> Result<Given> {
        read(
            form("add").unwrap(),
            &args.iter().map(|arg| (*arg).to_owned()).collect::<Vec<_>>(),
        )
    }

    #[test]
    fn a_boolean_swallows_the_next_word() {
        let error = add(&["-force", "10.0.0.1"]).unwrap_err().to_string();
        assert_eq!(error, "unable to parse boolean option");
        for args in [
            &["10.0.0.1", "-force", "1"][..],
            &["10.0.0.1", "--force"],
            &["--force=1", "10.0.0.1"],
            &["-force", "1", "10.0.0.1"],
        ] {
            let parsed = add(args).unwrap();
            assert_eq!(
                (parsed.word.as_str(), parsed.force),
                ("10.0.0.1", true),
                "{args:?}"
            );
        }
        assert!(!add(&["10.0.0.1", "-force", "0"]).unwrap().force);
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
        assert!(
            add(&["a", "-what", "1"])
                .unwrap_err()
                .to_string()
                .contains("400 unable to parse option")
        );
    }

    #[test]
    fn votes_of_zero_are_as_if_not_given() {
        assert_eq!(add(&["a", "-votes", "0"]).unwrap().votes, None);
        assert_eq!(
            add(&["a", "-votes", "2", "-nodeid", "5"]).unwrap(),
            Given {
                word: "a".into(),
                nodeid: Some(5),
                votes: Some(2),
                ..Given::default()
            }
        );
    }

    #[test]
    fn commands_may_be_abbreviated_when_unique() {
        for (arg, wanted) in [
            ("add", Some("add")),
            ("addn", Some("addnode")),
            ("st", Some("status")),
            ("ad", None),
            ("", None),
            ("x", None),
        ] {
            assert_eq!(form(arg).map(|command| command.name), wanted, "{arg}");
        }
    }
}
