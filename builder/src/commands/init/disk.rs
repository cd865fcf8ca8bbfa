//! The rule by which each server of a new site chooses its system disk.

use anyhow::Result;
use cias_site::values;
use toml_edit::Value;

use super::questions::{InitQuestion, Prompter, parse_yes_no};
use super::template::replace_line;

/// The default rule. It lets a server with an SSD and larger data disks install. Like every rule
/// but `serial` and `wwn`, it takes a disk with data and no operating system only with consent.
pub(crate) const DEFAULT_RULE: &str = "smallest";

/// The question, without its default.
pub(crate) const DISK_PROMPT: &str = "\
Each server erases one disk for its system; an operating system on that disk is lost.
Which disk? smallest, largest, first, only (stop if there are several), /dev/sdX,
model=PATTERN, serial=NUMBER or wwn=NAME";

pub(crate) const ERASE_DATA_QUESTION: InitQuestion = InitQuestion {
    option: "--erase-data",
    prompt: "\
Used computers often hold data, or a system that is encrypted or not recognized. With no, such
a disk is left alone, and a server that has no other stops. Data disks of CIAS are always kept.
Erase the chosen disk whatever it holds? yes or no",
    default: Some("no"),
};

const VALID_RULES: &str = "smallest, largest, first, only, a path such as /dev/sda, model=PATTERN, \
                      serial=NUMBER or wwn=NAME";

/// The section of the site file that holds the rule.
const DISK_SECTION: &str = "[install.disk]\n";

/// A rule for the system disk.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SystemDiskRule {
    /// The server must have exactly one suitable disk.
    Only,
    /// A key of `[install.disk]`, and its value.
    Filter(&'static str, String),
}

impl SystemDiskRule {
    /// Parses an answer or the value of `--system-disk`. The error says what is wanted.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let (key, value) = match text.split_once('=') {
            None if text == "only" => return Ok(Self::Only),
            None if ["smallest", "largest", "first"].contains(&text) => ("pick", text.to_owned()),
            None if text.starts_with('/') => {
                values::installable_disk(text)?;
                ("path", values::disk_path(text)?)
            }
            Some(("model", pattern)) => ("model", values::single_line(pattern)?),
            Some(("serial", number)) => {
                values::literal_serial(number)?;
                ("serial", values::single_line(number)?)
            }
            Some(("wwn", name)) => ("wwn", values::world_wide_name(name)?),
            _ => return Err(VALID_RULES.to_owned()),
        };
        Ok(Self::Filter(key, value))
    }

    /// Whether the user consents to erasing data. Nobody is asked if the rule names the disk by its
    /// own number, since that disk is erased anyway.
    pub(crate) fn resolve_consent(
        &self,
        questions: &Prompter,
        given: Option<&str>,
    ) -> Result<bool> {
        if given.is_none() && matches!(self, Self::Filter("serial" | "wwn", _)) {
            return Ok(false);
        }
        questions.answer(&ERASE_DATA_QUESTION, given, parse_yes_no)
    }

    /// Replaces the example in the site file `site` with this rule.
    pub(crate) fn apply_to(&self, site: &str) -> String {
        let (Self::Filter(key, value), Some((head, section))) =
            (self, site.split_once(DISK_SECTION))
        else {
            return site.to_owned();
        };
        let line = format!("{key} = {}", Value::from(value));
        let section = replace_line(section, &format!("#~ {key} = "), &line);
        [head, DISK_SECTION, &section].concat()
    }
}
