//! What happens before Proxmox's installer starts: choose the system disk, refuse or clear it, and
//! write the answers.

mod answers;
pub mod choose;
pub mod clear;
pub mod content;
pub mod disk_lock;
pub mod disk_rules;
mod guest_volumes;
pub mod inspect;
pub mod marker;
pub mod media_check;
mod mirror;
mod operating_system;
pub mod preconditions;
mod recheck;
mod scan;
pub mod writers;

use std::path::{Path, PathBuf};

pub use answers::{Answers, build_answers};
use anyhow::{Context, Result};
use choose::DiskInventory;
use cias_host::console::Console;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::{files, random};
use cias_platform::Platform;
use cias_platform::installer::{self, Installer};
use cias_site::region::{self, RegionPayload};
use cias_site::tables::{self, InstallerTables};
use cias_site::{HardwareId, Site};
use clear::WipeOrder;
use content::DiskContent;
use disk_lock::DiskLock;
use disk_rules::DiskRules;
use inspect::DiskInspection;
use media_check::MediaCheck;

use crate::facts::ServerFacts;
use crate::facts::disks::{Disk, DiskSource};

/// The directory for all files of the installation, since the installer's own root is read-only.
pub const WORK_DIR: &str = "/tmp/cias";

/// The seconds in which a person can read that a part of the shared storage is about to be erased.
const MIN_COUNTDOWN_FOR_CHUNKS: u16 = 60;

#[derive(Clone, Debug)]
pub struct PreinstallOptions {
    /// The file with the site's region.
    pub region: PathBuf,
    /// The file to write the answers to.
    pub answers: PathBuf,
    /// A path in the directory whose lock keeps other processes away from the disks.
    pub lock_path: PathBuf,
    /// Print the decision and change nothing.
    pub dry_run: bool,
}

impl Default for PreinstallOptions {
    fn default() -> Self {
        Self {
            region: region::REGION_PATH.into(),
            answers: Path::new(WORK_DIR).join("answers.json"),
            lock_path: Path::new(WORK_DIR).join("look"),
            dry_run: false,
        }
    }
}

/// Our arguments on the kernel command line. [`Installer::kernel_arg`] spells them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KernelArgs {
    /// `auto`: one of our menu entries has booted this server.
    pub(crate) unattended: bool,
    /// `reinstall`: a finished installation may be overwritten.
    pub(crate) reinstall: bool,
    /// `countdown=N`: seconds, instead of the site's.
    pub(crate) countdown: Option<u16>,
    /// `build=ID`: the build on the media whose menu has booted this server.
    pub(crate) build: Option<String>,
}

impl KernelArgs {
    pub(crate) fn read(root: &Sysroot) -> Result<Self> {
        let line = root.read_text("/proc/cmdline")?;
        Ok(Self::parse(&line, installer::of(Platform::of(root))))
    }

    /// If the countdown is not a number, the site's is used: a typing error must not shorten it.
    fn parse(line: &str, installer: &Installer) -> Self {
        let has = |name: &str| {
            let wanted = installer.kernel_arg(name);
            line.split_whitespace().any(|arg| arg == wanted)
        };
        let values = |name: &str| {
            let prefix = installer.kernel_arg(name) + "=";
            let args = line.split_whitespace();
            args.filter_map(move |arg| arg.strip_prefix(&prefix))
        };
        Self {
            unattended: has("auto"),
            reinstall: has("reinstall"),
            countdown: values("countdown").find_map(|value| value.parse().ok()),
            build: values("build").next().map(str::to_owned),
        }
    }
}

/// What was decided, before anything is written.
#[derive(Debug)]
pub struct InstallDecision {
    /// The system disk, or both disks of a mirror.
    pub disks: Vec<Disk>,
    /// What each of these disks holds.
    pub contents: Vec<DiskContent>,
    /// Volume groups to stop first; all of them lie on these disks alone.
    pub volume_groups: Vec<String>,
    /// Describes the CIAS installations on these disks.
    pub(crate) old_installations: Vec<String>,
    /// One line for each disk seen.
    pub table: Vec<String>,
    /// The answers, without the password.
    pub answers: Answers,
    /// Disks that had no block device by then.
    pub late_disks: Vec<String>,
    /// How many seconds a person has to cancel.
    pub(crate) countdown: u16,
}

/// Reads the site's region.
pub fn read_site_region(path: &Path) -> Result<(RegionPayload, Site)> {
    let bytes = files::read(path)?;
    let payload = region::decode(&bytes)?;
    let site = payload.site()?;
    Ok((payload, site))
}

/// Chooses the system disk and the answers, or refuses. Writes nothing to any disk.
pub fn decide(
    system: &System,
    source: &DiskSource,
    hardware: &HardwareId,
    options: &PreinstallOptions,
) -> Result<InstallDecision> {
    let lock = DiskLock::acquire(&options.lock_path, disk_lock::DISK_LOCK_TIMEOUT)?;
    decide_locked(&lock, system, source, hardware, options, &[])
}

