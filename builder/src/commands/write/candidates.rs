//! The disks of this host, and why each of them may or may not be overwritten.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Runner;
use cias_host::system::Sysroot;
use cias_machine::facts::disks::{Disk, DiskSignatures, DiskSource, format_gigabytes};
use cias_machine::facts::signatures::Signature;
use serde::Serialize;

use super::image::HybridIso;
use super::safety::{self, DiskAttachment, format_device_number};
use crate::io::quote;
use crate::io::quote::own_command;

/// A disk that could be written.
#[derive(Debug)]
pub(crate) struct TargetDisk {
    pub(crate) disk: Disk,
    kind: DiskAttachment,
    /// Why the disk is refused whatever the user says, if it is.
    refusal: Option<String>,
}

#[derive(Debug)]
pub(crate) struct TargetDisks(Vec<TargetDisk>);

#[derive(Debug, Serialize)]
pub(crate) struct DiskList<'a> {
    disks: Vec<ListedDisk<'a>>,
}

#[derive(Debug, Serialize)]
struct ListedDisk<'a> {
    path: &'a Path,
    size: u64,
    model: Option<&'a str>,
    serial: Option<&'a str>,
    kind: DiskAttachment,
    holds: Vec<String>,
    refused: Option<String>,
}

impl TargetDisks {
    /// Examines all disks. A loop device counts as one only if `loop_device` names it.
    pub(crate) fn examine(
        runner: &dyn Runner,
        iso: &HybridIso,
        loop_device: Option<String>,
    ) -> Result<Self> {
        let root = Sysroot::default();
        let source = DiskSource {
            extra_devices: loop_device.into_iter().collect(),
            ..DiskSource::of_this_server(runner)
        };

        let mut candidates = Vec::new();
        for disk in source.disks()? {
            candidates.push(TargetDisk {
                kind: safety::attachment(&root, &disk),
                refusal: safety::refusal_reason(runner, &root, &disk, iso)?,
                disk,
            });
        }
        Ok(Self(candidates))
    }

    /// The disk that `device` names, if it may be overwritten. Unless it is a USB drive or an SD
    /// card, `fixed` must name it again.
    pub(crate) fn choose(
        runner: &dyn Runner,
        iso: &HybridIso,
        device: &Path,
        fixed: Option<&Path>,
    ) -> Result<TargetDisk> {
        let shown = device.display();
        let list_hint = format!(
            "`{} write {}` lists the disks",
            own_command(),
            quote::path(&iso.path)
        );
        let number = block_device_number(device)
            .map_err(|what| ErrorClass::BadInput.error(format!("{shown} {what}; {list_hint}")))?;

        let (name, is_partition) = whole_disk_of(&number).unwrap_or_default();
        let loop_device = name.starts_with("loop").then(|| name.clone());
        let Self(found) = Self::examine(runner, iso, loop_device)?;
        let found = found
            .into_iter()
            .find(|found| found.disk.name == name.replace('!', "/"));
        let found = found.ok_or_else(|| {
            ErrorClass::Refused.error(format!(
                "{shown} is neither a USB drive nor a card nor a disk; {list_hint}"
            ))
        })?;
        if is_partition {
            return Err(ErrorClass::Refused.error(format!(
                "{shown} is a partition, and no server starts from an ISO in one; the whole disk \
                 is {}",
                found.disk.path.display()
            )));
        }

        let is_named_again =
            fixed.map(|path| self::block_device_number(path).is_ok_and(|other| other == number));
        let why = match is_named_again {
            Some(false) => {
                let text = format!(
                    "--fixed-disk names another disk than {shown}; name the same, or leave it out"
                );
                return Err(ErrorClass::Usage.error(text));
            }
            Some(true) => found.refusal.clone(),
            None => found.refusal_without_override(),
        };
        match why {
            Some(why) => {
                Err(ErrorClass::Refused.error(format!("{}: refused, {why}", found.disk.describe())))
            }
            None => Ok(found),
        }
    }

