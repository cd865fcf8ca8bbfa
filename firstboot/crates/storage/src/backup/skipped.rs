//! Skips a guest whose archive would leave too little of the system disk free.
//!
//! The size of an archive cannot be known beforehand, so its compressor is ended when the limit is
//! reached. vzdump then counts that guest as failed, prunes none of its archives, and goes on to the
//! next one.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::time::SystemTime;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::json_file::{JsonFile, Lenient};
use nix::sys::statvfs::statvfs;
use nix::unistd::Pid;

use super::archive_names;
use super::reserve::terminate;
use crate::definitions::config::LOCAL_BACKUP_DIR;

/// A monitor of Ceph warns when less than 30 % of its disk is free.
pub const MIN_FREE_PERCENT: u64 = 35;

/// The name of the archive that was last given up, by the id of its guest.
pub static SKIPPED_BACKUPS_FILE: JsonFile<BTreeMap<u32, String>, Lenient> =
    JsonFile::local("/var/lib/cias/skipped-backups.json", 0o644);

const COMPRESSORS: [&str; 4] = ["gzip", "lzop", "pigz", "zstd"];

/// Returns whether it has skipped a guest.
pub(super) fn skip_guest_if_space_is_short(root: &Sysroot, min_percent: u64) -> Result<bool> {
    let space = statvfs(&root.path(LOCAL_BACKUP_DIR))
        .with_context(|| format!("measuring {LOCAL_BACKUP_DIR}"))?;
    if space.blocks_available() * 100 >= space.blocks() * min_percent {
        return Ok(false);
    }

    for name in root.list_dir(&format!("{LOCAL_BACKUP_DIR}/dump")) {
        let path = format!("{LOCAL_BACKUP_DIR}/dump/{name}");
        let Some((guest, compressor)) =
            guest_of_unfinished(&name).and_then(|guest| Some((guest, compressor_of(root, &path)?)))
        else {
            continue;
        };

        // The file goes first, so that vzdump cannot take a truncated archive for a finished one.
        files::remove(&root.path(&path))?;
        terminate(compressor).with_context(|| format!("stopping the backup {name}"))?;
        log::warn!("{name} is skipped: less than {min_percent} % of the system disk is free");

        let mut skipped = SKIPPED_BACKUPS_FILE.read_or_default(root);
        skipped.insert(guest, name);
        SKIPPED_BACKUPS_FILE.write(root, &skipped)?;
        return Ok(true);
    }
    Ok(false)
}

/// The local time at which the guest's last skipped backup began, as if that were UTC.
pub fn last_skipped_at(root: &Sysroot, guest: u32) -> Option<SystemTime> {
    archive_names::time_as_utc(SKIPPED_BACKUPS_FILE.read_or_default(root).get(&guest)?)
}

/// The id in a name such as `vzdump-qemu-101-TIME.vma.dat`.
fn guest_of_unfinished(name: &str) -> Option<u32> {
    name.strip_suffix(".dat")?.split('-').nth(2)?.parse().ok()
}

/// The compressor whose standard output is the file at `path`.
fn compressor_of(root: &Sysroot, path: &str) -> Option<Pid> {
    let inode = |path: &str| {
        let metadata = root.path(path).metadata().ok()?;
        Some((metadata.dev(), metadata.ino()))
    };
    let archive = inode(path)?;
    let compressors = root.find_processes(|argv| {
        COMPRESSORS.contains(&argv[0].rsplit('/').next().unwrap_or_default())
    });
    compressors
        .into_iter()
        .find(|pid| inode(&format!("/proc/{pid}/fd/1")) == Some(archive))
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Command, Stdio};

    use cias_host::testing::Tree;
    use nix::sys::signal::Signal;

    use super::*;

    #[test]
    fn only_the_compressor_of_an_archive_on_the_system_disk_is_ended_and_only_below_the_limit() {
        let name = "vzdump-qemu-101-2026_01_04-04_00_01.vma.dat";
        let tree = Tree::from_text(&format!(
            "/proc -> /proc\n/var/lib/cias/\n/nas/\n{LOCAL_BACKUP_DIR}/dump/\n"
        ));
        let root = tree.root();
        let archive = format!("{LOCAL_BACKUP_DIR}/dump/{name}");
        let [mut elsewhere, mut local] = [&format!("/nas/{name}"), &archive].map(|path| {
            let file = File::create(root.path(path)).unwrap();
            let mut gzip = Command::new("gzip");
            gzip.stdin(Stdio::piped()).stdout(file).spawn().unwrap()
        });

        assert!(!skip_guest_if_space_is_short(&root, 0).unwrap());
        assert!(root.exists(&archive));

        // A process has no command line until its `exec` has ended.
        while compressor_of(&root, &archive).is_none() {
            assert!(local.try_wait().unwrap().is_none());
        }
        assert!(skip_guest_if_space_is_short(&root, 101).unwrap());
        assert_eq!(local.wait().unwrap().signal(), Some(Signal::SIGTERM as i32));
        assert!(elsewhere.wait().unwrap().success());
        assert!(!root.exists(&archive));
        assert_eq!(
            last_skipped_at(&root, 101),
            archive_names::time_as_utc(name)
        );
        assert_eq!(last_skipped_at(&root, 102), None);
    }
}
