//! Searches the file systems of a disk for finished CIAS installations and for an operating system,
//! without changing a byte.
//!
//! Nothing is mounted; see [`crate::facts::signatures::ext`] for why. If an inspection cannot be
//! finished, the disk is in doubt: it may carry an installation.

use std::fs::File;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{io, thread};

use anyhow::Result;
use cias_host::runner::Runner;
use cias_host::system::System;
use serde::{Deserialize, Serialize};

use super::marker::{self, Installation, MAX_INSTALLATIONS_SHOWN};
use super::preconditions::{self, PROXMOX_VOLUME_GROUP};
use super::{guest_volumes, operating_system, truncate_with_count};
use crate::facts::disks::{Disk, SYSTEM_VOLUME_NAME, device_number};
use crate::facts::signatures::ext::{self, ExtReader};
use crate::facts::signatures::fat::FatReader;
use crate::facts::signatures::lvm::LogicalVolume;
use crate::facts::signatures::zfs::ZfsLabel;
use crate::facts::signatures::{FileSystemReader, Signature, SignatureKind, ntfs};
use crate::install::esp;

/// The logical volume that Proxmox's installer makes for the system.
pub(crate) const ROOT_VOLUME: &str = "root";

/// How long one file system may take. A dying disk answers each read after half a minute.
const INSPECTION_TIMEOUT: Duration = Duration::from_mins(2);

/// How often to check whether this program is asked to stop.
const CANCEL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What was found on one disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskInspection {
    #[serde(rename = "installed")]
    pub installations: Vec<Installation>,
    /// The operating system and its file system, such as `Debian 7 on ext3`.
    #[serde(rename = "system")]
    pub(crate) operating_system: Option<String>,
    /// The disk has a system volume with a file system, and so perhaps the last copies of chunks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_system_volume: bool,
    /// The disk has guests' volumes, or a place for them that cannot be read here.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) may_have_guests: bool,
    /// Why there may be more than was found.
    pub doubt: Option<String>,
}

impl DiskInspection {
    /// Describes the installations, or returns `None` if there surely is none.
    pub fn describe(&self) -> Option<String> {
        let mut names: Vec<String> = self.installations.iter().map(ToString::to_string).collect();
        truncate_with_count(&mut names, MAX_INSTALLATIONS_SHOWN);

        let found = format!("the finished installation of {}", names.join(" and "));
        match &self.doubt {
            // A node that was installed by hand has no marker.
            None if names.is_empty() => self
                .has_system_volume
                .then(|| "a volume of shared storage".to_owned()),
            None => Some(found),
            Some(doubt) if names.is_empty() => {
                Some(format!("perhaps a finished installation ({doubt})"))
            }
            Some(doubt) => Some(format!("{found}, and perhaps more ({doubt})")),
        }
    }
}

