//! The server that a new site names as its founder.

use cias_site::values;
use toml_edit::Value;

use super::template::replace_line;

/// The founder's MAC address or serial number.
pub(crate) struct PinnedFounder {
    /// The key below `role.founder`.
    key: &'static str,
    value: String,
}

impl PinnedFounder {
    /// Parses the value of `--founder`. The error says what is wanted.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let (key, value) = match text.split_once('=') {
            Some(("mac", address)) => ("mac", values::mac(address)?),
            Some(("serial", number)) => ("serial", values::serial(number)?),
            _ => return Err("mac=ADDRESS or serial=NUMBER".to_owned()),
        };
        Ok(Self { key, value })
    }

    /// Replaces the example in the site file `site` with this founder.
    pub(crate) fn apply_to(&self, site: &str) -> String {
        let line = format!("founder.{} = {}", self.key, Value::from(&self.value));
        replace_line(site, "#~ founder.serial = ", &line)
    }
}