/// As [`decide`], for a caller that holds the lock. The disks in `known_late` are not waited for
/// again.
fn decide_locked(
    _lock: &DiskLock,
    system: &System,
    source: &DiskSource,
    hardware: &HardwareId,
    options: &PreinstallOptions,
    known_late: &[String],
) -> Result<InstallDecision> {
    let (payload, site) = read_site_region(&options.region)?;
    let kernel_args = KernelArgs::read(&system.root)?;
    let machine = site.matching_entry(hardware)?;
    preconditions::check_has_entry(&site, machine)?;
    let site = site.for_server(machine);
    let rules = DiskRules::of_running_installer(&system.root, &site);
    let mut answers = if rules.installer.takes_answer_file {
        answers::answers_with_codes(&site, machine, hardware)
    } else {
        let tables = InstallerTables {
            country: system.root.read_text(tables::COUNTRY_TABLE_PATH)?,
            zones: system.root.read_text(tables::ZONE_TABLE_PATH)?,
        };
        build_answers(&site, machine, hardware, &tables)?
    };

    let filter = &site.install.disk;
    let is_named = filter.serial.is_some() || filter.wwn.is_some();
    // A late disk may have another root pool, which an installation onto ZFS would rename.
    let may_skip_wait = is_named && !rules.filesystem.is_zfs();
    let is_enough =
        || Ok(may_skip_wait && choose::has_named_standalone_disk(&source.disks()?, filter, rules));
    let late_disks = scan::wait_for_disks(system, source, known_late, is_enough)?;
    let disks = source.disks()?;
    let inspections = inspect_unused_disks(system, &disks)?;

    let inventory = DiskInventory {
        disks: &disks,
        inspections: &inspections,
        late_disks: &late_disks,
        may_reinstall: kernel_args.reinstall,
        rules,
    };
    let choice = choose::choose_system_disk(&inventory, filter);
    for line in &choice.table {
        log::debug!("{line}");
    }
    choice.ensure_made()?;
    let chosen = choice.disks;
    let table = choice.table;

    let mapper_uuid = |name: &str| device_mapper_uuid(&system.root, name);
    let run_vgs = || Ok(system.runner.run(&list_volume_groups())?.stdout);
    let volume_groups =
        preconditions::check_all(&chosen, &inventory, &payload.build_id, mapper_uuid, run_vgs)
            .map_err(|error| with_disk_table(error, &table))?;

    // Only the front end reads this answer, and its installer knows no mirrors.
    answers.disk = join_paths(&chosen);
    let found = || chosen.iter().filter_map(|disk| inventory.inspection(disk));
    let old_installations = found().filter_map(DiskInspection::describe).collect();
    let mut site_countdown = site.install.countdown;
    if found().any(|found| found.has_system_volume) {
        site_countdown = site_countdown.max(MIN_COUNTDOWN_FOR_CHUNKS);
    }
    let countdown = kernel_args.countdown.unwrap_or(site_countdown);
    Ok(InstallDecision {
        disks: chosen,
        contents: choice.contents,
        volume_groups,
        old_installations,
        table,
        answers,
        late_disks,
        countdown,
    })
}

/// Such as `/dev/sda and /dev/sdb`.
pub(crate) fn join_paths(disks: &[Disk]) -> String {
    let paths: Vec<_> = disks
        .iter()
        .map(|disk| disk.path.to_string_lossy())
        .collect();
    paths.join(" and ")
}

/// Keeps `max_shown` of the `items`, and only counts the others.
fn truncate_with_count(items: &mut Vec<String>, max_shown: usize) {
    if items.len() > max_shown {
        let more = items.drain(max_shown..).count();
        items.push(format!("{more} more"));
    }
}

/// The UUID of a device mapper device, which begins with its kind.
pub(crate) fn device_mapper_uuid(root: &Sysroot, name: &str) -> Option<String> {
    root.read_trimmed(&format!("/sys/block/{name}/dm/uuid"))
}

/// The command that lists the volume groups and what they lie on, for
/// [`preconditions::check_volume_groups`].
pub(crate) fn list_volume_groups() -> Command {
    Command::new("vgs").args(["--noheadings", "--separator", ",", "-o", "vg_name,pv_name"])
}

/// Adds the list of all disks to a refusal of the chosen one: its reader has to find that disk or
/// name another.
fn with_disk_table(error: anyhow::Error, table: &[String]) -> anyhow::Error {
    if ErrorClass::of(&error) != ErrorClass::Refused {
        return error;
    }
    ErrorClass::Refused.error(format!(
        "{error:#}; or name another disk as install.disk in the site file and build the ISO again. Seen:\n{}",
        table.join("\n")
    ))
}

/// Inspects every disk that is neither mounted nor the install media.
fn inspect_unused_disks(system: &System, disks: &[Disk]) -> Result<Vec<(Disk, DiskInspection)>> {
    let free = disks
        .iter()
        .filter(|disk| disk.mounts.is_empty() && !disk.boot_medium);
    free.map(|disk| Ok((disk.clone(), inspect::inspect_disk(system, disk)?)))
        .collect()
}