/// Inspects every ext, FAT and NTFS file system on the disk, the root volume of a volume group, and
/// the label of a root pool. Fails only if this program is asked to stop.
pub fn inspect_disk(system: &System, disk: &Disk) -> Result<DiskInspection> {
    let whole = disk
        .contents
        .signatures()
        .iter()
        .map(|found| (&disk.path, &disk.device_number, found));
    let parts = disk.partitions.iter().flat_map(|part| {
        part.contents
            .signatures()
            .iter()
            .map(move |found| (&part.path, &part.device_number, found))
    });

    let mut result = DiskInspection::default();
    for (device, number, signature) in whole.chain(parts) {
        let kind = signature.kind;
        let inspect: fn(File, &Signature) -> io::Result<DiskInspection> = match kind {
            SignatureKind::Ext2 | SignatureKind::Ext3 | SignatureKind::Ext4 => {
                |device, _| inspect_ext(device)
            }
            SignatureKind::Ntfs => |device, _| Ok(inspect_ntfs(device)),
            SignatureKind::Vfat => |device, _| inspect_fat(device),
            SignatureKind::LvmPv => |device, _| inspect_volumes(&device),
            // The end of the whole disk only shows the labels of its last partition again.
            SignatureKind::Zfs if signature.is_of_root_pool() && *device != disk.path => {
                inspect_root_pool
            }
            _ => continue,
        };
        let signature = signature.clone();
        let path = system.root.path(&device.to_string_lossy());
        let number = number.clone();
        let outcome = run_with_timeout(system.runner, INSPECTION_TIMEOUT, move || {
            inspect(open_device(&path, &number)?, &signature)
        })?;

        // The doubt about a volume group may be dropped below, but its guests are unknown.
        result.may_have_guests |= kind == SignatureKind::LvmPv && !matches!(outcome, Some(Ok(_)));
        let doubt = match outcome {
            Some(Ok(found)) => {
                // An installation may have a marker in two file systems.
                let mut new = found.installations;
                let known = &result.installations;
                new.retain(|new| {
                    new.build.is_none() || known.iter().all(|it| it.build != new.build)
                });
                result.installations.extend(new);
                result.has_system_volume |= found.has_system_volume;
                result.may_have_guests |= found.may_have_guests;

                // A root file system names its release; a boot file system is only known as
                // "Linux".
                if let Some(name) = found.operating_system
                    && (result.operating_system.is_none() || name != "Linux")
                {
                    result.operating_system = Some(format!("{name} on {kind}"));
                }
                found.doubt
            }
            Some(Err(error)) => Some(error.to_string()),
            None => Some(format!(
                "it did not answer within {} s",
                INSPECTION_TIMEOUT.as_secs()
            )),
        };

        let is_expected = kind == SignatureKind::LvmPv && !may_boot_from_lvm(system, disk);
        if let Some(why) = doubt.filter(|_| !is_expected) {
            let why = format!("{} can't be looked into: {why}", device.display());
            log::info!("{why}");
            result.doubt = Some(why);
        }
    }
    Ok(result)
}

/// Whether the disk may hold a whole Proxmox VE that has its marker only in LVM. The installer
/// writes the boot loader last, and a power cut before that leaves a damaged root volume.
fn may_boot_from_lvm(system: &System, disk: &Disk) -> bool {
    let has_proxmox_group =
        preconditions::volume_groups_on(disk).any(|group| group == PROXMOX_VOLUME_GROUP);
    has_proxmox_group
        && esp::find_partition(disk).is_some_and(|partition| {
            !matches!(esp::find_boot_loader(&system.root, partition), Ok(None))
        })
}

/// Opens the device at `path`, which must have the device number `number`.
fn open_device(path: &Path, number: &str) -> io::Result<File> {
    let file = File::open(path)?;
    match device_number(&file)? {
        Some(found) if found != number => Err(io::Error::other(
            "its name means another device than before",
        )),
        _ => Ok(file),
    }
}

fn inspect_ext(device: File) -> io::Result<DiskInspection> {
    let Some(mut file_system) = ExtReader::open(device)? else {
        return Ok(DiskInspection::default());
    };
    let top_level = file_system.list_directory("")?.unwrap_or_default();

    let mut inspection = DiskInspection::default();
    // What was found counts, even if the rest fails.
    let marker_search =
        marker::collect_installations(&mut file_system, &mut inspection.installations);
    let system_search = operating_system::detect_linux(&mut file_system, &top_level)
        .map(|name| inspection.operating_system = name);
    inspection.may_have_guests =
        guest_volumes::are_in_file_system(&mut file_system).unwrap_or(true);
    inspection.doubt = marker_search
        .and(system_search)
        .err()
        .map(|error| error.to_string());
    Ok(inspection)
}

