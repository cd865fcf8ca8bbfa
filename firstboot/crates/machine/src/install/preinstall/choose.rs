//! Chooses the system disk: exactly one, exactly two for a mirror, or none. Nothing here touches a
//! disk.

use std::cmp::Reverse;
use std::fmt::Display;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::text;
use cias_site::DiskFilter;
use cias_site::values::wwn_digits;

use super::content::{self, DiskContent};
use super::disk_rules::DiskRules;
use super::inspect::DiskInspection;
use super::mirror;
use crate::data_disks::DATA_LABEL_PREFIX;
use crate::facts::disks::{Disk, DiskSignatures, describe_late_disk, is_hidden_disk};
use crate::facts::signatures::{Signature, SignatureKind};

const GIB: u64 = 1 << 30;

/// The remedy for a disk with unknown content.
const ERASE_ADVICE: &str =
    "or, if nobody needs what is on it, overwrite its first and last 2 MiB with zeroes";

/// The remedy for a disk that is faulty or cannot be identified.
const REPAIR_ADVICE: &str = "or repair that disk or take it out";

/// Why a hidden disk has no block device, and the remedy.
const HIDDEN_REASON: &str = "the firmware hides it while its SATA mode is RAID or Intel RST";
const HIDDEN_ADVICE: &str = "or set the firmware's SATA mode to AHCI";

/// All that is known about the server's disks.
#[derive(Clone, Copy, Debug)]
pub struct DiskInventory<'a> {
    /// The disks, in the order of their names.
    pub disks: &'a [Disk],
    /// What was found in the file systems of each disk that nothing uses.
    pub inspections: &'a [(Disk, DiskInspection)],
    /// Disks in the server that have no block device.
    pub late_disks: &'a [String],
    /// A person allowed installations to be overwritten, so a disk that may carry one is not in
    /// doubt.
    pub may_reinstall: bool,
    pub rules: DiskRules,
}

/// Why no disk was chosen, and what to do about it. The disk `name` may be the intended system disk,
/// although it cannot be used or identified now.
fn explain_doubt(name: impl Display, reason: &str, remedy: &str) -> String {
    format!(
        "{name} ({reason}) may be the disk that is meant, so none is chosen: no disk was touched; \
         name the system disk by its own serial number (install.disk.serial) or world wide \
         name (install.disk.wwn) in the site file, {remedy}"
    )
}

