//! What happens before Proxmox's installer starts: choose the system disk, refuse or clear it, and
//! write the answers.

mod again;
mod answers;
pub mod choose;
pub mod clear;
pub mod content;
pub mod guards;
pub mod look;
pub mod marker;
pub mod medium;
mod scan;
mod systems;
pub mod turn;
pub mod writers;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

pub use answers::{Answers, answers};

use choose::Seen;
use content::Content;
use look::Look;
use turn::Turn;

use crate::facts::Facts;
use crate::facts::disks::{Disk, Source};
use cias_host::console::Console;
use cias_host::outcome::Class;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::{files, random};
use cias_site::region::{self, Payload};
use cias_site::tables::{self, Tables};
use cias_site::{DiskFilter, HardwareId, Machine, Site};

/// The directory for all files of the installation, since the installer's own root is read-only.
pub const WORK: &str = "/tmp/cias";

#[derive(Clone, Debug)]
pub struct Options {
    /// The file with the site's region.
    pub region: PathBuf,
    /// The file to write the answers to.
    pub answers: PathBuf,
    /// A path in the directory whose lock keeps other processes away from the disks.
    pub look: PathBuf,
    /// Print the decision and change nothing.
    pub dry_run: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            region: region::PATH.into(),
            answers: Path::new(WORK).join("answers.json"),
            look: Path::new(WORK).join("look"),
            dry_run: false,
        }
    }
}

/// Our arguments on the kernel command line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Words {
    /// `cias.reinstall`: a finished installation may be overwritten.
    pub reinstall: bool,
    /// `cias.countdown=N`: seconds, instead of the site's.
    pub countdown: Option<u16>,
}

impl Words {
    /// If the countdown is not a number, the site's is used: a typing error must not shorten it.
    pub fn parse(line: &str) -> Self {
        let mut args = line.split_whitespace();
        Self {
            reinstall: args.clone().any(|arg| arg == "cias.reinstall"),
            countdown: args.find_map(|arg| arg.strip_prefix("cias.countdown=")?.parse().ok()),
        }
    }
}

/// What was decided, before anything is written.
#[derive(Debug)]
pub struct Decision {
    /// The system disk.
    pub disk: Disk,
    /// Volume groups to stop first; all of them lie on that disk alone.
    pub groups: Vec<String>,
    /// Describes the CIAS installations on the disk, if any.
    pub carries: Option<String>,
    /// What the disk holds.
    pub content: Content,
    /// One line for each disk seen.
    pub table: Vec<String>,
    /// The answers, without the password.
    pub answers: Answers,
    /// Disks that had no block device by then.
    pub late: Vec<String>,
    /// How many seconds a person has to cancel.
    pub countdown: u16,
}

/// Reads the site's region.
pub fn payload(path: &Path) -> Result<(Payload, Site)> {
    let bytes = std::fs::read(path).with_context(|| format!("reading {}", path.display()))?;
    let payload = region::decode(&bytes)?;
    let site = payload.site()?;
    Ok((payload, site))
}

/// Chooses the system disk and the answers, or refuses. Writes nothing to any disk.
pub fn decide(
    system: &System,
    source: &Source,
    who: &HardwareId,
    options: &Options,
) -> Result<Decision> {
    let lock = Turn::take(&options.look, turn::LIMIT)?;
    decide_in(&lock, system, source, who, options, &[])
}

/// As [`decide`], for a caller that holds the lock. The disks in `known_late` are not waited for again.
fn decide_in(
    _lock: &Turn,
    system: &System,
    source: &Source,
    who: &HardwareId,
    options: &Options,
    known_late: &[String],
) -> Result<Decision> {
    let (payload, site) = payload(&options.region)?;
    let kernel_args = Words::parse(&system.root.text("/proc/cmdline")?);
    let machine = site.machine(who)?;
    let tables = Tables {
        country: system.root.text(tables::COUNTRIES)?,
        zones: system.root.text(tables::ZONES)?,
    };
    let mut answers = answers(&site, machine, who, &tables)?;

    let filter = filter(&site, machine);
    let is_named = filter.serial.is_some() || filter.wwn.is_some();
    let is_enough = || Ok(is_named && choose::is_enough(&source.disks()?, filter));
    let late = scan::wait(system, source, known_late, is_enough)?;
    let disks = source.disks()?;
    let inspections = installed(system, &disks)?;

    let seen = Seen {
        disks: &disks,
        looks: &inspections,
        late: &late,
        reinstall: kernel_args.reinstall,
    };
    let choice = choose::choose(&seen, filter);
    for line in &choice.table {
        log::debug!("{line}");
    }
    let disk = choice.disk()?.clone();
    let content = choice.content;
    let table = choice.table;

    let mapper_uuid = |name: &str| mapped(&system.root, name);
    let run_vgs = || Ok(system.runner.run(&volume_groups())?.stdout);
    let groups = guards::guard_all(&disk, &seen, &payload.build_id, mapper_uuid, run_vgs)
        .map_err(|error| listing(error, &table))?;

    answers.disk = disk.path.to_string_lossy().into_owned();
    let countdown = kernel_args.countdown.unwrap_or(site.install.countdown);
    let carries = inspections
        .iter()
        .find(|(inspected, _)| inspected.path == disk.path)
        .and_then(|(_, inspection)| inspection.describe());
    Ok(Decision {
        disk,
        groups,
        carries,
        content,
        table,
        answers,
        late,
        countdown,
    })
}

