//! The trees of two images: what was added, removed, changed and moved.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::io::Read;

use anyhow::{Context, Result};
use serde::Serialize;

use crate::formats::iso9660::{EntryKind, IsoEntry, IsoImage};
use crate::image::plan::MovedFile;

const CHUNK_BYTES: usize = 1 << 18;
/// These bytes of the boot loader are block numbers. Source: xorriso, man page, `boot_info_table`.
const BOOT_INFO_TABLE: std::ops::Range<usize> = 8..64;

/// The differences between two trees. If a path holds a different file now, and the old file is
/// elsewhere, the path is in both `changed` and `moved`.
#[derive(Debug, Default, Serialize)]
pub(crate) struct FileDifferences {
    added: Vec<OneSidedEntry>,
    removed: Vec<OneSidedEntry>,
    changed: Vec<ChangedEntry>,
    moved: Vec<MovedFile>,
}

/// An entry that only one of the images has.
#[derive(Debug, Serialize)]
struct OneSidedEntry {
    path: String,
    what: String,
}

/// An entry that both have.
#[derive(Debug, Serialize)]
struct ChangedEntry {
    path: String,
    /// What differs, in words.
    what: Vec<String>,
}

/// Compares all entries, and calls `count` with the number of bytes that were compared.
pub(crate) fn compare(
    before: &IsoImage,
    after: &IsoImage,
    mut count: impl FnMut(u64),
) -> Result<FileDifferences> {
    let mut pair = ImagePair {
        before,
        after,
        on_progress: &mut count,
    };
    let mut files = FileDifferences::default();
    // Files whose content is no longer at its old path.
    let mut gone: Vec<&IsoEntry> = Vec::new();

    // Reading in the order of the blocks is fastest.
    let mut entries: Vec<&IsoEntry> = before.entries().collect();
    entries.sort_by_key(|entry| entry.extents.first().map_or(0, |extent| extent.block));
    for old in entries {
        let Some(new) = after.get(&old.path) else {
            gone.push(old);
            continue;
        };
        let mut what = attribute_changes(old, new);
        if old.kind == EntryKind::File
            && (new.kind != EntryKind::File || !pair.have_same_content(old, new)?)
        {
            gone.push(old);
            if new.kind == EntryKind::File {
                what.push(match (old.size(), new.size()) {
                    (old, new) if old == new => "another content of the same length".to_owned(),
                    (old, new) => format!("{old} bytes, now {new}"),
                });
            }
        }
        if !what.is_empty() {
            let path = old.path.clone();
            files.changed.push(ChangedEntry { path, what });
        }
    }

    files.changed.sort_by(|a, b| a.path.cmp(&b.path));

    let mut moved_away = BTreeSet::new();
    for new in after
        .entries()
        .filter(|new| before.get(&new.path).is_none())
    {
        match pair.find_origin(new, &gone)? {
            Some(old) => {
                moved_away.insert(old.path.clone());
                files.moved.push(MovedFile {
                    from: old.path.clone(),
                    to: new.path.clone(),
                });
            }
            None => files.added.push(OneSidedEntry::new(new)),
        }
    }

    let is_removed =
        |old: &&IsoEntry| after.get(&old.path).is_none() && !moved_away.contains(&old.path);
    files.removed = before
        .entries()
        .filter(is_removed)
        .map(OneSidedEntry::new)
        .collect();
    Ok(files)
}

/// The differences other than the content.
fn attribute_changes(old: &IsoEntry, new: &IsoEntry) -> Vec<String> {
    let mut what = Vec::new();
    if old.kind != new.kind {
        what.push(format!(
            "{}, now {}",
            describe_kind(old),
            describe_kind(new)
        ));
    }
    if old.mode != new.mode {
        what.push(format!("mode {:04o}, now {:04o}", old.mode, new.mode));
    }
    if (old.uid, old.gid) != (new.uid, new.gid) {
        what.push(format!(
            "owner {}:{}, now {}:{}",
            old.uid, old.gid, new.uid, new.gid
        ));
    }
    what
}

fn describe_kind(entry: &IsoEntry) -> String {
    match &entry.kind {
        EntryKind::Directory => "a directory".to_owned(),
        EntryKind::File => format!("a file of {} bytes", entry.size()),
        EntryKind::Link(target) => format!("a link to {target}"),
        EntryKind::Special => "a device, socket or pipe".to_owned(),
    }
}