impl DiskInventory<'_> {
    pub(super) fn inspection(&self, disk: &Disk) -> Option<&DiskInspection> {
        self.inspections
            .iter()
            .find(|(inspected, _)| inspected.name == disk.name)
            .map(|(_, inspection)| inspection)
    }

    fn content(&self, disk: &Disk) -> DiskContent {
        let content = match self.inspection(disk) {
            Some(inspection) => DiskContent::classify(disk, inspection),
            None => DiskContent::classify(disk, &DiskInspection::default()),
        };
        // In a site with ZFS, a precondition refuses every root pool until a person asks.
        if self.may_reinstall || self.has_pool_of_zfs_site(disk) {
            return content.into_plain_system();
        }
        content
    }

    /// Explains the first internal disk that is in doubt, or else the first without a block device.
    fn first_doubt(&self, filter: &DiskFilter) -> Option<String> {
        for disk in self.disks.iter().filter(|disk| disk.is_internal()) {
            if let Some(fault) = self.fault(disk) {
                return Some(explain_doubt(disk.path.display(), &fault, REPAIR_ADVICE));
            }
            if !filter.erase_data
                && let Some(reason) = self.protected_boot_disk(disk)
            {
                let remedy = format!(
                    "or set install.disk.erase_data = true, or take that disk out {ERASE_ADVICE}"
                );
                return Some(explain_doubt(disk.path.display(), &reason, &remedy));
            }
        }

        let late_disk = self.late_disks.first()?;
        let name = format!("the {}", describe_late_disk(late_disk));
        let (reason, remedy) = explain_late_disk(late_disk);
        Some(explain_doubt(name, reason, remedy))
    }

    /// Why `disk` cannot be read, identified or written.
    fn fault(&self, disk: &Disk) -> Option<String> {
        if let Some(reason) = read_failure(disk).or_else(|| second_path(disk, self.disks)) {
            return Some(reason);
        }
        if !self.may_reinstall
            && let Some(inspection) = self.inspection(disk)
            && let Some(error) = &inspection.doubt
        {
            return Some(format!("it may carry a finished installation: {error}"));
        }
        if let Some(error) = &disk.udev_error {
            return Some(format!("udev says nothing about it: {error}"));
        }
        // A failing system disk may go read-only first.
        if disk.read_only {
            return Some("it is read-only".to_owned());
        }
        None
    }

    /// Describes a bootable disk that is refused for what it holds, but may still be the server's
    /// system disk. A mounted disk does not count, since its file systems were not inspected.
    fn protected_boot_disk(&self, disk: &Disk) -> Option<String> {
        if !disk.mounts.is_empty() || !content::is_bootable(disk) {
            return None;
        }
        match self.content(disk) {
            DiskContent::Data(data) => Some(format!(
                "a machine starts from it, and it holds no system that is known here: {data}"
            )),
            DiskContent::SystemWithGuests(what) => Some(format!("it holds {what}")),
            DiskContent::Nothing | DiskContent::UnfinishedInstallation | DiskContent::System(_) => {
                None
            }
        }
    }

    /// Why `disk` cannot be the system disk under `filter`.
    fn refusal(&self, disk: &Disk, filter: &DiskFilter) -> Option<String> {
        if let Some(reason) = unusable_reason(disk, self.disks, self.rules)
            .or_else(|| filter_mismatch(disk, self.disks, filter))
        {
            return Some(reason);
        }
        if is_named_by_id(disk, filter) {
            return None;
        }
        let reason = data_protection_reason(disk, &self.content(disk))?;
        if self.may_hold_cluster_data(disk) {
            Some(format!("{reason}, since the data may be a cluster's"))
        } else if filter.erase_data {
            None
        } else {
            Some(format!("{reason}, unless install.disk.erase_data is true"))
        }
    }

    /// Whether `disk` may hold this site's data. Nothing tells whose a Ceph OSD or a ZFS pool is.
    /// In a server that has been a node, an administrator may have given any disk to the cluster.
    fn may_hold_cluster_data(&self, disk: &Disk) -> bool {
        if has_data_disk_label(disk) {
            return true;
        }
        self.holds_only_data(disk)
            && (disk.signatures().any(is_of_ceph_or_zfs) || self.has_been_node())
    }

    /// An unfinished installation counts, because a power cut may have ended a reinstallation.
    fn has_been_node(&self) -> bool {
        self.disks.iter().any(|disk| {
            has_data_disk_label(disk)
                || self.has_installation(disk)
                || self.has_system_group_or_pool(disk)
                || self.content(disk) == DiskContent::UnfinishedInstallation
        })
    }

    /// Whether `disk` has the volume group `pve` or, in a site with ZFS, a root pool.
    fn has_system_group_or_pool(&self, disk: &Disk) -> bool {
        content::has_proxmox_group(disk) || self.has_pool_of_zfs_site(disk)
    }

    fn has_pool_of_zfs_site(&self, disk: &Disk) -> bool {
        self.rules.filesystem.is_zfs() && disk.signatures().any(Signature::is_of_root_pool)
    }

    /// Whether `disk` has data, and not even an unknown system.
    fn holds_only_data(&self, disk: &Disk) -> bool {
        matches!(self.content(disk), DiskContent::Data(_)) && !content::is_bootable(disk)
    }

    fn has_installation(&self, disk: &Disk) -> bool {
        self.inspection(disk)
            .is_some_and(|found| !found.installations.is_empty())
    }

    /// The disk to take instead of the first of the sorted `candidates`, and why that is passed over.
    /// This never costs anybody a system: the other disk is blank, or has an installation of ours,
    /// which is only erased on request.
    fn better_candidate<'d>(
        &self,
        candidates: &[&'d Disk],
        filter: &DiskFilter,
    ) -> Option<(&'d Disk, &'static str)> {
        let pick = filter.pick.as_deref()?;
        let (first, others) = candidates.split_first()?;
        // Beside that group or pool, as a power cut leaves it, no other disk can be installed.
        if pick == "first" || self.has_installation(first) || self.has_system_group_or_pool(first) {
            return None;
        }

        let mut spare = others.to_vec();
        spare.retain(|disk| self.has_installation(disk) || self.content(disk).is_expendable());
        if filter.min_gib.is_none()
            && let Some((min_size, reason)) = self.rules.preferred_min_size()
            && first.size < min_size
            && let Some(larger) = spare.iter().find(|disk| disk.size >= min_size)
        {
            return Some((*larger, reason));
        }

        if self.content(first).is_expendable() {
            return None;
        }
        let equal = spare.into_iter().find(|disk| disk.size == first.size)?;
        Some((equal, "it is not blank, and another disk has the same size"))
    }

    /// The system disks among the sorted `candidates`, or why there are none and what to do about it.
    fn pick<'d>(
        &self,
        candidates: &[&'d Disk],
        filter: &DiskFilter,
    ) -> Result<Vec<&'d Disk>, String> {
        let advice = "no disk was touched; set install.disk in the site file,";
        if self.rules.filesystem.is_mirror() {
            return mirror::choose_pair(candidates, filter)
                .map_err(|problem| format!("{problem}: {advice} or add, free or take out a disk"));
        }

        let holds_data = |disk| matches!(self.content(disk), DiskContent::Data(_));
        match candidates {
            [] if self.disks.iter().any(holds_data) => Err(format!(
                "no disk is fit for the system: {advice} free a disk {ERASE_ADVICE}"
            )),
            [] => Err(format!(
                "no disk is fit for the system: {advice} or free a disk"
            )),
            [_, _, ..] if filter.pick.is_none() => Err(format!(
                "{} disks are fit for the system and install.disk.pick does not say which: {advice} or free a disk",
                candidates.len()
            )),
            [first, ..] => Ok(vec![*first]),
        }
    }
}

