//! The rule by which each server of a new site chooses its system disk.

use cias_site::values;
use toml_edit::Value;

/// The default rule. It lets a server with an SSD and larger data disks install. Like every rule
/// but `serial` and `wwn`, it never takes a disk that has data and no operating system.
pub const DEFAULT: &str = "smallest";

/// The question, without its default.
pub const QUESTION: &str = "\
Each server erases one disk for its system; an operating system on that disk is lost.
Which disk? smallest, largest, first, only (stop if there are several), /dev/sdX,
model=PATTERN, serial=NUMBER or wwn=NAME";

const WANTED: &str = "smallest, largest, first, only, a path such as /dev/sda, model=PATTERN, \
                      serial=NUMBER or wwn=NAME";

/// The section of the site file that holds the rule.
const SECTION: &str = "[install.disk]\n";

/// A rule for the system disk.
#[derive(Debug, PartialEq, Eq)]
pub enum SystemDisk {
    /// The server must have exactly one suitable disk.
    Only,
    /// A key of `[install.disk]`, and its value.
    Filter(&'static str, String),
}

impl SystemDisk {
    /// Parses an answer or the value of `--system-disk`. The error says what is wanted.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (key, value) = match text.split_once('=') {
            None if text == "only" => return Ok(Self::Only),
            None if ["smallest", "largest", "first"].contains(&text) => ("pick", text.to_owned()),
            None if text.starts_with('/') => {
                values::installable(text)?;
                ("path", values::disk(text)?)
            }
            Some(("model", pattern)) => ("model", values::line(pattern)?),
            Some(("serial", number)) => {
                values::whole_serial(number)?;
                ("serial", values::line(number)?)
            }
            Some(("wwn", name)) => ("wwn", values::world_wide_name(name)?),
            _ => return Err(WANTED.to_owned()),
        };
        Ok(Self::Filter(key, value))
    }

    /// Replaces the example in the site file `site` with this rule.
    pub fn put_into(&self, site: &str) -> String {
        let (Self::Filter(key, value), Some((head, section))) = (self, site.split_once(SECTION))
        else {
            return site.to_owned();
        };
        let line = format!("{key} = {}", Value::from(value));
        let section = super::file::replace_line(section, &format!("#~ {key} = "), &line);
        [head, SECTION, &section].concat()
    }
}
