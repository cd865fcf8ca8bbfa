//! The identity that Proxmox VE 9.3 keeps in each guest's line `meta`, and its rules for new VMIDs
//! (docs/dev/facts-pve-9.md 6.6). Read in its tests. The refusal of a VMID that is out of range has
//! words of our own.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Result, ensure};

use super::random_bytes;
use crate::guests::config::VmConfig;
use crate::host::Host;
use crate::pve9::{lock, read_text};
use crate::{clock, etc_pve};

const USED_IDS_FILE: &str = "/etc/pve/virtual-guest/used-guest-ids";

const UID_ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

/// The value of `name` in a list such as `ctime=1,uid=a`.
fn member<'a>(list: &'a str, name: &str) -> Option<&'a str> {
    list.split(',')
        .find_map(|part| part.trim().strip_prefix(name)?.strip_prefix('='))
}

pub fn uid(config: &VmConfig) -> Option<&str> {
    member(config.values.get("meta")?, "uid")
}

/// Writes a configuration, which keeps the identity that the file has, or else gets a new one.
pub fn write_config(path: &Path, config: &VmConfig) -> Result<()> {
    write_config_as(path, config, None)
}

/// The same, but the guest takes the uid `adopted` if there is one.
pub fn write_config_as(path: &Path, config: &VmConfig, adopted: Option<&str>) -> Result<()> {
    let stored = VmConfig::parse(&std::fs::read_to_string(path).unwrap_or_default());
    let stored_meta = stored.values.get("meta").filter(|_| adopted.is_none());
    let kept = |name| member(stored_meta?, name);
    let now = (clock::unix_now() * 1000).to_string();
    let new_uid: String = random_bytes::<20>()?
        .iter()
        .map(|byte| char::from(UID_ALPHABET[usize::from(byte & 31)]))
        .collect();
    let rtime = kept("rtime").unwrap_or(&now);
    let uid = adopted.or(kept("uid")).unwrap_or(&new_uid);
    let identity = format!("rtime={rtime},uid={uid}");

    let mut config = config.clone();
    let meta = config.values.entry("meta".to_owned()).or_default();
    let is_other_member =
        |part: &&str| !["", "rtime", "uid"].contains(&part.split('=').next().unwrap_or_default());
    let others = meta.split(',').filter(is_other_member);
    *meta = others.chain([&*identity]).collect::<Vec<_>>().join(",");
    etc_pve::write(path, config.to_string().as_bytes())
}

/// Records the VMID of a new guest as used, unless the option `next-id` forbids it.
pub fn claim_vmid(host: &Host, id: u32) -> Result<()> {
    let settings = read_text(host, "/etc/pve/datacenter.cfg");
    let option = settings
        .lines()
        .find_map(|line| line.strip_prefix("next-id:"));
    let number = |name| member(option?, name)?.parse::<u32>().ok();

    lock::with_lock(host, "file-virtual-guest_used-guest-ids", || {
        let mut used = parse_ids(&read_text(host, USED_IDS_FILE));
        let is_new = used.insert(id);
        if number("enforce") == Some(1) {
            let range = number("lower").unwrap_or(0)..number("upper").unwrap_or(u32::MAX);
            ensure!(range.contains(&id), "guest ID {id} is out of range");
            ensure!(
                is_new || number("unique") != Some(1),
                "guest ID {id} was used before"
            );
        }
        let file = host.path(USED_IDS_FILE);
        std::fs::create_dir_all(file.with_file_name(""))?;
        etc_pve::write(&file, format_ids(&used)?.as_bytes())
    })
}

/// Reads lines such as `100-102` and `104`.
fn parse_ids(text: &str) -> BTreeSet<u32> {
    let range = |line: &str| {
        let (first, last) = line.split_once('-').unwrap_or((line, line));
        Some(first.parse::<u32>().ok()?..=last.parse().ok()?)
    };
    text.lines().filter_map(range).flatten().collect()
}

fn format_ids(ids: &BTreeSet<u32>) -> Result<String> {
    let ids: Vec<u32> = ids.iter().copied().collect();
    let mut text = String::new();
    for run in ids.chunk_by(|one, next| one + 1 == *next) {
        match run {
            [first, .., last] => writeln!(text, "{first}-{last}")?,
            _ => writeln!(text, "{}", run[0])?,
        }
    }
    Ok(text)
}