/// The chosen disks, if any, and the verdict on every disk.
#[derive(Debug)]
pub struct DiskChoice {
    /// The system disk, both disks of a mirror, or none.
    pub disks: Vec<Disk>,
    /// What each of these disks holds.
    pub contents: Vec<DiskContent>,
    /// One line for each disk, even if its firmware or file systems report line breaks. It also
    /// names what was installed on the disk before.
    pub table: Vec<String>,
    /// If no disk was chosen: why not, and the remedy.
    pub problem: Option<String>,
}

impl DiskChoice {
    /// Refuses with the table if no disk was chosen.
    pub(crate) fn ensure_made(&self) -> Result<()> {
        let Some(problem) = &self.problem else {
            return Ok(());
        };
        let table = if self.table.is_empty() {
            "  no disk at all".to_owned()
        } else {
            self.table.join("\n")
        };
        Err(ErrorClass::Refused.error(format!("{problem}. Seen:\n{table}")))
    }
}

/// Chooses the system disk by `filter`.
///
/// Only its own serial number or world wide name identifies a disk at every boot. Unless the filter
/// has one, a disk with data is taken only with the user's consent, and none at all while another
/// disk is in doubt, since that may be the one that was meant.
pub fn choose_system_disk(inventory: &DiskInventory, filter: &DiskFilter) -> DiskChoice {
    let mut candidates: Vec<&Disk> = inventory
        .disks
        .iter()
        .filter(|disk| inventory.refusal(disk, filter).is_none())
        .collect();

    // The disks come in the order of their names, and the sort is stable: the pick never varies.
    // Of equal disks, one with a system is erased before one with only data.
    match filter.pick.as_deref() {
        Some("smallest") => {
            candidates.sort_by_key(|disk| (disk.size, inventory.holds_only_data(disk)));
        }
        Some("largest") => {
            candidates.sort_by_key(|disk| (Reverse(disk.size), inventory.holds_only_data(disk)));
        }
        _ => {}
    }

    let mut picked = inventory.pick(&candidates, filter);
    let mut passed_over = None;
    if !inventory.rules.filesystem.is_mirror()
        && let Some((better, reason)) = inventory.better_candidate(&candidates, filter)
    {
        passed_over = candidates.first().map(|disk| (&disk.name, reason));
        picked = Ok(vec![better]);
    }

    let is_certain = if candidates.is_empty() {
        // If the disk that the site names is missing, it is not one of those in doubt.
        filter.serial.is_some() || filter.wwn.is_some()
    } else {
        candidates.iter().all(|disk| is_named_by_id(disk, filter))
    };
    if !is_certain && let Some(doubt) = inventory.first_doubt(filter) {
        picked = Err(doubt);
    }
    let chosen = picked.as_deref().unwrap_or_default();

    let mut table = Vec::new();
    for disk in inventory.disks {
        let verdict = match inventory.refusal(disk, filter) {
            Some(reason) => format!("refused, {reason}"),
            None if chosen.iter().any(|chosen| chosen.name == disk.name) => {
                match inventory.content(disk).describe() {
                    Some(what) => format!("chosen, it holds {what}"),
                    None => "chosen".into(),
                }
            }
            None if chosen.is_empty() => "would do".into(),
            None => match passed_over {
                Some((name, reason)) if *name == disk.name => format!("passed over, {reason}"),
                _ => "not picked".into(),
            },
        };
        let installations = inventory
            .inspection(disk)
            .and_then(DiskInspection::describe);
        let carries = installations.map_or(String::new(), |found| format!("; carries {found}"));
        table.push(text::line(&format!(
            "  {}: {verdict}{carries}",
            disk.describe()
        )));
    }
    for disk in inventory.late_disks {
        let (reason, _) = explain_late_disk(disk);
        table.push(format!("  {}: refused, {reason}", describe_late_disk(disk)));
    }

    DiskChoice {
        disks: chosen.iter().copied().cloned().collect(),
        contents: chosen.iter().map(|disk| inventory.content(disk)).collect(),
        table,
        problem: picked.err(),
    }
}

