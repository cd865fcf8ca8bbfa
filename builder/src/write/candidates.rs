//! The machine's disks, and why each of them may be overwritten or not.

use super::command;
use super::image::Iso;
use super::judge::{self, Kind};
use crate::cli::program;
use crate::quote;
use anyhow::Result;
use cias_firstboot::facts::disks::{Contents, Disk, Source, human};
use cias_firstboot::facts::signatures::Signature;
use cias_firstboot::host::outcome::Class;
use cias_firstboot::host::runner::Runner;
use cias_firstboot::host::system::Sysroot;
use rustix::fs::{major, minor};
use serde::Serialize;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

/// A disk that could be written.
#[derive(Debug)]
pub struct Candidate {
    /// What the machine says of it.
    pub disk: Disk,
    /// How it is attached.
    kind: Kind,
    /// Why it is refused whatever the user says, if it is.
    refused: Option<String>,
}

/// All disks.
#[derive(Debug)]
pub struct Candidates(Vec<Candidate>);

/// The list that programs read.
#[derive(Debug, Serialize)]
pub struct List<'a> {
    disks: Vec<Listed<'a>>,
}

/// A disk in it.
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
    /// Looks at all disks, and at the loop device `also`, which counts as one if it is named.
    pub fn look(runner: &dyn Runner, iso: &Iso, also: Option<String>) -> Result<Self> {
        let root = Sysroot::default();
        let source = Source {
            also: also.into_iter().collect(),
            ..Source::machine(runner)
        };
        let judged = source.disks()?.into_iter().map(|disk| {
            let kind = judge::kind(&root, &disk);
            let refused = judge::reason(&root, &disk, iso);
            Candidate {
                disk,
                kind,
                refused,
            }
        });
        Ok(Self(judged.collect()))
    }

    /// The disk that `device` names, if it may be overwritten. One that is no stick and no card must be
    /// named again as `fixed`.
    pub fn choose(
        runner: &dyn Runner,
        iso: &Iso,
        device: &Path,
        fixed: Option<&Path>,
    ) -> Result<Candidate> {
        let shown = device.display();
        let listed = format!(
            "`{} write {}` lists the disks",
            program(),
            quote::path(&iso.path)
        );
        let number = number(device)
            .map_err(|what| Class::BadInput.error(format!("{shown} {what}; {listed}")))?;
        let whole = whole(&number);
        let is_partition = whole
            .as_ref()
            .is_some_and(|(_, is_partition)| *is_partition);
        let name = whole.map(|(name, _)| name).unwrap_or_default();
        let also = name.starts_with("loop").then(|| name.clone());
        let Self(found) = Self::look(runner, iso, also)?;
        let found = found
            .into_iter()
            .find(|found| found.disk.name == name.replace('!', "/"));
        let found = found.ok_or_else(|| {
            Class::Refused.error(format!(
                "{shown} is neither a stick nor a card nor a disk; {listed}"
            ))
        })?;
        if is_partition {
            return Err(Class::Refused.error(format!(
                "{shown} is a partition, and no server starts from an ISO in one; the whole disk is {}",
                found.disk.path.display()
            )));
        }
        let again = fixed.map(|path| self::number(path).is_ok_and(|again| again == number));
        let why = match again {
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
        let line = |found: &Candidate| match found.why_not() {
            Some(why) => format!("{}: refused, {why}\n", found.disk.describe()),
            None => format!(
                "{}: can be overwritten by `{}`; it holds\n{}",
                found.disk.describe(),
                command(iso, &found.disk.path),
                found.content()
            ),
        };
        let none = "No USB stick or SD card can be written. Put one in, and run this again.\n";
        let is_free = self.0.iter().any(|found| found.why_not().is_none());
        self.0
            .iter()
            .map(line)
            .chain((!is_free).then(|| none.to_owned()))
            .collect()
    }

    /// The list for a program.
    pub fn list(&self) -> List<'_> {
        List {
            disks: self.0.iter().map(Candidate::listed).collect(),
        }
    }
}

impl Candidate {
    /// Is it a medium that people carry from machine to machine?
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

    /// Why it is refused if it is named only once.
    fn why_not(&self) -> Option<String> {
        let twice = || {
            let again = quote::path(&self.disk.path);
            format!(
                "it is neither a USB stick nor an SD card; `--fixed-disk {again}` takes it all the same"
            )
        };
        self.refused
            .clone()
            .or_else(|| (!self.is_portable()).then(twice))
    }

    /// What is on it, a line each.
    fn content(&self) -> String {
        let holds = holds(&self.disk);
        if holds.is_empty() {
            "  nothing\n".into()
        } else {
            format!("  {}\n", holds.join("\n  "))
        }
    }

    /// What is lost if it is overwritten.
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
    let said = |contents: &Contents| match contents {
        Contents::Read(found) => found.iter().map(Signature::to_string).collect(),
        Contents::Unreadable(why) => vec![format!("something that can't be read ({why})")],
    };
    let mut holds: Vec<String> = said(&disk.contents);
    // Both copies of a GPT are found.
    holds.dedup();
    for part in &disk.partitions {
        let mut inside = said(&part.contents).join(", ");
        if inside.is_empty() {
            inside.push_str("blank");
        }
        holds.push(format!(
            "{}, {}: {inside}",
            part.path.display(),
            human(part.size)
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

/// The kernel's name of the disk with the device `number`, or with the partition that has it; and whether
/// it is a partition.
fn whole(number: &str) -> Option<(String, bool)> {
    let place = std::fs::canonicalize(format!("/sys/dev/block/{number}")).ok()?;
    let is_partition = place.join("partition").exists();
    let disk = if is_partition {
        place.parent()?
    } else {
        &place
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
