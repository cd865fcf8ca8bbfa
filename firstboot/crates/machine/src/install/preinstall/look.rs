//! Searches the file systems of a disk for finished CIAS installations and for an operating system,
//! without changing a byte.
//!
//! Nothing is mounted; see [`crate::facts::signatures::ext`] for why. If an inspection cannot be
//! finished, the disk is in doubt: it may carry an installation.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::marker::{self, Installation, SHOWN};
use super::systems;
use crate::facts::disks::{Disk, device_number};
use crate::facts::signatures::ext::Ext;
use crate::facts::signatures::{Kind, ntfs};
use cias_host::runner::Runner;
use cias_host::system::System;

/// How long one file system may take. A dying disk answers each read after half a minute.
const LIMIT: Duration = Duration::from_mins(2);

/// How often to check whether this program is asked to stop.
const MOMENT: Duration = Duration::from_millis(100);

/// What was found on one disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Look {
    pub installed: Vec<Installation>,
    /// The operating system and its file system, such as `Debian 7 on ext3`.
    pub system: Option<String>,
    /// Why there may be more than was found.
    pub doubt: Option<String>,
}

impl Look {
    /// Describes the installations, or returns `None` if there surely is none.
    pub fn describe(&self) -> Option<String> {
        let mut names: Vec<String> = self
            .installed
            .iter()
            .take(SHOWN)
            .map(ToString::to_string)
            .collect();
        if self.installed.len() > SHOWN {
            names.push(format!("{} more", self.installed.len() - SHOWN));
        }

        let found = format!("the finished installation of {}", names.join(" and "));
        match &self.doubt {
            None if names.is_empty() => None,
            None => Some(found),
            Some(doubt) if names.is_empty() => {
                Some(format!("perhaps a finished installation ({doubt})"))
            }
            Some(doubt) => Some(format!("{found}, and perhaps more ({doubt})")),
        }
    }
}

/// Inspects every ext and NTFS file system on the disk. Fails only if this program is asked to stop.
pub fn find(system: &System, disk: &Disk) -> Result<Look> {
    let whole = disk
        .contents
        .signatures()
        .iter()
        .map(|found| (&disk.path, &disk.number, found.kind));
    let parts = disk.partitions.iter().flat_map(|part| {
        part.contents
            .signatures()
            .iter()
            .map(move |found| (&part.path, &part.number, found.kind))
    });

    let mut result = Look::default();
    for (device, number, kind) in whole.chain(parts) {
        let inspect = match kind {
            Kind::Ext2 | Kind::Ext3 | Kind::Ext4 => into_ext,
            Kind::Ntfs => |device| Ok(into_ntfs(device)),
            _ => continue,
        };
        let path = system.root.path(&device.to_string_lossy());
        let number = number.clone();
        let outcome = in_time(system.runner, LIMIT, move || inspect(open(&path, &number)?))?;

        let doubt = match outcome {
            Some(Ok(found)) => {
                result.installed.extend(found.installed);
                // A root file system names its release; a boot file system is only known as "Linux".
                if let Some(name) = found.system
                    && (result.system.is_none() || name != "Linux")
                {
                    result.system = Some(format!("{name} on {kind}"));
                }
                found.doubt
            }
            Some(Err(error)) => Some(error.to_string()),
            None => Some(format!("it did not answer within {} s", LIMIT.as_secs())),
        };

        if let Some(why) = doubt {
            let why = format!("{} can't be looked into: {why}", device.display());
            log::info!("{why}");
            result.doubt = Some(why);
        }
    }
    Ok(result)
}

/// Opens the device at `path`, which must have the device number `number`.
fn open(path: &Path, number: &str) -> io::Result<File> {
    let file = File::open(path)?;
    match device_number(&file)? {
        Some(found) if found != number => Err(io::Error::other(
            "its name means another device than before",
        )),
        _ => Ok(file),
    }
}

fn into_ext(device: File) -> io::Result<Look> {
    let Some(mut file_system) = Ext::open(device)? else {
        return Ok(Look::default());
    };
    let top_level = file_system.folder("")?.unwrap_or_default();

    let mut inspection = Look::default();
    // What was found counts, even if the rest fails.
    let marker_search = marker::find(&mut file_system, &mut inspection.installed);
    let system_search =
        systems::linux(&mut file_system, &top_level).map(|name| inspection.system = name);
    inspection.doubt = marker_search
        .and(system_search)
        .err()
        .map(|error| error.to_string());
    Ok(inspection)
}

/// CIAS is never installed on NTFS, so an unreadable one raises no doubt: it counts as data.
fn into_ntfs(mut device: File) -> Look {
    let top = ntfs::top(&mut device).unwrap_or_default();
    Look {
        system: systems::windows(&top),
        ..Look::default()
    }
}

/// Runs `work` on a thread, and returns `None` if it takes longer than `limit`. A read from a dying
/// disk cannot be cancelled, so the thread is left behind; it writes nothing.
fn in_time<T: Send + 'static>(
    runner: &dyn Runner,
    limit: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<Option<T>> {
    let (sender, receiver) = mpsc::channel();
    // A sleep of no length fails if this program is asked to stop.
    runner.sleep(Duration::ZERO)?;
    // Sending fails only if the caller has given up.
    thread::spawn(move || drop(sender.send(work())));

    let deadline = Instant::now() + limit;
    loop {
        match receiver.recv_timeout(MOMENT) {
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
    use super::*;
    use cias_platform::programs::Fake;

    #[test]
    fn a_look_that_takes_too_long_is_given_up() {
        let runner = Fake::default();
        let (_kept, wait) = mpsc::channel::<()>();
        let stuck = move || wait.recv().is_ok();
        assert_eq!(
            in_time(&runner, Duration::from_millis(1), stuck).unwrap(),
            None
        );
        assert_eq!(in_time(&runner, LIMIT, || 7).unwrap(), Some(7));
    }
}