/// As [`clear_after_countdown`], and writes the answers for the front end.
pub fn apply(
    system: &System,
    source: &DiskSource,
    facts: &ServerFacts,
    console: &mut Console,
    decision: &InstallDecision,
    options: &PreinstallOptions,
    media_check: Option<MediaCheck>,
) -> Result<DiskLock> {
    let lock = clear_after_countdown(
        system,
        source,
        facts,
        console,
        decision,
        options,
        media_check,
    )?;
    write_answers(&decision.answers, &options.answers)?;
    Ok(lock)
}

/// Counts down, waits for the `media_check` to pass, decides again, and clears the disk if the
/// decision is the same. The returned lock keeps other processes off the disks while Proxmox's
/// installer works.
pub fn clear_after_countdown(
    system: &System,
    source: &DiskSource,
    facts: &ServerFacts,
    console: &mut Console,
    decision: &InstallDecision,
    options: &PreinstallOptions,
    mut media_check: Option<MediaCheck>,
) -> Result<DiskLock> {
    preconditions::check_has_nic(facts)?;

    let mut losses = Vec::new();
    for (disk, content) in decision.disks.iter().zip(&decision.contents) {
        losses.push(format!("ALL DATA ON {} IS LOST.", disk.describe()));
        losses.extend(content.describe().map(|what| format!("It holds {what}.")));
    }
    console.print(&format!(
        "\ncias: this server is installed now. {}\n{}",
        losses.join("\n"),
        decision.table.join("\n")
    ));
    console.countdown_with(
        &format!(
            "Press any key to stop. Erasing {} in",
            join_paths(&decision.disks)
        ),
        decision.countdown,
        |console| {
            if let Some(check) = media_check.take_if(|check| check.is_finished()) {
                check.finish(console)?;
            }
            Ok(media_check.as_ref().map(MediaCheck::describe))
        },
    )?;

    let lock = DiskLock::acquire(&options.lock_path, disk_lock::DISK_LOCK_TIMEOUT)?;
    let now = decide_locked(
        &lock,
        system,
        source,
        &facts.hardware_id(),
        options,
        &decision.late_disks,
    )
    .context("checking again after the countdown")?;
    recheck::ensure_unchanged(decision, &now)?;

    clear::deactivate(system, &decision.disks, &decision.volume_groups)?;
    let order = if installer::of(Platform::of(&system.root)).boots_by_uefi {
        WipeOrder::TableFirst
    } else {
        WipeOrder::PartitionsFirst
    };
    let mut disks = Vec::new();
    for disk in &decision.disks {
        disks.push(reread_deactivated_disk(source, disk)?);
    }
    clear::clear_disks(system, &disks, order)?;
    for disk in &disks {
        log::info!("{} is cleared", disk.describe());
    }
    Ok(lock)
}

/// Reads the disk's facts again after all that held it was stopped. Nothing else about it may have
/// changed.
fn reread_deactivated_disk(source: &DiskSource, disk: &Disk) -> Result<Disk> {
    let shown = disk.path.display();
    let changed = |why: &str| {
        ErrorClass::Refused.error(format!(
            "{shown} is no longer the disk that was chosen ({why}): nothing was written; start again"
        ))
    };

    let now = source
        .disks()?
        .into_iter()
        .find(|now| now.path == disk.path)
        .ok_or_else(|| changed("it is gone"))?;

    let without_holders = |disk: &Disk| Disk {
        holders: Vec::new(),
        sibling_disks: Vec::new(),
        ..disk.clone()
    };
    match recheck::disk_difference(&without_holders(disk), &without_holders(&now)) {
        Some(difference) => Err(changed(&difference)),
        None => Ok(now),
    }
}

/// The decision as `--dry-run` prints it.
pub fn describe_decision(decision: &InstallDecision) -> String {
    let groups = decision
        .volume_groups
        .iter()
        .map(|group| format!("stop the volume group {group}\n"));
    let groups = groups.collect::<Vec<_>>().concat();
    let disks: Vec<_> = decision.disks.iter().map(Disk::describe).collect();
    format!(
        "{}\n{groups}clear {} after {} s and install {} there\n",
        decision.table.join("\n"),
        disks.join(" and "),
        decision.countdown,
        decision.answers.fqdn
    )
}

/// Writes the answers with a random password, since the installer's page wants one. The site's hash
/// replaces it before the target is unmounted.
fn write_answers(answers: &Answers, path: &Path) -> Result<()> {
    let password = random::bytes::<16>()?
        .iter()
        .map(|byte| char::from(b'a' + byte % 16))
        .collect();
    let answers = Answers {
        password,
        ..answers.clone()
    };

    if let Some(directory) = path.parent() {
        files::create_dir(directory, 0o700)?;
    }
    files::write(path, serde_json::to_string(&answers)?, 0o600)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_kernel_arguments_count() {
        for (line, reinstall, countdown) in [
            ("quiet cias.auto", false, None),
            ("cias.auto cias.reinstall cias.countdown=3", true, Some(3)),
            ("xcias.reinstall cias.countdown=soon", false, None),
            ("cias.reinstall=1", false, None),
        ] {
            let found = KernelArgs::parse(line, installer::of(Platform::Pve3));
            assert_eq!(
                (found.reinstall, found.countdown),
                (reinstall, countdown),
                "{line}"
            );
        }
    }
}
