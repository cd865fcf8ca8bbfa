//! Looks into the file systems of a disk, without changing a byte of it: for finished installations of this
//! product, and for an operating system.
//!
//! Nothing is mounted; see [`crate::facts::signatures::ext`] for why. If a look can't be finished, the disk
//! is in doubt: it may carry what was looked for.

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

/// How long the look into one file system may take; a dying disk answers each read after half a minute.
const LIMIT: Duration = Duration::from_mins(2);

/// How often to check whether this program is asked to stop.
const MOMENT: Duration = Duration::from_millis(100);

/// What was found on one disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Look {
    /// The finished installations on it.
    pub installed: Vec<Installation>,
    /// The operating system on it, and the file system in which it lies.
    pub system: Option<String>,
    /// Why there may be more than was found.
    pub doubt: Option<String>,
}

impl Look {
    /// What is said about the disk; `None` if it carries no installation.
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
            None => Some(found).filter(|_| !names.is_empty()),
            Some(doubt) if names.is_empty() => {
                Some(format!("perhaps a finished installation ({doubt})"))
            }
            Some(doubt) => Some(format!("{found}, and perhaps more ({doubt})")),
        }
    }
}

/// Looks at the disk. Fails only if this program is asked to stop.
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
    let mut all = Look::default();
    for (device, number, kind) in whole.chain(parts) {
        let into = match kind {
            Kind::Ext2 | Kind::Ext3 | Kind::Ext4 => into_ext,
            Kind::Ntfs => |device| Ok(into_ntfs(device)),
            _ => continue,
        };
        let path = system.root.path(&device.to_string_lossy());
        let number = number.clone();
        let look = in_time(system.runner, LIMIT, move || into(open(&path, &number)?))?;
        let doubt = match look {
            Some(Ok(found)) => {
                all.installed.extend(found.installed);
                // A root file system names its release; a boot file system is only known as "Linux".
                if all.system.is_none() || found.system.as_ref().is_some_and(|name| name != "Linux")
                {
                    all.system = found
                        .system
                        .map(|name| format!("{name} on {kind}"))
                        .or(all.system);
                }
                found.doubt
            }
            Some(Err(error)) => Some(error.to_string()),
            None => Some(format!("it did not answer within {} s", LIMIT.as_secs())),
        };
        if let Some(why) = doubt {
            let why = format!("{} can't be looked into: {why}", device.display());
            system.log.say(&why);
            all.doubt = Some(why);
        }
    }
    Ok(all)
}

/// Opens the device `path`, which must be the one with that number.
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
    let Some(mut found) = Ext::open(device)? else {
        return Ok(Look::default());
    };
    let top = found.folder("")?.unwrap_or_default();
    let mut look = Look::default();
    // What was found counts, even if the rest fails.
    let marked = marker::find(&mut found, &mut look.installed);
    let named = systems::linux(&mut found, &top).map(|name| look.system = name);
    look.doubt = marked.and(named).err().map(|error| error.to_string());
    Ok(look)
}

/// This product is never installed on NTFS, so one that can't be read is no doubt but somebody's data.
fn into_ntfs(mut device: File) -> Look {
    let top = ntfs::top(&mut device).unwrap_or_default();
    Look {
        system: systems::windows(&top),
        ..Look::default()
    }
}

/// What `work` returns, or `None` if that takes longer than `limit`. A read from a dying disk can't be
/// cancelled: its thread is left behind, and writes nothing.
fn in_time<T: Send + 'static>(
    runner: &dyn Runner,
    limit: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<Option<T>> {
    let (tell, hear) = mpsc::channel();
    runner.sleep(Duration::ZERO)?;
    thread::spawn(move || drop(tell.send(work())));
    let end = Instant::now() + limit;
    loop {
        match hear.recv_timeout(MOMENT) {
            Ok(found) => return Ok(Some(found)),
            Err(RecvTimeoutError::Timeout) if Instant::now() < end => {
                runner.sleep(Duration::ZERO)?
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