/// The site's filter for the system disk. `machine` is the server's entry in `[[nodes.machine]]`.
pub fn filter<'a>(site: &'a Site, machine: Option<&'a Machine>) -> &'a DiskFilter {
    machine
        .and_then(|machine| machine.disk.as_ref())
        .unwrap_or(&site.install.disk)
}

/// The UUID of a device mapper device, which begins with its kind.
pub fn mapped(root: &Sysroot, name: &str) -> Option<String> {
    root.attribute(&format!("/sys/block/{name}/dm/uuid"))
}

/// The command that lists the volume groups and what they lie on, for [`guards::guard_groups`].
pub fn volume_groups() -> Command {
    Command::new("vgs").args(["--noheadings", "--separator", ",", "-o", "vg_name,pv_name"])
}

/// Adds the list of all disks to a refusal of the chosen one: its reader has to find that disk or name
/// another.
fn listing(error: anyhow::Error, table: &[String]) -> anyhow::Error {
    if Class::of(&error) != Class::Refused {
        return error;
    }
    Class::Refused.error(format!(
        "{error:#}; or name another disk as install.disk in the site file and build the ISO again. Seen:\n{}",
        table.join("\n")
    ))
}

/// Inspects every disk that is neither mounted nor the install media.
fn installed(system: &System, disks: &[Disk]) -> Result<Vec<(Disk, Look)>> {
    let free = disks
        .iter()
        .filter(|disk| disk.mounts.is_empty() && !disk.boot_medium);
    free.map(|disk| Ok((disk.clone(), look::find(system, disk)?)))
        .collect()
}

/// Counts down, decides again, and clears the disk if the decision is the same. The returned lock
/// keeps other processes off the disks while Proxmox's installer works.
pub fn apply(
    system: &System,
    source: &Source,
    facts: &Facts,
    console: &mut Console,
    decision: &Decision,
    options: &Options,
) -> Result<Turn> {
    guards::guard_ports(facts)?;

    let disk = &decision.disk;
    let holds = decision
        .content
        .describe()
        .map_or(String::new(), |what| format!("It holds {what}.\n"));
    console.say(&format!(
        "\ncias: this server is installed now. ALL DATA ON {} IS LOST.\n{holds}{}",
        disk.describe(),
        decision.table.join("\n")
    ));
    console.countdown(
        &format!("Press any key to stop. Erasing {} in", disk.path.display()),
        decision.countdown,
    )?;

    let lock = Turn::take(&options.look, turn::LIMIT)?;
    let now = decide_in(&lock, system, source, &facts.who(), options, &decision.late)
        .context("looking again after the countdown")?;
    again::same(decision, &now)?;

    clear::deactivate(system, disk, &decision.groups)?;
    clear::clear(system, &out_of_use(source, disk)?)?;
    log::info!("{} is cleared", disk.describe());

    write_answers(&decision.answers, &options.answers)?;
    Ok(lock)
}

/// Reads the disk's facts again after all that held it was stopped. Nothing else about it may have changed.
fn out_of_use(source: &Source, disk: &Disk) -> Result<Disk> {
    let shown = disk.path.display();
    let changed = |why: &str| {
        Class::Refused.error(format!(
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
        together: Vec::new(),
        ..disk.clone()
    };
    match again::difference(&without_holders(disk), &without_holders(&now)) {
        Some(difference) => Err(changed(&difference)),
        None => Ok(now),
    }
}

/// The decision as `--dry-run` prints it.
pub fn show(decision: &Decision) -> String {
    let groups = decision
        .groups
        .iter()
        .map(|group| format!("stop the volume group {group}\n"));
    let groups = groups.collect::<Vec<_>>().concat();
    format!(
        "{}\n{groups}clear {} after {} s and install {} there\n",
        decision.table.join("\n"),
        decision.disk.describe(),
        decision.countdown,
        decision.answers.fqdn
    )
}

/// Writes the answers with a random password, since the installer's page wants one. The site's hash replaces
/// it before the target is unmounted.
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
        files::make_folder(directory, 0o700)?;
    }
    files::write(path, serde_json::to_string(&answers)?, 0o600)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_of_the_kernel_line_are_read_as_wholes() {
        for (line, reinstall, countdown) in [
            ("quiet cias.auto", false, None),
            ("cias.auto cias.reinstall cias.countdown=3", true, Some(3)),
            ("xcias.reinstall cias.countdown=soon", false, None),
            ("cias.reinstall=1", false, None),
        ] {
            assert_eq!(
                Words::parse(line),
                Words {
                    reinstall,
                    countdown
                },
                "{line}"
            );
        }
    }
}
