//! Which disk becomes the system's: exactly one, or none. Pure.

use std::cmp::Reverse;

use anyhow::Result;

use super::content::{self, Content};
use super::look::Look;
use crate::facts::disks::{Contents, Disk, human};
use crate::facts::signatures::Signature;
use cias_host::outcome::Class;
use cias_host::text;
use cias_site::DiskFilter;
use cias_site::values::vendor_takes;

/// Below this the vendor's installer gives up, after it has partitioned (docs/facts.md: `hdgb < 4`).
const LEAST: u64 = 4 << 30;
const GIB: u64 = 1 << 30;

/// The way out for a disk with unknown content.
const ERASE: &str =
    "or, if nobody needs what is on it, overwrite its first and last 2 MiB with zeroes";

/// All that was found out about the disks of the server.
#[derive(Clone, Copy, Debug)]
pub struct Seen<'a> {
    /// The disks, in the order of their names.
    pub disks: &'a [Disk],
    /// What was found in the file systems of each disk that nothing uses.
    pub looks: &'a [(Disk, Look)],
    /// Disks in the server that have no block device.
    pub late: &'a [String],
    /// A person allowed installations to be overwritten, so a disk that may carry one is not in doubt.
    pub reinstall: bool,
}

impl Seen<'_> {
    fn look(&self, disk: &Disk) -> Option<&Look> {
        self.looks
            .iter()
            .find(|(looked_at, _)| looked_at.name == disk.name)
            .map(|(_, look)| look)
    }

    fn content(&self, disk: &Disk) -> Content {
        self.look(disk).map_or_else(
            || Content::of(disk, &Look::default()),
            |look| Content::of(disk, look),
        )
    }

    /// The first of the server's own disks that is in doubt, with the reason and the way out. Disks that are
    /// plugged in from outside are not the server's own.
    fn doubt(&self) -> Option<(String, String)> {
        let mend = || "or mend that disk or take it out".to_owned();
        let inside = self
            .disks
            .iter()
            .filter(|disk| !disk.removable && !disk.networked && !disk.boot_medium);
        let unknown = inside.into_iter().find_map(|disk| {
            let look = self
                .look(disk)
                .filter(|_| !self.reinstall)
                .and_then(|look| {
                    Some(format!(
                        "it may carry a finished installation: {}",
                        look.doubt.as_ref()?
                    ))
                });
            let udev = || {
                Some(format!(
                    "udev says nothing about it: {}",
                    disk.unasked.as_ref()?
                ))
            };
            // A system disk that fails may go read-only first.
            let closed = || disk.read_only.then(|| "it is read-only".to_owned());
            let broken = hidden(disk)
                .or_else(|| twin(disk, self.disks))
                .or(look)
                .or_else(udev)
                .or_else(closed);
            let (why, way_out) = match broken {
                Some(why) => (why, mend()),
                None => (
                    self.strange(disk)?,
                    format!("or take that disk out {ERASE}"),
                ),
            };
            Some((format!("{} ({why})", disk.path.display()), way_out))
        });
        let late = || {
            Some((
                format!(
                    "the SCSI disk {} (it has no block device)",
                    self.late.first()?
                ),
                mend(),
            ))
        };
        unknown.or_else(late)
    }

    /// Why a bootable disk is in doubt that holds no known operating system: it may still be the server's
    /// system disk. A mounted disk is left out, since its file systems were not looked into.
    fn strange(&self, disk: &Disk) -> Option<String> {
        let Content::Data(what) = self.content(disk) else {
            return None;
        };
        (disk.mounts.is_empty() && content::boots(disk)).then(|| {
            format!("a machine starts from it, and it holds no system that is known here: {what}")
        })
    }
}

/// What was seen, and why each disk but the chosen one was refused.
#[derive(Debug)]
pub struct Choice<'a> {
    /// The disk, if exactly one is left.
    pub disk: Option<&'a Disk>,
    /// What it holds.
    pub content: Content,
    /// One line for each disk, even if its firmware or file systems report line breaks. It also names what
    /// was installed on the disk before.
    pub table: Vec<String>,
    /// If there is no disk: why not exactly one was left, and the way out.
    pub problem: String,
}

impl<'a> Choice<'a> {
    /// The disk, or a refusal with the table.
    pub fn disk(&self) -> Result<&'a Disk> {
        self.disk.ok_or_else(|| {
            let seen = if self.table.is_empty() {
                vec!["  no disk at all".into()]
            } else {
                self.table.clone()
            };
            Class::Refused.error(format!("{}. Seen:\n{}", self.problem, seen.join("\n")))
        })
    }
}

