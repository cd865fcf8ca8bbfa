//! Formats and mounts disks as planned. Decides nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};

use super::fstab::Fstab;
use super::{FOLDER, Item, LABEL, Verdict, owner};
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::System;
use crate::host::{crew, files};
use crate::install::preinstall::clear;
use crate::site;

/// How long one `mkfs.ext3` may take: a large, slow disk needs minutes even with few inodes.
const LIMIT: Duration = Duration::from_hours(1);

/// How many disks are formatted at a time: a whole shelf. Each mkfs keeps the bitmaps of its disk in memory.
const AT_ONCE: usize = 24;

/// The least number of inodes, whatever the ratio gives: a chunkserver makes 256 folders before it stores
/// anything.
const INODES: u64 = 8192;

/// A sentence for each disk that failed, by its path.
type Failures = BTreeMap<PathBuf, String>;

/// The result for several disks.
#[derive(Default)]
pub struct Outcome {
    /// The disks that failed.
    pub failures: Failures,
    /// Failed disks that are not what was decided about: their content does not come from our formatting.
    pub refused: BTreeSet<PathBuf>,
    /// This program was asked to stop. No disk failed, and the next run does the rest.
    pub interrupted: Option<anyhow::Error>,
}

impl Outcome {
    fn note(&mut self, item: &Item, what: &str, error: anyhow::Error) {
        let sentence = format!("{} could not be {what}: {error:#}", item.disk.describe());
        self.failures.insert(item.disk.path.clone(), sentence);
        match Class::of(&error) {
            Class::Refused => drop(self.refused.insert(item.disk.path.clone())),
            Class::Interrupted => self.interrupted = Some(error),
            _ => {}
        }
    }
}

/// Formats all of `items` in parallel. A dead disk must not hold up the others.
pub fn format(system: &System, items: &[&Item], wanted: &site::Disks, key: &str) -> Outcome {
    let results = crew::each(items, AT_ONCE, |item| format_one(system, item, wanted, key));
    let mut outcome = Outcome::default();
    for (item, result) in items.iter().zip(results) {
        if let Err(error) = result {
            outcome.note(item, "formatted", error);
        }
    }
    outcome
}

fn format_one(system: &System, item: &Item, wanted: &site::Disks, key: &str) -> Result<()> {
    let name = item.name.as_deref().unwrap_or_default();
    let mut random = [0; 8];
    std::fs::File::open("/dev/urandom")
        .and_then(|mut file| file.read_exact(&mut random))
        .context("reading /dev/urandom for a UUID")?;
    // mkfs would leave some data, such as a second partition table at the end, and it would be found again.
    clear::clear(system, &item.disk)?;
    // mkfs opens the disk by its name, which may lead to another disk by now.
    clear::is_cleared(system, &item.disk)?;
    let call = Command::new("mkfs.ext3")
        .args([
            "-F",
            "-q",
            "-m",
            "0",
            "-L",
            &format!("{LABEL}{name}"),
            "-U",
            &owner::new_uuid(key, random)?,
        ])
        .args([
            "-i",
            &bytes_per_inode(item.disk.size, wanted).to_string(),
            "-J",
            &format!("size={}", wanted.journal_mib),
        ])
        .args(["-E", "nodiscard", &*item.disk.path.to_string_lossy()]);
    system.runner.run(&call.limit(LIMIT))?;
    system.log.say(&format!(
        "{} is formatted as {FOLDER}/{name}",
        item.disk.describe()
    ));
    Ok(())
}

/// Bytes for each inode on a disk of `size` bytes: what the site wants, but fewer on a small disk.
fn bytes_per_inode(size: u64, wanted: &site::Disks) -> u64 {
    u64::from(wanted.inode_ratio).min(size / INODES)
}

/// Adds those of `items` that have our file systems to fstab and mounts them. Returns what could not be
/// mounted.
pub fn mount(system: &System, items: &[Item]) -> Result<Outcome> {
    let found = system.root.text("/etc/fstab")?;
    let mut fstab = Fstab::parse(&found);
    let mut outcome = Outcome::default();
    let ours = || {
        items
            .iter()
            .filter(|item| matches!(item.verdict, Verdict::Reuse { .. }))
    };
    for item in ours() {
        if let (Verdict::Reuse { uuid, .. }, Some(name), Some(point)) =
            (&item.verdict, &item.name, item.point())
        {
            files::make_folder(&system.root.path(&point), 0o755)?;
            fstab.add(uuid, name);
        }
    }
    if fstab.text() != found {
        files::rewrite(
            &system.root.path("/etc/fstab"),
            files::encoded(fstab.text()),
        )?;
    }
    for item in ours().filter(|item| !item.is_mounted()) {
        let Some(point) = item.point() else { continue };
        let call = Command::new("mount")
            .args(["-t", "ext3", "-o", "noatime"])
            .args([
                item.disk.path.to_string_lossy(),
                system.root.path(&point).to_string_lossy(),
            ]);
        if let Err(error) = system.runner.run(&call) {
            outcome.note(item, &format!("mounted at {point}"), error);
        }
    }
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::disks::testing::disk;
    use crate::host::runner::fake::Fake;
    use crate::tree::Tree;

    #[test]
    fn a_new_disk_adds_its_line_to_fstab_and_no_byte_of_the_others_changes() {
        let tree = Tree::from_text("/etc/\n");
        let path = tree.root().path("/etc/fstab");
        let theirs = b"# M\xfcller\r\nLABEL=K\xc3\xb6ln /srv ext4 defaults 0 0\n";
        std::fs::write(&path, theirs).unwrap();
        let fake = Fake::default();
        let system = fake.on(tree.root());
        let verdict = Verdict::Reuse {
            uuid: "u".into(),
            label: "cias-disk1".into(),
        };
        let item = Item {
            disk: disk("sdb", 8),
            verdict,
            name: Some("disk1".into()),
        };
        assert!(mount(&system, &[]).unwrap().failures.is_empty());
        assert_eq!(std::fs::read(&path).unwrap(), theirs);
        for _ in 0..2 {
            mount(&system, std::slice::from_ref(&item)).unwrap();
            let ours = b"UUID=u /data/disk1 ext3 noatime,nofail 0 0\n";
            assert_eq!(std::fs::read(&path).unwrap(), [&theirs[..], ours].concat());
        }
    }

    #[test]
    fn a_small_disk_has_inodes_for_a_chunkserver_and_a_large_one_what_the_site_wants() {
        let site = crate::site::testing::example_site();
        let inodes = |size: u64| size / bytes_per_inode(size, &site.disks);
        assert_eq!(
            [1 << 30, 1 << 35, 1 << 40].map(inodes),
            [8192, 8192, 1 << 18]
        );
    }
}
