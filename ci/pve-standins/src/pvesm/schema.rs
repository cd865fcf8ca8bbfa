//! The stand-in's storage types and the valid values of their properties (after PVE/Storage/*.pm of
//! March 2014; docs/dev/facts.md 19).

use anyhow::{Result, bail};

pub struct StorageType {
    pub name: &'static str,
    /// Required properties, which cannot be changed.
    pub fixed: &'static [&'static str],
    pub optional: &'static [&'static str],
    allowed_content: &'static [&'static str],
    pub default_content: &'static [&'static str],
}

/// The types that the stand-in has.
const STORAGE_TYPES: [StorageType; 2] = [
    StorageType {
        name: "dir",
        fixed: &["path"],
        optional: &[
            "nodes", "shared", "disable", "maxfiles", "content", "format",
        ],
        allowed_content: &["images", "rootdir", "vztmpl", "iso", "backup", "none"],
        default_content: &["images", "rootdir"],
    },
    StorageType {
        name: "nfs",
        fixed: &["path", "server", "export"],
        optional: &[
            "nodes", "disable", "maxfiles", "options", "content", "format",
        ],
        allowed_content: &["images", "rootdir", "vztmpl", "iso", "backup"],
        default_content: &["images"],
    },
];

/// Proxmox's types that the stand-in lacks.
const UNSUPPORTED_TYPES: [&str; 7] = [
    "lvm",
    "iscsi",
    "iscsidirect",
    "rbd",
    "sheepdog",
    "glusterfs",
    "zfs",
];

/// Properties that are on or off.
pub const BOOLEAN_PROPERTIES: [&str; 2] = ["disable", "shared"];

/// Properties that are lists, of which several may be given.
pub const LIST_PROPERTIES: [&str; 2] = ["content", "nodes"];

pub fn find_storage_type(name: &str) -> Option<&'static StorageType> {
    STORAGE_TYPES.iter().find(|kind| kind.name == name)
}

pub fn is_valid_storage_id(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    name.len() > 1
        && name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.ends_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(is_allowed)
}

/// What is wrong with a value, in the wording of Proxmox's schema.
pub fn validation_error(name: &str, value: &str) -> Option<String> {
    let is_host_character = |c: char| c.is_ascii_alphanumeric() || "-.".contains(c);
    match name {
        "type" if find_storage_type(value).is_none() && !UNSUPPORTED_TYPES.contains(&value) => {
            let known: Vec<&str> = STORAGE_TYPES
                .iter()
                .map(|kind| kind.name)
                .chain(UNSUPPORTED_TYPES)
                .collect();
            Some(format!(
                "value '{value}' does not have a value in the enumeration '{}'",
                known.join(", ")
            ))
        }
        "storage" if !is_valid_storage_id(value) => Some(format!(
            "invalid format - storage ID '{value}' contains illegal characters"
        )),
        "path" | "export"
            if !value.starts_with('/')
                || value.chars().nth(1).is_none_or(|c| ";()".contains(c)) =>
        {
            Some("invalid format - value does not look like a valid absolute path".into())
        }
        "server" if value.is_empty() || !value.chars().all(is_host_character) => Some(
            "invalid format - value does not look like a valid server name or IP address".into(),
        ),
        "options" if value.is_empty() || value.contains(char::is_whitespace) => {
            Some(format!("invalid format - invalid options '{value}'"))
        }
        "format"
            if !["raw", "qcow2", "vmdk"]
                .iter()
                .any(|format| value.contains(format)) =>
        {
            Some(format!("invalid format - invalid format '{value}'"))
        }
        "maxfiles" => match value.parse::<i64>() {
            Err(_) => Some(format!("type check ('integer') failed - got '{value}'")),
            Ok(..0) => Some("value must have a minimum value of 0".into()),
            Ok(_) => None,
        },
        "content" => {
            let dir = &STORAGE_TYPES[0];
            let wrong = split_list(value)
                .into_iter()
                .find(|word| !dir.allowed_content.contains(&word.as_str()))?;
            Some(format!("invalid format - invalid content type '{wrong}'"))
        }
        _ => None,
    }
}

pub fn split_list(text: &str) -> Vec<String> {
    text.split([',', ';', ' '])
        .filter(|word| !word.is_empty())
        .map(str::to_owned)
        .collect()
}

impl StorageType {
    /// Validates a property for this type, and returns the value as it is stored.
    pub fn decode_property(&self, name: &str, value: &str) -> Result<String> {
        if !self.fixed.contains(&name) && !self.optional.contains(&name) {
            bail!("unexpected property '{name}'");
        }
        if name != "content" {
            return Ok(value.to_owned());
        }

        let mut words = split_list(value);
        if let Some(wrong) = words
            .iter()
            .find(|word| !self.allowed_content.contains(&word.as_str()))
        {
            bail!("storage does not support content type '{wrong}'");
        }
        if words.len() > 1 && words.iter().any(|word| word == "none") {
            bail!("unable to combine 'none' with other content types");
        }

        // The real order is that of a Perl hash, so no program may rely on this one either.
        words.sort();
        words.dedup();
        words.reverse();
        Ok(words.join(","))
    }
}