/// Why the disk `name` cannot be used, and the remedy.
fn explain_late_disk(name: &str) -> (&'static str, &'static str) {
    if is_hidden_disk(name) {
        (HIDDEN_REASON, HIDDEN_ADVICE)
    } else {
        ("it has no block device", REPAIR_ADVICE)
    }
}

/// Is there a fit disk that the site names by its own serial number or world wide name, and that is
/// no member of an array or volume group? Then a late disk is neither the one that was meant nor at
/// risk.
pub(crate) fn has_named_standalone_disk(
    disks: &[Disk],
    filter: &DiskFilter,
    rules: DiskRules,
) -> bool {
    disks.iter().any(|disk| {
        is_named_by_id(disk, filter)
            && unusable_reason(disk, disks, rules)
                .or_else(|| filter_mismatch(disk, disks, filter))
                .is_none()
            && !disk.signatures().any(Signature::is_member)
    })
}

/// Why a disk, or a partition of it, can't be read.
fn read_failure(disk: &Disk) -> Option<String> {
    if let DiskSignatures::Unreadable(error) = &disk.contents {
        return Some(format!("it cannot be read: {error}"));
    }
    disk.unreadable_partition()
        .map(|(path, error)| format!("{} cannot be read: {error}", path.display()))
}

/// Names another block device that may be a second path to this disk.
fn second_path(disk: &Disk, all: &[Disk]) -> Option<String> {
    let twin = all
        .iter()
        .find(|other| other.name != disk.name && other.may_be_same_disk(disk))?;
    Some(format!(
        "{} has the same serial number or world wide name",
        twin.path.display()
    ))
}

/// Why the disk is unusable whatever the filter says.
fn unusable_reason(disk: &Disk, all: &[Disk], rules: DiskRules) -> Option<String> {
    if disk.boot_medium {
        Some("it is the boot medium or carries an ISO image".into())
    } else if disk.removable {
        Some("it is removable or on USB".into())
    } else if !disk.mounts.is_empty() {
        Some(format!("it is mounted on {}", disk.mounts.join(", ")))
    } else if disk.swap {
        Some("its swap is in use".into())
    } else if disk.read_only {
        Some("it is read-only".into())
    } else if let Some(reason) = read_failure(disk).or_else(|| second_path(disk, all)) {
        Some(reason)
    } else {
        rules.obstacle(disk)
    }
}

/// Why a disk with data is not taken unless the site names it by serial number or world wide name.
/// Device names change from boot to boot, and which disks are left changes with each one that is
/// late or broken.
fn data_protection_reason(disk: &Disk, content: &DiskContent) -> Option<String> {
    let what = match content {
        DiskContent::Data(data) => format!("data and no operating system ({data})"),
        DiskContent::SystemWithGuests(what) => what.clone(),
        DiskContent::Nothing | DiskContent::UnfinishedInstallation | DiskContent::System(_) => {
            return None;
        }
    };
    let serial_hint = disk
        .serial
        .as_ref()
        .map_or(String::new(), |serial| format!(" = {serial:?}"));
    Some(format!(
        "it holds {what}: only install.disk.serial{serial_hint} or install.disk.wwn can name it"
    ))
}

