//! What happens before the vendor's installer starts: choose the system disk, refuse or clear it, write the
//! answers.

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

use std::io::Read;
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
use cias_host::files;
use cias_host::outcome::Class;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_site::region::{self, Payload};
use cias_site::tables::{self, Tables};
use cias_site::{DiskFilter, HardwareId, Machine, Site};

/// The folder for all files of the installation: the installer's own root is read-only.
pub const WORK: &str = "/tmp/cias";

/// What is wanted of this run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The site's region.
    pub region: PathBuf,
    /// Where the answers go.
    pub answers: PathBuf,
    /// A path in the folder whose lock keeps others away from the disks.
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

/// What the words of the kernel line ask for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Words {
    /// `cias.reinstall`: a finished installation may be overwritten.
    pub reinstall: bool,
    /// `cias.countdown=N`: seconds, instead of the site's.
    pub countdown: Option<u16>,
}

impl Words {
    /// Reads the kernel line. If the countdown is no number, the site's is used: a typing error must not
    /// shorten it.
    pub fn parse(line: &str) -> Self {
        let mut words = line.split_whitespace();
        Self {
            reinstall: words.clone().any(|word| word == "cias.reinstall"),
            countdown: words.find_map(|word| word.strip_prefix("cias.countdown=")?.parse().ok()),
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
    /// What was installed on it before, if anything.
    pub carries: Option<String>,
    /// What it holds.
    pub content: Content,
    /// One line for each disk seen.
    pub table: Vec<String>,
    /// The answers, without the password.
    pub answers: Answers,
    /// Disks that had no block device by then.
    pub late: Vec<String>,
    /// Seconds in which a person can stop it.
    pub countdown: u16,
}

/// Reads the site's region.
pub fn payload(path: &Path) -> Result<(Payload, Site)> {
    let bytes = std::fs::read(path).with_context(|| format!("reading {}", path.display()))?;
    let payload = region::decode(&bytes)?;
    let site = payload.site()?;
    Ok((payload, site))
}

/// Decides, or refuses. Only reads.
pub fn decide(
    system: &System,
    source: &Source,
    who: &HardwareId,
    options: &Options,
) -> Result<Decision> {
    decide_in(
        &Turn::take(&options.look, turn::LIMIT)?,
        system,
        source,
        who,
        options,
        &[],
    )
}

/// As [`decide`], for a caller that holds the lock. The late disks in `known` are not waited for again.
fn decide_in(
    _turn: &Turn,
    system: &System,
    source: &Source,
    who: &HardwareId,
    options: &Options,
    known: &[String],
) -> Result<Decision> {
    let (payload, site) = payload(&options.region)?;
    let words = Words::parse(&system.root.text("/proc/cmdline")?);
    let machine = site.machine(who)?;
    let tables = Tables {
        country: system.root.text(tables::COUNTRIES)?,
        zones: system.root.text(tables::ZONES)?,
    };
    let mut answers = answers(&site, machine, who, &tables)?;
    let filter = filter(&site, machine);
    let is_named = filter.serial.is_some() || filter.wwn.is_some();
    let is_enough = || Ok(is_named && choose::is_enough(&source.disks()?, filter));
    let late = scan::wait(system, source, known, is_enough)?;
    let disks = source.disks()?;
    let installed = installed(system, &disks)?;
    let seen = Seen {
        disks: &disks,
        looks: &installed,
        late: &late,
        reinstall: words.reinstall,
    };
    let choice = choose::choose(&seen, filter);
    for line in &choice.table {
        system.log.note(line);
    }
    let disk = choice.disk()?.clone();
    let content = choice.content;
    let table = choice.table;
    let mapped = |name: &str| mapped(&system.root, name);
    let groups = || Ok(system.runner.run(&volume_groups())?.stdout);
    let groups = guards::guard_all(&disk, &seen, &payload.build_id, mapped, groups)
        .map_err(|error| listing(error, &table))?;
    answers.disk = disk.path.to_string_lossy().into_owned();
    let countdown = words.countdown.unwrap_or(site.install.countdown);
    let carries = installed
        .into_iter()
        .find(|(carrier, _)| carrier.path == disk.path);
    let carries = carries.and_then(|(_, look)| look.describe());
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

/// What the site wants of the system disk of `machine`, which is its entry in `[[nodes.machine]]`.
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

/// What was installed before on any disk that nothing uses.
fn installed(system: &System, disks: &[Disk]) -> Result<Vec<(Disk, Look)>> {
    let free = disks
        .iter()
        .filter(|disk| disk.mounts.is_empty() && !disk.boot_medium);
    free.map(|disk| Ok((disk.clone(), look::find(system, disk)?)))
        .collect()
}

/// Carries out the decision after the countdown, if a new look leads to the same one. The returned lock keeps
/// other processes off the disks while the vendor's installer works.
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
    let turn = Turn::take(&options.look, turn::LIMIT)?;
    let now = decide_in(&turn, system, source, &facts.who(), options, &decision.late)
        .context("looking again after the countdown")?;
    again::same(decision, &now)?;
    clear::deactivate(system, disk, &decision.groups)?;
    clear::clear(system, &out_of_use(source, disk)?)?;
    system.log.say(&format!("{} is cleared", disk.describe()));
    write_answers(&decision.answers, &options.answers)?;
    Ok(turn)
}

/// Reads the disk's facts again after all that held it was stopped. Nothing else about it may have changed.
fn out_of_use(source: &Source, disk: &Disk) -> Result<Disk> {
    let shown = disk.path.display();
    let gone = |why: &str| {
        Class::Refused.error(format!(
            "{shown} is no longer the disk that was chosen ({why}): nothing was written; start again"
        ))
    };
    let now = source
        .disks()?
        .into_iter()
        .find(|now| now.path == disk.path)
        .ok_or_else(|| gone("it is gone"))?;
    let free = |disk: &Disk| Disk {
        holders: Vec::new(),
        together: Vec::new(),
        ..disk.clone()
    };
    match again::difference(&free(disk), &free(&now)) {
        Some(difference) => Err(gone(&difference)),
        None => Ok(now),
    }
}

/// Prints the decision, as `--dry-run` does.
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
    let mut random = [0; 16];
    std::fs::File::open("/dev/urandom")
        .and_then(|mut file| file.read_exact(&mut random))
        .context("reading /dev/urandom for a password")?;
    let password = random
        .iter()
        .map(|byte| char::from(b'a' + byte % 16))
        .collect();
    let answers = Answers {
        password,
        ..answers.clone()
    };
    if let Some(folder) = path.parent() {
        files::make_folder(folder, 0o700)?;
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
