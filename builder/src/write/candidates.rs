//! The disks of this host, and why each of them may or may not be overwritten.

use super::command;
use super::image::Iso;
use super::judge::{self, Kind};
use crate::quote;
use crate::quote::program;
use anyhow::Result;
use cias_host::outcome::Class;
use cias_host::runner::Runner;
use cias_host::system::Sysroot;
use cias_machine::facts::disks::{Contents, Disk, Source, human};
use cias_machine::facts::signatures::Signature;
use rustix::fs::{major, minor};
use serde::Serialize;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

/// A disk that could be written.
#[derive(Debug)]
pub struct Candidate {
    pub disk: Disk,
    kind: Kind,
    /// Why the disk is refused whatever the user says, if it is.
    refused: Option<String>,
}

#[derive(Debug)]
pub struct Candidates(Vec<Candidate>);

#[derive(Debug, Serialize)]
pub struct List<'a> {
    disks: Vec<Listed<'a>>,
}

#[derive(Debug, Serialize)]
struct Listed<'a> {
    path: &'a Path,
    size: u64,
    model: Option<&'a str>,
    serial: Option<&'a str>,
    kind: Kind,
    holds: Vec<String>,
    refused: Option<String>,
}

impl Candidates {
    /// Examines all disks. A loop device counts as one only if `loop_device` names it.
    pub fn look(runner: &dyn Runner, iso: &Iso, loop_device: Option<String>) -> Result<Self> {
        let root = Sysroot::default();
        let source = Source {
            also: loop_device.into_iter().collect(),
            ..Source::machine(runner)
        };

        let mut candidates = Vec::new();
        for disk in source.disks()? {
            let kind = judge::kind(&root, &disk);
            let refused = judge::reason(runner, &root, &disk, iso)?;
            candidates.push(Candidate {
                disk,
                kind,
                refused,
            });
        }
        Ok(Self(candidates))
    }

    /// The disk that `device` names, if it may be overwritten. Unless it is a USB drive or an SD
    /// card, `fixed` must name it again.
    pub fn choose(
        runner: &dyn Runner,
        iso: &Iso,
        device: &Path,
        fixed: Option<&Path>,
    ) -> Result<Candidate> {
        let shown = device.display();
        let list_hint = format!(
            "`{} write {}` lists the disks",
            program(),
            quote::path(&iso.path)
        );
        let number = number(device)
            .map_err(|what| Class::BadInput.error(format!("{shown} {what}; {list_hint}")))?;

        let (name, is_partition) = whole(&number).unwrap_or_default();
        let loop_device = if name.starts_with("loop") {
            Some(name.clone())
        } else {
            None
        };
        let Self(found) = Self::look(runner, iso, loop_device)?;
        let found = found
            .into_iter()
            .find(|found| found.disk.name == name.replace('!', "/"));
        let found = found.ok_or_else(|| {
            Class::Refused.error(format!(
                "{shown} is neither a USB drive nor a card nor a disk; {list_hint}"
            ))
        })?;
        if is_partition {
            return Err(Class::Refused.error(format!(
                "{shown} is a partition, and no server starts from an ISO in one; the whole disk \
                 is {}",
                found.disk.path.display()
            )));
        }

        let is_named_again =
            fixed.map(|path| self::number(path).is_ok_and(|other| other == number));
        let why = match is_named_again {
            Some(false) => {
                let text = format!(
                    "--fixed-disk names another disk than {shown}; name the same, or leave it out"
                );
                return Err(Class::Usage.error(text));
            }
            Some(true) => found.refused.clone(),
            None => found.why_not(),
        };
        match why {
            Some(why) => {
                Err(Class::Refused.error(format!("{}: refused, {why}", found.disk.describe())))
            }
            None => Ok(found),
        }
    }