/// Chooses by `filter`. Only a disk's own serial number or world wide name identifies it at every boot.
/// Without them no disk with data is taken, and none at all while another is in doubt, which may be the one
/// that was meant.
pub fn choose<'a>(seen: &Seen<'a>, filter: &DiskFilter) -> Choice<'a> {
    let disks = seen.disks;
    let judged: Vec<(&Disk, Option<String>)> = disks
        .iter()
        .map(|disk| {
            let reason = never(disk, disks).or_else(|| unwanted(disk, disks, filter));
            let spared = || {
                if is_named(disk, filter) {
                    None
                } else {
                    spared(disk, &seen.content(disk))
                }
            };
            (disk, reason.or_else(spared))
        })
        .collect();
    let mut left: Vec<&Disk> = judged
        .iter()
        .filter(|(_, reason)| reason.is_none())
        .map(|(disk, _)| *disk)
        .collect();
    // `disks` comes in the order of names, and sorting keeps that order among equals: the pick is always the
    // same.
    match filter.pick.as_deref() {
        Some("smallest") => left.sort_by_key(|disk| disk.size),
        Some("largest") => left.sort_by_key(|disk| Reverse(disk.size)),
        _ => {}
    }
    // If the disk that the site names is missing, it is not one of those in doubt.
    let sure = match left.as_slice() {
        [] => filter.serial.is_some() || filter.wwn.is_some(),
        left => left.iter().all(|disk| is_named(disk, filter)),
    };
    let doubt = if sure { None } else { seen.doubt() };
    let only = if filter.pick.is_some() {
        left.first()
    } else {
        left.first().filter(|_| left.len() == 1)
    };
    let chosen = only.copied().filter(|_| doubt.is_none());
    let content = chosen.map_or(Content::Nothing, |disk| seen.content(disk));
    let mut table: Vec<String> = judged
        .iter()
        .map(|(disk, reason)| {
            let verdict = match reason {
                Some(reason) => format!("refused, {reason}"),
                None if chosen.is_some_and(|chosen| chosen.name == disk.name) => {
                    match content.describe() {
                        Some(what) => format!("chosen, it holds {what}"),
                        None => "chosen".into(),
                    }
                }
                None if doubt.is_some() || filter.pick.is_none() => "would do".into(),
                None => "not picked".into(),
            };
            let carried = seen.look(disk).and_then(Look::describe);
            let carried = carried.map_or(String::new(), |found| format!("; carries {found}"));
            text::line(&format!("  {}: {verdict}{carried}", disk.describe()))
        })
        .collect();
    table.extend(
        seen.late
            .iter()
            .map(|disk| format!("  SCSI disk {disk}: refused, it has no block device")),
    );
    let way_out = "no disk was touched; set install.disk in the site file,";
    let holds_data = |disk| matches!(seen.content(disk), Content::Data(_));
    let problem = match (doubt, left.len()) {
        (Some((doubt, way_out)), _) => format!(
            "{doubt} may be the disk that is meant, so none is chosen: no disk was touched; name the system disk by \
             its own serial number (install.disk.serial) or world wide name (install.disk.wwn) in the site file, {way_out}"
        ),
        (None, 0) if disks.iter().any(holds_data) => {
            format!("no disk is fit for the system: {way_out} free a disk {ERASE}")
        }
        (None, 0) => format!("no disk is fit for the system: {way_out} or free a disk"),
        (None, n) => {
            format!(
                "{n} disks are fit for the system and install.disk.pick does not say which: {way_out} or free a disk"
            )
        }
    };
    Choice {
        disk: chosen,
        content,
        table,
        problem,
    }
}

/// Is there a fit disk that the site names by its own serial number or world wide name, and that is no member
/// of an array or volume group? Then a late disk is neither the one that was meant nor at risk.
pub fn is_enough(disks: &[Disk], filter: &DiskFilter) -> bool {
    disks.iter().any(|disk| {
        is_named(disk, filter)
            && never(disk, disks)
                .or_else(|| unwanted(disk, disks, filter))
                .is_none()
            && !disk.signatures().any(Signature::is_member)
    })
}

/// Why a disk, or a partition of it, can't be read.
fn hidden(disk: &Disk) -> Option<String> {
    if let Contents::Unreadable(error) = &disk.contents {
        return Some(format!("it cannot be read: {error}"));
    }
    disk.unreadable_partition()
        .map(|(path, error)| format!("{} cannot be read: {error}", path.display()))
}

/// Which other block device may be a second path to this disk.
fn twin(disk: &Disk, all: &[Disk]) -> Option<String> {
    let twin = all
        .iter()
        .find(|other| other.name != disk.name && other.may_be(disk))?;
    Some(format!(
        "{} has the same serial number or world wide name",
        twin.path.display()
    ))
}

