//! The trees of two images: what was added, removed, changed and moved.

use crate::iso9660::{Entry, Image, Kind};
use anyhow::{Context, Result};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::io::Read;

const STEP: usize = 1 << 18;
/// These bytes of the boot loader are block numbers. Source: xorriso, man page, `boot_info_table`.
const BOOT_INFO: std::ops::Range<usize> = 8..64;

/// The differences between two trees. If a path holds a different file now, and the old file is
/// elsewhere, the path is in both `changed` and `moved`.
#[derive(Debug, Default, Serialize)]
pub struct Files {
    added: Vec<Added>,
    removed: Vec<Added>,
    changed: Vec<Changed>,
    moved: Vec<Moved>,
}

/// An entry that only one of the images has.
#[derive(Debug, Serialize)]
struct Added {
    path: String,
    what: String,
}

/// An entry that both have.
#[derive(Debug, Serialize)]
struct Changed {
    path: String,
    /// What differs, in words.
    what: Vec<String>,
}

/// A file whose content is at another path.
#[derive(Debug, Serialize)]
struct Moved {
    from: String,
    to: String,
}

/// Compares all entries, and calls `count` with the number of bytes that were compared.
pub fn compare(before: &Image, after: &Image, mut count: impl FnMut(u64)) -> Result<Files> {
    let mut pair = Pair {
        before,
        after,
        count: &mut count,
    };
    let mut files = Files::default();
    // Files whose content is no longer at its old path.
    let mut gone: Vec<&Entry> = Vec::new();

    // Reading in the order of the blocks is fastest.
    let mut entries: Vec<&Entry> = before.entries().collect();
    entries.sort_by_key(|entry| entry.extents.first().map_or(0, |extent| extent.block));
    let mut changed = BTreeMap::new();
    for old in entries {
        let Some(new) = after.get(&old.path) else {
            gone.push(old);
            continue;
        };
        let mut what = attributes(old, new);
        if old.kind == Kind::File && (new.kind != Kind::File || !pair.is_same(old, new)?) {
            gone.push(old);
            if new.kind == Kind::File {
                what.push(match (old.size(), new.size()) {
                    (old, new) if old == new => "another content of the same length".to_owned(),
                    (old, new) => format!("{old} bytes, now {new}"),
                });
            }
        }
        if !what.is_empty() {
            changed.insert(old.path.clone(), what);
        }
    }

    files.changed = changed
        .into_iter()
        .map(|(path, what)| Changed { path, what })
        .collect();

    let mut moved_away = BTreeSet::new();
    for new in after
        .entries()
        .filter(|new| before.get(&new.path).is_none())
    {
        match pair.origin(new, &gone)? {
            Some(old) => {
                moved_away.insert(old.path.clone());
                files.moved.push(Moved {
                    from: old.path.clone(),
                    to: new.path.clone(),
                });
            }
            None => files.added.push(Added::new(new)),
        }
    }

    let is_removed =
        |old: &&Entry| after.get(&old.path).is_none() && !moved_away.contains(&old.path);
    files.removed = before
        .entries()
        .filter(is_removed)
        .map(Added::new)
        .collect();
    Ok(files)
}

