//! Validates the nodes' host names, and the pattern from which they are made.

use super::{Validated, accept_if, dns_label};

/// Names that every node's `/etc/hosts` already has.
const RESERVED_NAMES: [&str; 3] = ["localhost", "pvelocalhost", "cias-pve-master"];

/// The spellings of the position in a pattern, each with its least number of digits.
const POSITION_FIELDS: [(&str, usize); 3] = [("{pos}", 1), ("{pos:02}", 2), ("{pos:03}", 3)];

/// A host name without its domain, returned in lower case, because DNS ignores the case and
/// Proxmox VE does not.
pub fn host_label(text: &str) -> Validated<String> {
    dns_label(&text.to_ascii_lowercase())
        .map_err(|_| "letters (a to z), digits and inner hyphens, at most 63".into())
}

/// A server's own host name. Proxmox's installer refuses one that is only a number.
pub fn node_name(text: &str) -> Validated<String> {
    if text.contains('.') {
        return Err("the name without its domain, which is site.domain".into());
    }
    let name = host_label(text)?;
    if RESERVED_NAMES.contains(&name.as_str()) {
        return Err("another name: this one has a fixed meaning on every node".into());
    }

    let is_number = text.chars().all(|c| c.is_ascii_digit());
    accept_if(!is_number, &name, "a name with a letter, such as pve1")
}

/// How names are made from rack, row and position.
pub fn name_pattern(text: &str) -> Validated<String> {
    let text = &text.to_ascii_lowercase();
    let name = expand_name_pattern(text, "a", 1, 1);
    let has_position = name != expand_name_pattern(text, "a", 1, 2);
    // Released versions accept `{row}{pos}`, although it gives numbers.
    let checked = if text.contains("{row}") {
        dns_label(&name)
    } else {
        node_name(&name)
    };
    accept_if(
        has_position && checked.is_ok(),
        text,
        "letters, digits and hyphens with {pos}, such as pve{pos}, or pve{pos:02} for pve01; {rack} and {row} are optional",
    )
}

pub(crate) fn expand_name_pattern(pattern: &str, rack: &str, row: u8, number: u16) -> String {
    let mut name = pattern
        .replace("{rack}", rack)
        .replace("{row}", &row.to_string());
    for (field, digits) in POSITION_FIELDS {
        name = name.replace(field, &format!("{number:0digits$}"));
    }
    name
}
