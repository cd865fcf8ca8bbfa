//! Reads the value of one option of `pvesm`, as the text that the command takes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::StorageType;
use crate::reader::TableReader;
use crate::shown::Disclosure;
use crate::values::{self, Validated, accept_if, one_of};

const FLAGS: &[&str] = &[
    "create-base-path",
    "create-subdirs",
    "fuse",
    "krbd",
    "nocow",
    "nowritecache",
    "saferemove",
    "shared",
    "skip-cert-verification",
    "snapshot-as-volume-chain",
    "sparse",
    "tagged_only",
];

pub(super) fn read(
    section: &TableReader,
    kind: &StorageType,
    name: &'static str,
) -> Option<String> {
    let number = |range| section.number(name, range).map(|it| it.to_string());
    match name {
        "content" => list(section, name, |text| content_type(kind, text)),
        "nodes" => list(section, name, values::host_label),
        "port" => number(1..=65535),
        "maxfiles" => number(0..=365),
        "max-protected-backups" | "fast-io-fail-tmo" => number(-1..=65535),
        "saferemove-stepsize" => number(1..=32),
        "server" => section.text(name, server),
        "path" | "export" | "subdir" | "mountpoint" | "zfs-base-path" => section.text(name, path),
        "fingerprint" => section.text(name, fingerprint),
        "prune-backups" => section.text(name, retention),
        "bwlimit" => section.text(name, bandwidth_limits),
        "format" => section.text(name, one_of(&["raw", "qcow2", "subvol", "vmdk"])),
        "preallocation" => section.text(name, one_of(&["off", "metadata", "falloc", "full"])),
        "smbversion" => section.text(name, one_of(&["default", "2.0", "2.1", "3", "3.0", "3.11"])),
        "options" => section.text_showing(name, Disclosure::Nothing, mount_options),
        _ if FLAGS.contains(&name) => section.flag(name).map(|on| u8::from(on).to_string()),
        _ => section.text(name, plain_value),
    }
}

fn list(
    section: &TableReader,
    name: &'static str,
    accept: impl Fn(&str) -> Validated<String>,
) -> Option<String> {
    let items = section.text_list(name, Disclosure::Value, accept)?;
    if section.list_length(name) == Some(0) {
        section.report_problem(name, "the list is empty", "add an item, or remove the key");
    }
    if name == "content" && items.len() > 1 && items.iter().any(|item| item == "none") {
        section.report_problem(
            name,
            "\"none\" cannot be combined with other types",
            "remove it, or the others",
        );
    }
    Some(items.join(","))
}

fn content_type(kind: &StorageType, text: &str) -> Validated<String> {
    let known: Vec<&str> = kind.content_types().collect();
    accept_if(
        known.contains(&text),
        text,
        &format!("one of: {}", known.join(", ")),
    )
}

fn plain_value(text: &str) -> Validated<String> {
    values::single_line(text)?;
    accept_if(
        !text.starts_with('-'),
        text,
        "a value that does not begin with a dash",
    )
}

fn server(text: &str) -> Validated<String> {
    if text.parse::<IpAddr>().is_ok() {
        return Ok(text.to_owned());
    }
    values::host_or_label(text)
}

fn path(text: &str) -> Validated<String> {
    values::single_line(text)?;
    let is_valid = text.len() > 1 && text.starts_with('/') && !text.contains([';', '(', ')']);
    accept_if(
        is_valid,
        text,
        "an absolute path such as /volume1/proxmox: not / alone, and without ; ( and )",
    )
}

fn fingerprint(text: &str) -> Validated<String> {
    accept_if(
        values::certificate_fingerprint(text).is_ok(),
        text,
        "32 pairs of hexadecimal digits with colons, as `proxmox-backup-manager cert info` shows them",
    )
}

/// All users of a node can see the options of a mount.
fn mount_options(text: &str) -> Validated<String> {
    plain_value(text)?;
    let is_secret = |option: &str| option.starts_with("pass") || option.starts_with("secret=");
    accept_if(
        !text.contains(' ') && !text.split(',').any(is_secret),
        text,
        "mount options without blanks and without a password, which belongs in [[site.secrets.storage]]",
    )
}

fn bandwidth_limits(text: &str) -> Validated<String> {
    accept_if(
        is_list_of_counts(text, &["default", "restore", "migration", "clone", "move"]),
        text,
        "limits in KiB/s such as \"default=50000\", for default, restore, migration, clone or move",
    )
}

/// The value of Proxmox's option `prune-backups`.
pub(crate) fn retention(text: &str) -> Validated<String> {
    let rules = [
        "keep-last",
        "keep-hourly",
        "keep-daily",
        "keep-weekly",
        "keep-monthly",
        "keep-yearly",
    ];
    accept_if(
        text == "keep-all=1" || is_list_of_counts(text, &rules),
        text,
        "\"keep-all=1\", or rules such as \"keep-last=3,keep-weekly=4\": last, hourly, daily, weekly, monthly or yearly, each from 1",
    )
}

/// Whether `text` is `NAME=COUNT,...`, with each of the `names` at most once.
fn is_list_of_counts(text: &str, names: &[&str]) -> bool {
    let mut seen = BTreeSet::new();
    for item in text.split(',') {
        let (name, count) = item.split_once('=').unwrap_or_default();
        let is_count = !count.starts_with(['0', '+']) && count.parse::<u32>().is_ok();
        let is_new = seen.insert(name);
        if !(is_new && is_count && names.contains(&name)) {
            return false;
        }
    }
    true
}