/// The differences other than the content.
fn attributes(old: &Entry, new: &Entry) -> Vec<String> {
    let mut what = Vec::new();
    if old.kind != new.kind {
        what.push(format!("{}, now {}", kind(old), kind(new)));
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

fn kind(entry: &Entry) -> String {
    match &entry.kind {
        Kind::Directory => "a folder".to_owned(),
        Kind::File => format!("a file of {} bytes", entry.size()),
        Kind::Link(target) => format!("a link to {target}"),
        Kind::Special => "a device, socket or pipe".to_owned(),
    }
}

/// The two images, and the callback that counts compared bytes.
struct Pair<'a> {
    before: &'a Image,
    after: &'a Image,
    count: &'a mut dyn FnMut(u64),
}

impl Pair<'_> {
    /// Whether two files have the same content, as the installer's kernel shows it.
    fn is_same(&mut self, old: &Entry, new: &Entry) -> Result<bool> {
        if self.is_catalog(old, new) {
            // The catalog holds only block numbers, and `boot` compares its meaning.
            return Ok(true);
        }
        if old.size() != new.size() {
            return Ok(false);
        }
        let reading = || format!("comparing {} with {}", old.path, new.path);

        // Most compressed files are stored in the same way on both, which spares unpacking them.
        if old.zisofs == new.zisofs && old.stored_size() == new.stored_size() {
            let mut old_bytes = self.before.stored(old);
            let mut new_bytes = self.after.stored(new);
            let loader = self.is_loader(old, new).then_some(BOOT_INFO);
            let same =
                equal(&mut old_bytes, &mut new_bytes, loader, self.count).with_context(reading)?;
            if same || old.zisofs.is_none() {
                return Ok(same);
            }
        }

        let mut old_bytes = self.before.reader(old)?;
        let mut new_bytes = self.after.reader(new)?;
        equal(&mut old_bytes, &mut new_bytes, None, self.count).with_context(reading)
    }

    /// The file among `gone` that has the content of the new file.
    fn origin<'e>(&mut self, new: &Entry, gone: &[&'e Entry]) -> Result<Option<&'e Entry>> {
        let is_like = |old: &&&Entry| {
            old.kind == Kind::File && new.kind == Kind::File && old.size() == new.size()
        };
        // Empty files all look alike, and nobody moves one.
        for old in gone.iter().filter(is_like).filter(|old| old.size() > 0) {
            if self.is_same(old, new)? {
                return Ok(Some(old));
            }
        }
        Ok(None)
    }

    fn is_loader(&self, old: &Entry, new: &Entry) -> bool {
        let is_one = |image: &Image, entry: &Entry| {
            let mut images = image
                .volume()
                .boot
                .iter()
                .flat_map(|catalog| &catalog.images);
            images.any(|boot| entry.starts_at_block(boot.block))
        };
        is_one(self.before, old) && is_one(self.after, new)
    }

    fn is_catalog(&self, old: &Entry, new: &Entry) -> bool {
        let is_one = |image: &Image, entry: &Entry| {
            let catalog = image.volume().boot.as_ref();
            catalog.is_some_and(|catalog| entry.starts_at_block(catalog.block))
        };
        is_one(self.before, old) && is_one(self.after, new)
    }
}

/// Whether both readers yield the same bytes, apart from the `ignored` range in the first chunk.
fn equal(
    old: &mut dyn Read,
    new: &mut dyn Read,
    mut ignored: Option<std::ops::Range<usize>>,
    count: &mut dyn FnMut(u64),
) -> std::io::Result<bool> {
    let mut old_chunk = vec![0; STEP];
    let mut new_chunk = vec![0; STEP];
    loop {
        let old_length = fill(old, &mut old_chunk)?;
        let new_length = fill(new, &mut new_chunk)?;
        if let Some(range) = ignored.take() {
            old_chunk[range.clone()].fill(0);
            new_chunk[range].fill(0);
        }
        count(old_length as u64);

        if old_chunk[..old_length] != new_chunk[..new_length] {
            return Ok(false);
        }
        if old_length < STEP {
            return Ok(true);
        }
    }
}

/// Reads until the buffer is full or the file ends.
fn fill(from: &mut dyn Read, buffer: &mut [u8]) -> std::io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match from.read(&mut buffer[filled..])? {
            0 => break,
            count => filled += count,
        }
    }
    Ok(filled)
}

impl Added {
    fn new(entry: &Entry) -> Self {
        Self {
            path: entry.path.clone(),
            what: kind(entry),
        }
    }
}

impl Files {
    pub fn count(&self) -> usize {
        self.added.len() + self.removed.len() + self.changed.len() + self.moved.len()
    }

    pub fn text(&self) -> String {
        let mut text = String::new();
        // Writing into a String cannot fail.
        for Moved { from, to } in &self.moved {
            let _ = writeln!(text, "moved    {from} to {to}");
        }

        for Changed { path, what } in &self.changed {
            let _ = writeln!(text, "changed  {path}: {}", what.join("; "));
        }
        for (name, list) in [("removed", &self.removed), ("added", &self.added)] {
            for Added { path, what } in list {
                let _ = writeln!(text, "{name:<8} {path}, {what}");
            }
        }
        text
    }
}