/// The two images, and the callback that counts compared bytes.
struct ImagePair<'a> {
    before: &'a IsoImage,
    after: &'a IsoImage,
    on_progress: &'a mut dyn FnMut(u64),
}

impl ImagePair<'_> {
    /// Whether two files have the same content, as the installer's kernel shows it.
    fn have_same_content(&mut self, old: &IsoEntry, new: &IsoEntry) -> Result<bool> {
        if self.before.is_boot_catalog(old) && self.after.is_boot_catalog(new) {
            // The catalog holds only block numbers, and `boot` compares its meaning.
            return Ok(true);
        }
        if old.size() != new.size() {
            return Ok(false);
        }
        let reading = || format!("comparing {} with {}", old.path, new.path);

        // Most compressed files are stored in the same way on both, which spares unpacking them.
        if old.zisofs == new.zisofs && old.stored_size() == new.stored_size() {
            let mut old_bytes = self.before.stored_bytes(old);
            let mut new_bytes = self.after.stored_bytes(new);
            let is_loader = self.before.is_boot_image(old) && self.after.is_boot_image(new);
            let loader = is_loader.then_some(BOOT_INFO_TABLE);
            let same = readers_equal(&mut old_bytes, &mut new_bytes, loader, self.on_progress)
                .with_context(reading)?;
            if same || old.zisofs.is_none() {
                return Ok(same);
            }
        }

        let mut old_bytes = self.before.reader(old)?;
        let mut new_bytes = self.after.reader(new)?;
        readers_equal(&mut old_bytes, &mut new_bytes, None, self.on_progress).with_context(reading)
    }

    /// The file among `gone` that has the content of the new file.
    fn find_origin<'e>(
        &mut self,
        new: &IsoEntry,
        gone: &[&'e IsoEntry],
    ) -> Result<Option<&'e IsoEntry>> {
        let is_like = |old: &&&IsoEntry| {
            old.kind == EntryKind::File && new.kind == EntryKind::File && old.size() == new.size()
        };
        // Empty files all look alike, and nobody moves one.
        for old in gone.iter().filter(is_like).filter(|old| old.size() > 0) {
            if self.have_same_content(old, new)? {
                return Ok(Some(old));
            }
        }
        Ok(None)
    }
}

/// Whether both readers yield the same bytes, apart from the `ignored` range in the first chunk.
fn readers_equal(
    old: &mut dyn Read,
    new: &mut dyn Read,
    mut ignored: Option<std::ops::Range<usize>>,
    count: &mut dyn FnMut(u64),
) -> std::io::Result<bool> {
    let mut old_chunk = vec![0; CHUNK_BYTES];
    let mut new_chunk = vec![0; CHUNK_BYTES];
    loop {
        let old_length = read_chunk(old, &mut old_chunk)?;
        let new_length = read_chunk(new, &mut new_chunk)?;
        if let Some(range) = ignored.take() {
            old_chunk[range.clone()].fill(0);
            new_chunk[range].fill(0);
        }
        count(old_length as u64);

        if old_chunk[..old_length] != new_chunk[..new_length] {
            return Ok(false);
        }
        if old_length < CHUNK_BYTES {
            return Ok(true);
        }
    }
}

/// Reads until the buffer is full or the file ends.
fn read_chunk(from: &mut dyn Read, buffer: &mut [u8]) -> std::io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match from.read(&mut buffer[filled..])? {
            0 => break,
            count => filled += count,
        }
    }
    Ok(filled)
}

impl OneSidedEntry {
    fn new(entry: &IsoEntry) -> Self {
        Self {
            path: entry.path.clone(),
            what: describe_kind(entry),
        }
    }
}

impl FileDifferences {
    pub(crate) fn count(&self) -> usize {
        self.added.len() + self.removed.len() + self.changed.len() + self.moved.len()
    }

    pub(crate) fn to_text(&self) -> String {
        let mut text = String::new();
        // Writing into a String cannot fail.
        for MovedFile { from, to } in &self.moved {
            let _ = writeln!(text, "moved    {from} to {to}");
        }

        for ChangedEntry { path, what } in &self.changed {
            let _ = writeln!(text, "changed  {path}: {}", what.join("; "));
        }
        for (name, list) in [("removed", &self.removed), ("added", &self.added)] {
            for OneSidedEntry { path, what } in list {
                let _ = writeln!(text, "{name:<8} {path}, {what}");
            }
        }
        text
    }
}
