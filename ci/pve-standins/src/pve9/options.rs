//! The command lines of Proxmox VE 9's programs. The messages are those of transcripts 01 and 03.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow, bail};

use crate::getopt::{self, CommandLine};

/// A parsed command line.
#[derive(Debug)]
pub struct Options {
    usage: &'static str,
    /// Operands and options by name. A boolean is `0` or `1`.
    pub values: BTreeMap<String, String>,
}

impl Options {
    /// Parses `args`. The `<words>` of `usage` name the operands; `{<vmid>}` takes any number of
    /// them. `known` lists the options as for [`getopt::parse`].
    pub fn parse(usage: &'static str, known: &str, args: &[String]) -> Result<Self> {
        let operand_names: Vec<&str> = usage
            .split(' ')
            .filter_map(|word| word.strip_prefix('<')?.strip_suffix('>'))
            .collect();
        // An operand's name is an option too.
        let known = format!("{known} {}", operand_names.join(" "));
        let CommandLine {
            mut operands,
            options,
        } = getopt::parse(&known, args).map_err(|error| anyhow!("{error}\n{usage}"))?;

        let mut values = BTreeMap::from_iter(options);
        if usage.contains("{<vmid>}") && !operands.is_empty() {
            values.insert("vmid".to_owned(), std::mem::take(&mut operands).join(","));
        }
        if operands.len() < operand_names.len() {
            bail!("400 not enough arguments\n{usage}");
        }
        if operands.len() > operand_names.len() {
            bail!("400 too many arguments\n{usage}");
        }
        values.extend(operand_names.into_iter().map(str::to_owned).zip(operands));
        Ok(Self { usage, values })
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// A value; empty if it is not given.
    pub fn text(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default()
    }

    /// Removes a value and returns it; empty if it is not given.
    pub fn take(&mut self, name: &str) -> String {
        self.values.remove(name).unwrap_or_default()
    }

    pub fn is_on(&self, name: &str) -> bool {
        self.text(name) == "1"
    }

    /// A number of at least `minimum`, if it is given.
    pub fn number(&self, name: &str, minimum: u32) -> Result<Option<u32>> {
        let Some(text) = self.get(name) else {
            return Ok(None);
        };
        let Ok(number) = text.parse() else {
            return Err(self.invalid(
                name,
                &format!("type check ('integer') failed - got '{text}'"),
            ));
        };
        if number < minimum {
            return Err(self.invalid(
                name,
                &format!("value must have a minimum value of {minimum}"),
            ));
        }
        Ok(Some(number))
    }

    /// Fails if the option is given with a value that is not in `allowed`.
    pub fn require_one_of(&self, name: &str, allowed: &[&str]) -> Result<()> {
        match self.get(name) {
            Some(value) if !allowed.contains(&value) => Err(self.invalid(
                name,
                &format!(
                    "value '{value}' does not have a value in the enumeration '{}'",
                    allowed.join(", ")
                ),
            )),
            _ => Ok(()),
        }
    }

    /// The error for a value that is wrong.
    pub fn invalid(&self, name: &str, why: &str) -> anyhow::Error {
        anyhow!(
            "400 Parameter verification failed.\n{name}: {why}\n{}",
            self.usage
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options> {
        let args: Vec<String> = line.split(' ').map(str::to_owned).collect();
        Options::parse("qm set <vmid> [OPTIONS]", "name onboot? net#", &args)
    }

    #[test]
    fn a_wrong_line_is_refused_with_the_usage() {
        for (line, wanted) in [
            ("100 -net x", "Unknown option: net\n"),
            ("100 -name", "Option name requires an argument\n"),
            ("100 -onboot maybe", "400 unable to parse boolean option\n"),
            ("-name a", "400 not enough arguments\n"),
            ("100 101", "400 too many arguments\n"),
        ] {
            let error = parse(line).unwrap_err().to_string();
            assert!(error.starts_with(wanted), "{line}: {error}");
            assert!(error.ends_with("qm set <vmid> [OPTIONS]"), "{error}");
        }
    }
}