/// A FAT that is merely damaged raises no doubt: the system that it belongs to has a second marker.
fn inspect_fat(device: File) -> io::Result<DiskInspection> {
    let mut inspection = DiskInspection::default();
    let search = FatReader::open(device).and_then(|file_system| match file_system {
        Some(mut fat) => marker::collect_installations(&mut fat, &mut inspection.installations),
        None => Ok(()),
    });
    match search {
        Err(error) if error.raw_os_error().is_some() => Err(error),
        _ => Ok(inspection),
    }
}

/// A damaged root volume must not hide the system volume beside it.
pub(super) fn inspect_volumes(device: &File) -> io::Result<DiskInspection> {
    let mut inspection = inspect_root_volume(device).unwrap_or_else(|error| DiskInspection {
        doubt: Some(error.to_string()),
        ..DiskInspection::default()
    });
    if let Some(mut volume) = LogicalVolume::open(device, SYSTEM_VOLUME_NAME)? {
        // A volume that cannot be read may have chunks too.
        inspection.has_system_volume = ext::has_superblock(&mut volume).unwrap_or(true);
    }
    inspection.may_have_guests = guest_volumes::are_in_volume_group(device).unwrap_or(true);
    Ok(inspection)
}

/// Looks only for markers: the name of its volume group shows the operating system.
fn inspect_root_volume(device: &File) -> io::Result<DiskInspection> {
    let mut inspection = DiskInspection::default();
    let Some(mut volume) = LogicalVolume::open(device, ROOT_VOLUME)? else {
        return Ok(inspection);
    };
    if !ext::has_superblock(&mut volume)? {
        return Ok(inspection);
    }

    if let Some(mut file_system) = ExtReader::open(volume)? {
        let search = marker::collect_installations(&mut file_system, &mut inspection.installations);
        inspection.doubt = search.err().map(|error| error.to_string());
    }
    Ok(inspection)
}

fn inspect_root_pool(mut device: File, found: &Signature) -> io::Result<DiskInspection> {
    let comment = ZfsLabel::read(&mut device, found)?
        .comment()
        .unwrap_or_default();
    Ok(DiskInspection {
        installations: Vec::from_iter(marker::installation_in_comment(&comment)),
        ..DiskInspection::default()
    })
}

/// CIAS is never installed on NTFS, so an unreadable one raises no doubt: it counts as data.
fn inspect_ntfs(mut device: File) -> DiskInspection {
    let top_level = ntfs::list_root_directory(&mut device).unwrap_or_default();
    DiskInspection {
        operating_system: operating_system::detect_windows(&top_level),
        ..DiskInspection::default()
    }
}

/// Runs `work` on a thread, and returns `None` if it takes longer than `timeout`. A read from a
/// dying disk cannot be cancelled, so the thread is left behind; it writes nothing.
fn run_with_timeout<T: Send + 'static>(
    runner: &dyn Runner,
    timeout: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<Option<T>> {
    let (sender, receiver) = mpsc::channel();
    // A sleep of no length fails if this program is asked to stop.
    runner.sleep(Duration::ZERO)?;
    thread::spawn(move || {
        // Sending fails only if the caller has given up.
        let _ = sender.send(work());
    });

    let deadline = Instant::now() + timeout;
    loop {
        match receiver.recv_timeout(CANCEL_POLL_INTERVAL) {
            Ok(result) => return Ok(Some(result)),
            Err(RecvTimeoutError::Timeout) if Instant::now() < deadline => {
                runner.sleep(Duration::ZERO)?;
            }
            Err(_) => return Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use cias_platform::programs::Fake;

    use super::*;

    #[test]
    fn an_inspection_that_takes_too_long_is_abandoned() {
        let runner = Fake::default();
        let (_kept, wait) = mpsc::channel::<()>();
        let stuck = move || wait.recv().is_ok();
        assert_eq!(
            run_with_timeout(&runner, Duration::from_millis(1), stuck).unwrap(),
            None
        );
        assert_eq!(
            run_with_timeout(&runner, INSPECTION_TIMEOUT, || 7).unwrap(),
            Some(7)
        );
    }
}