    /// The list for a person.
    pub(crate) fn to_text(&self, iso: &HybridIso) -> String {
        let mut lines = Vec::new();
        for candidate in &self.0 {
            let disk = candidate.disk.describe();
            lines.push(match candidate.refusal_without_override() {
                Some(why) => format!("{disk}: refused, {why}\n"),
                None => format!(
                    "{disk}: can be overwritten by `{}`; it holds\n{}",
                    write_command(iso, &candidate.disk.path),
                    candidate.content_lines()
                ),
            });
        }

        if self
            .0
            .iter()
            .all(|candidate| candidate.refusal_without_override().is_some())
        {
            lines.push(
                "No USB drive or SD card can be written. Put one in, and run this again.\n"
                    .to_owned(),
            );
        }
        lines.concat()
    }

    /// The list for a program.
    pub(crate) fn to_list(&self) -> DiskList<'_> {
        DiskList {
            disks: self.0.iter().map(TargetDisk::to_listed).collect(),
        }
    }
}

impl TargetDisk {
    /// Whether the disk is one that people carry from computer to computer.
    pub(crate) fn is_portable(&self) -> bool {
        self.kind != DiskAttachment::Fixed
    }

    fn to_listed(&self) -> ListedDisk<'_> {
        ListedDisk {
            path: &self.disk.path,
            size: self.disk.size,
            model: self.disk.model.as_deref(),
            serial: self.disk.serial.as_deref(),
            kind: self.kind,
            holds: describe_contents(&self.disk),
            refused: self.refusal_without_override(),
        }
    }

    /// Why the disk is refused unless `--fixed-disk` names it, too.
    fn refusal_without_override(&self) -> Option<String> {
        if self.refusal.is_some() || self.is_portable() {
            return self.refusal.clone();
        }
        let path = quote::path(&self.disk.path);
        Some(format!(
            "it is neither a USB drive nor an SD card; `--fixed-disk {path}` takes it all the same"
        ))
    }

    /// What is on the disk, one indented line for each item.
    fn content_lines(&self) -> String {
        let holds = describe_contents(&self.disk);
        if holds.is_empty() {
            "  nothing\n".into()
        } else {
            format!("  {}\n", holds.join("\n  "))
        }
    }

    /// The warning that lists what is lost if the disk is overwritten.
    pub(crate) fn data_loss_warning(&self) -> String {
        if describe_contents(&self.disk).is_empty() {
            return format!(
                "{}: it looks blank, and will be overwritten.\n",
                self.disk.describe()
            );
        }
        format!(
            "{}: ALL DATA ON IT IS LOST.\n{}",
            self.disk.describe(),
            self.content_lines()
        )
    }
}

/// The command that writes `iso` to `device`, as a user of this program would type it.
fn write_command(iso: &HybridIso, device: &Path) -> String {
    format!(
        "{} write {} {}",
        own_command(),
        quote::path(&iso.path),
        quote::path(device)
    )
}

/// What is on a disk: each table and file system on its own.
fn describe_contents(disk: &Disk) -> Vec<String> {
    let describe = |contents: &DiskSignatures| match contents {
        DiskSignatures::Read(found) => found.iter().map(Signature::to_string).collect(),
        DiskSignatures::Unreadable(why) => vec![format!("something that can't be read ({why})")],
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
            format_gigabytes(partition.size)
        ));
    }
    holds
}

/// `MAJOR:MINOR` of the block device at `path`, or what is there instead.
fn block_device_number(path: &Path) -> Result<String, String> {
    match std::fs::metadata(path) {
        Err(error) => Err(format!("can't be looked at ({error})")),
        Ok(found) if !found.file_type().is_block_device() => Err("is no disk".into()),
        Ok(found) => Ok(format_device_number(found.rdev())),
    }
}

/// The kernel's name of the disk with the device `number`, or with the partition that has it; and
/// whether it is a partition.
fn whole_disk_of(number: &str) -> Option<(String, bool)> {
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