/// Any site's label counts: the site's key, by which its own disks are known, may have been replaced.
fn has_data_disk_label(disk: &Disk) -> bool {
    disk.signatures()
        .filter_map(|found| found.label.as_deref())
        .any(|label| label.starts_with(DATA_LABEL_PREFIX))
}

fn is_of_ceph_or_zfs(found: &Signature) -> bool {
    found.kind == SignatureKind::Zfs || found.is_of_ceph()
}

/// Why the site's filter leaves the disk out.
fn filter_mismatch(disk: &Disk, all: &[Disk], filter: &DiskFilter) -> Option<String> {
    let path = disk.path.to_string_lossy();
    let wanted = |key: &str, value: String| Some(format!("install.disk.{key} wants {value}"));
    let fits_none = |values: Vec<&str>, fits: &dyn Fn(&str) -> bool| {
        !values.is_empty() && !values.into_iter().any(fits)
    };

    if fits_none(filter.paths(), &|pattern| glob_matches(pattern, &path)) {
        wanted("path", filter.paths().join(" or "))
    } else if fits_none(filter.serials(), &|serial| has_serial(disk, all, serial)) {
        let quoted: Vec<_> = filter
            .serials()
            .iter()
            .map(|it| format!("{it:?}"))
            .collect();
        wanted("serial", quoted.join(" or "))
    } else if fits_none(filter.wwns(), &|name| has_wwn(disk, name)) {
        wanted("wwn", filter.wwns().join(" or "))
    } else if disk.networked && !is_named_by_id(disk, filter) {
        Some(
            "it is reached over iSCSI or Fibre Channel, and neither install.disk.serial nor install.disk.wwn names it"
                .into(),
        )
    } else if let Some(glob) = &filter.model
        && !glob_matches(glob, disk.model.as_deref().unwrap_or_default())
    {
        wanted("model", format!("{glob:?}"))
    } else if let Some(glob) = &filter.id_serial
        && !disk
            .id_serial
            .as_ref()
            .is_some_and(|found| glob_matches(glob, found))
    {
        let found = disk.id_serial.as_deref().unwrap_or_default();
        wanted("id_serial", format!("{glob:?}, not {found:?}"))
    } else if let Some(min_gib) = filter.min_gib
        && disk.size < u64::from(min_gib) * GIB
    {
        wanted("min_gib", min_gib.to_string())
    } else if let Some(max_gib) = filter.max_gib
        && disk.size > u64::from(max_gib) * GIB
    {
        wanted("max_gib", max_gib.to_string())
    } else {
        None
    }
}

/// Does the site name the disk by its own serial number or world wide name? A RAID controller's
/// serial number does not count: it fits whichever volume is left.
fn is_named_by_id(disk: &Disk, filter: &DiskFilter) -> bool {
    let by_serial = disk
        .serial
        .as_deref()
        .is_some_and(|serial| filter.serials().contains(&serial));
    by_serial || filter.wwns().iter().any(|name| has_wwn(disk, name))
}

fn has_wwn(disk: &Disk, wanted: &str) -> bool {
    let digits = |name: &str| wwn_digits(&name.to_ascii_lowercase()).to_owned();
    disk.wwn
        .as_ref()
        .is_some_and(|found| digits(found) == digits(wanted))
}

/// Is `wanted` the disk's serial number, or one that SCSI reports for this disk alone?
fn has_serial(disk: &Disk, all: &[Disk], wanted: &str) -> bool {
    let reports_it = |disk: &Disk| {
        [&disk.serial, &disk.scsi_serial]
            .into_iter()
            .flatten()
            .any(|serial| serial == wanted)
    };
    disk.serial.as_deref() == Some(wanted)
        || (reports_it(disk) && all.iter().filter(|other| reports_it(other)).count() == 1)
}

/// Does `text` fit a pattern with `*` (any characters) and `?` (one)?
pub fn glob_matches(pattern: &str, text: &str) -> bool {
    let text: Vec<char> = text.chars().collect();

    // row[n]: whether the pattern so far matches the first n characters.
    let mut row = vec![false; text.len() + 1];
    row[0] = true;
    for part in pattern.chars() {
        let mut next = vec![false; text.len() + 1];
        for at in 0..=text.len() {
            next[at] = match part {
                '*' => row[at] || (at > 0 && next[at - 1]),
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