    /// The list for a person.
    pub fn text(&self, iso: &Iso) -> String {
        let mut lines = Vec::new();
        for candidate in &self.0 {
            let disk = candidate.disk.describe();
            lines.push(match candidate.why_not() {
                Some(why) => format!("{disk}: refused, {why}\n"),
                None => format!(
                    "{disk}: can be overwritten by `{}`; it holds\n{}",
                    command(iso, &candidate.disk.path),
                    candidate.content()
                ),
            });
        }

        if self.0.iter().all(|candidate| candidate.why_not().is_some()) {
            lines.push(
                "No USB drive or SD card can be written. Put one in, and run this again.\n"
                    .to_owned(),
            );
        }
        lines.concat()
    }

    /// The list for a program.
    pub fn list(&self) -> List<'_> {
        List {
            disks: self.0.iter().map(Candidate::listed).collect(),
        }
    }
}

impl Candidate {
    /// Whether the disk is one that people carry from computer to computer.
    pub fn is_portable(&self) -> bool {
        self.kind != Kind::Fixed
    }

    fn listed(&self) -> Listed<'_> {
        Listed {
            path: &self.disk.path,
            size: self.disk.size,
            model: self.disk.model.as_deref(),
            serial: self.disk.serial.as_deref(),
            kind: self.kind,
            holds: holds(&self.disk),
            refused: self.why_not(),
        }
    }

    /// Why the disk is refused unless `--fixed-disk` names it, too.
    fn why_not(&self) -> Option<String> {
        if self.refused.is_some() || self.is_portable() {
            return self.refused.clone();
        }
        let path = quote::path(&self.disk.path);
        Some(format!(
            "it is neither a USB drive nor an SD card; `--fixed-disk {path}` takes it all the same"
        ))
    }

    /// What is on the disk, one indented line for each item.
    fn content(&self) -> String {
        let holds = holds(&self.disk);
        if holds.is_empty() {
            "  nothing\n".into()
        } else {
            format!("  {}\n", holds.join("\n  "))
        }
    }

    /// The warning that lists what is lost if the disk is overwritten.
    pub fn loss(&self) -> String {
        format!(
            "{}: ALL DATA ON IT IS LOST.\n{}",
            self.disk.describe(),
            self.content()
        )
    }
}

/// What is on a disk: each table and file system on its own.
fn holds(disk: &Disk) -> Vec<String> {
    let describe = |contents: &Contents| match contents {
        Contents::Read(found) => found.iter().map(Signature::to_string).collect(),
        Contents::Unreadable(why) => vec![format!("something that can't be read ({why})")],
    };
    let mut holds: Vec<String> = describe(&disk.contents);
    // Both copies of a GPT are found.
    holds.dedup();
    for partition in &disk.partitions {
        let mut inside = describe(&partition.contents).join(", ");
        if inside.is_empty() {
            inside.push_str("blank");
        }
        holds.push(format!(
            "{}, {}: {inside}",
            partition.path.display(),
            human(partition.size)
        ));
    }
    holds
}

/// `MAJOR:MINOR` of the block device at `path`, or what is there instead.
fn number(path: &Path) -> Result<String, String> {
    match std::fs::metadata(path) {
        Err(error) => Err(format!("can't be looked at ({error})")),
        Ok(found) if !found.file_type().is_block_device() => Err("is no disk".into()),
        Ok(found) => Ok(text(found.rdev())),
    }
}

/// The kernel's name of the disk with the device `number`, or with the partition that has it; and
/// whether it is a partition.
fn whole(number: &str) -> Option<(String, bool)> {
    let sysfs_path = std::fs::canonicalize(format!("/sys/dev/block/{number}")).ok()?;
    let is_partition = sysfs_path.join("partition").exists();
    let disk = if is_partition {
        sysfs_path.parent()?
    } else {
        &sysfs_path
    };
    Some((
        disk.file_name()?.to_string_lossy().into_owned(),
        is_partition,
    ))
}

/// A device's number as the kernel writes it.
pub fn text(device: u64) -> String {
    format!("{}:{}", major(device), minor(device))
}