/// Reasons that no filter overrules.
fn never(disk: &Disk, all: &[Disk]) -> Option<String> {
    let used = (!disk.mounts.is_empty()).then(|| disk.mounts.join(", "));
    if disk.boot_medium {
        Some("it is the boot medium or carries an ISO image".into())
    } else if disk.removable {
        Some("it is removable or on USB".into())
    } else if let Some(points) = used {
        Some(format!("it is mounted on {points}"))
    } else if disk.swap {
        Some("its swap is in use".into())
    } else if disk.read_only {
        Some("it is read-only".into())
    } else if let Some(reason) = hidden(disk).or_else(|| twin(disk, all)) {
        Some(reason)
    } else if !vendor_takes(&disk.name) {
        Some("the vendor's installer knows no device of that name".into())
    } else if disk.size < LEAST {
        Some(format!("it is smaller than {}", human(LEAST)))
    } else {
        None
    }
}

/// Why a disk with data is not taken unless the site names it by serial number or world wide name. Device
/// names change from boot to boot, and which disks are left changes with each one that is late or broken.
fn spared(disk: &Disk, content: &Content) -> Option<String> {
    let Content::Data(what) = content else {
        return None;
    };
    let own = disk
        .serial
        .as_ref()
        .map_or(String::new(), |serial| format!(" = {serial:?}"));
    Some(format!(
        "it holds data and no operating system ({what}): only install.disk.serial{own} or install.disk.wwn can name it"
    ))
}

/// Why the site's filter leaves the disk out.
fn unwanted(disk: &Disk, all: &[Disk], filter: &DiskFilter) -> Option<String> {
    let path = disk.path.to_string_lossy();
    let wanted = |key: &str, value: String| Some(format!("install.disk.{key} wants {value}"));
    if let Some(name) = &filter.path
        && *name != path
    {
        wanted("path", name.clone())
    } else if let Some(serial) = &filter.serial
        && !has_serial(disk, all, serial)
    {
        wanted("serial", format!("{serial:?}"))
    } else if let Some(name) = &filter.wwn
        && !has_wwn(disk, name)
    {
        wanted("wwn", name.clone())
    } else if disk.networked && !is_named(disk, filter) {
        Some(
            "it is reached over iSCSI or Fibre Channel, and neither install.disk.serial nor install.disk.wwn names it"
                .into(),
        )
    } else if let Some(glob) = &filter.model
        && !matches(glob, disk.model.as_deref().unwrap_or_default())
    {
        wanted("model", format!("{glob:?}"))
    } else if let Some(least) = filter.min_gib
        && disk.size < u64::from(least) * GIB
    {
        wanted("min_gib", least.to_string())
    } else if let Some(most) = filter.max_gib
        && disk.size > u64::from(most) * GIB
    {
        wanted("max_gib", most.to_string())
    } else {
        None
    }
}

/// Does the site name the disk by its own serial number or world wide name? A RAID controller's serial number
/// does not count: it fits whichever volume is left.
fn is_named(disk: &Disk, filter: &DiskFilter) -> bool {
    let by_serial = filter.serial.is_some() && filter.serial == disk.serial;
    by_serial || filter.wwn.as_ref().is_some_and(|name| has_wwn(disk, name))
}

fn has_wwn(disk: &Disk, wanted: &str) -> bool {
    disk.wwn
        .as_ref()
        .is_some_and(|found| digits_of(found) == digits_of(wanted))
}

/// Is `wanted` the disk's serial number, or one that SCSI reports for this disk alone?
fn has_serial(disk: &Disk, all: &[Disk], wanted: &str) -> bool {
    let tells = |disk: &Disk| {
        [&disk.serial, &disk.scsi_serial]
            .into_iter()
            .flatten()
            .any(|serial| serial == wanted)
    };
    disk.serial.as_deref() == Some(wanted)
        || tells(disk) && all.iter().filter(|other| tells(other)).count() == 1
}

/// The digits of a world wide name, however it is written: `0x5000c5...`, `5000C5...`, or as
/// `/dev/disk/by-id` has it.
fn digits_of(name: &str) -> String {
    let plain = name.to_ascii_lowercase();
    let plain = plain.strip_prefix("wwn-").unwrap_or(&plain);
    plain.strip_prefix("0x").unwrap_or(plain).to_owned()
}

/// Does `text` fit a pattern with `*` (any characters) and `?` (one)?
pub fn matches(pattern: &str, text: &str) -> bool {
    let (pattern, text): (Vec<char>, Vec<char>) =
        (pattern.chars().collect(), text.chars().collect());
    // row[n]: does the pattern so far fit the first n characters?
    let mut row = vec![false; text.len() + 1];
    row[0] = true;
    for part in pattern {
        let mut next = vec![false; text.len() + 1];
        for at in 0..=text.len() {
            next[at] = match part {
                '*' => row[at] || at > 0 && next[at - 1],
                '?' => at > 0 && row[at - 1],
                plain => at > 0 && row[at - 1] && text[at - 1] == plain,
            };
        }
        row = next;
    }
    row[text.len()]
}

#[cfg(test)]
mod tests;
