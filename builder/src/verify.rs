//! Reads a finished image back and compares it with what it was made from.

use crate::hybrid;
use crate::iso9660::{BLOCK, Entry, Image, Kind};
use crate::plan::{Added, BootFiles, Plan};
use crate::progress::Phase;
use anyhow::{Context, Result, bail, ensure};
use cias_firstboot::host::interrupt::Interrupt;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

/// Bytes 8 to 63 of isolinux.bin are the boot information table, which changes when the loader moves.
const BOOT_INFO: std::ops::Range<usize> = 8..64;
/// Block of the volume descriptor, and where in it the root's record stands.
const DESCRIPTOR: u64 = 16;
const ROOT: std::ops::Range<usize> = 156..190;
/// Bytes that are compared at once.
const STEP: u64 = 1 << 20;
/// Largest boot loader.
const MAX_LOADER: u64 = 1 << 20;

/// Fails unless `made` is `source` with exactly `plan` applied.
pub fn compare(
    source: &Image,
    made: &Image,
    plan: &Plan,
    boot: &BootFiles,
    interrupt: &Interrupt,
    phase: &mut Phase,
) -> Result<()> {
    tree(source, made, plan, boot)?;
    for added in &plan.added {
        let entry = entry(made, added)?;
        let equal = same(made.reader(entry)?, added.reader()?, interrupt, phase)?;
        ensure!(equal, "{} reads back otherwise", added.path);
    }
    for moved in &plan.moved {
        let from = source.get(&moved.from);
        let to = made.get(&moved.to);
        let (from, to) = from
            .zip(to)
            .with_context(|| format!("finding {}", moved.to))?;
        let equal = same(made.stored(to), source.stored(from), interrupt, phase)?;
        ensure!(equal, "{} reads back otherwise", moved.to);
    }
    hybrid::is_there(source, made)?;
    boots(source, made, boot)
}

/// Whether both give the same bytes.
fn same(
    mut found: impl Read,
    mut wanted: impl Read,
    interrupt: &Interrupt,
    phase: &mut Phase,
) -> Result<bool> {
    let mut left = Vec::new();
    let mut right = Vec::new();
    loop {
        interrupt.check()?;
        left.clear();
        right.clear();
        found
            .by_ref()
            .take(STEP)
            .read_to_end(&mut left)
            .context("reading the new image")?;
        wanted
            .by_ref()
            .take(STEP)
            .read_to_end(&mut right)
            .context("reading what it was made from")?;
        if left != right {
            return Ok(false);
        }
        if left.is_empty() {
            return Ok(true);
        }
        phase.add(left.len() as u64);
    }
}

/// The entry of an added file; its kind, mode and owner are what they have to be.
pub fn entry<'a>(made: &'a Image, added: &Added) -> Result<&'a Entry> {
    let entry = made
        .get(&added.path)
        .with_context(|| format!("{} is missing", added.path))?;
    ensure!(
        entry.kind == Kind::File && entry.mode == added.mode && (entry.uid, entry.gid) == (0, 0),
        "{} is {entry}, wanted a file, mode {:04o}, owner 0:0",
        added.path,
        added.mode
    );
    Ok(entry)
}

/// Fails unless every entry that the build did not add is unchanged: kind, mode, owner, position,
/// compression.
pub fn tree(source: &Image, made: &Image, plan: &Plan, boot: &BootFiles) -> Result<()> {
    let mut wanted: BTreeMap<&str, &Entry> = source
        .entries()
        .map(|entry| (entry.path.as_str(), entry))
        .collect();
    for moved in &plan.moved {
        if let Some(entry) = wanted.remove(moved.from.as_str()) {
            wanted.insert(&moved.to, entry);
        }
    }
    let folders = plan.new_folders(source);
    let ours: BTreeSet<&str> = plan
        .added
        .iter()
        .map(|added| added.path.as_str())
        .chain(folders.iter().map(String::as_str))
        .collect();
    let catalog = catalog_path(source);
    for entry in made
        .entries()
        .filter(|entry| !ours.contains(entry.path.as_str()))
    {
        let path = entry.path.as_str();
        let Some(before) = wanted.remove(path) else {
            bail!("{path} is on the new image but not on the old one")
        };
        let rewritten =
            entry.kind == Kind::Directory || path == boot.loader || Some(path) == catalog;
        let same = entry.kind == before.kind
            && (path == "/"
                || (entry.mode, entry.uid, entry.gid) == (before.mode, before.uid, before.gid))
            && entry.zisofs == before.zisofs
            && (rewritten || entry.kind != Kind::File || entry.extents == before.extents);
        ensure!(same, "{path} was {before} and became {entry}");
    }
    for folder in &folders {
        let entry = made
            .get(folder)
            .with_context(|| format!("finding {folder}"))?;
        let found = (entry.mode, entry.uid, entry.gid);
        ensure!(
            found == (0o755, 0, 0),
            "{folder} was written with mode {:04o}",
            entry.mode
        );
    }
    match wanted.keys().find(|path| !ours.contains(*path)) {
        Some(path) => bail!("{path} is missing on the new image"),
        None => Ok(()),
    }
}

fn catalog_path(image: &Image) -> Option<&str> {
    let block = image.volume().boot.as_ref()?.block;
    let at = |entry: &&Entry| {
        entry.kind == Kind::File
            && entry
                .extents
                .first()
                .is_some_and(|extent| extent.block == block)
    };
    image.entries().find(at).map(|entry| entry.path.as_str())
}

/// Fails unless the boot loader is the vendor's and the BIOS finds it, on a CD and by the first sector.
pub fn boots(source: &Image, made: &Image, boot: &BootFiles) -> Result<()> {
    let missing = || format!("finding {}", boot.loader);
    let before = source.get(&boot.loader).with_context(missing)?;
    let after = made.get(&boot.loader).with_context(missing)?;
    let block = first_block(after)?;
    let mut old = source.read(before, MAX_LOADER)?;
    let mut new = made.read(after, MAX_LOADER)?;
    let table = boot_info(made, &new, block);
    ensure!(
        table.is_some() && table.as_deref() == new.get(BOOT_INFO),
        "{} does not know its own place: its boot information table reads back otherwise",
        boot.loader
    );
    for loader in [&mut old, &mut new] {
        if let Some(table) = loader.get_mut(BOOT_INFO) {
            table.fill(0);
        }
    }
    ensure!(old == new, "{} reads back otherwise", boot.loader);
    let images = |image: &Image| {
        let catalog = image.volume().boot.as_ref();
        let keys = catalog.into_iter().flat_map(|catalog| &catalog.images);
        keys.map(|entry| (entry.platform, entry.bootable, entry.media, entry.sectors))
            .collect::<Vec<_>>()
    };
    let path = catalog_path(made).unwrap_or("the boot catalog");
    ensure!(
        images(source) == images(made),
        "{path} names other boot images than the vendor's"
    );
    let found = made
        .volume()
        .boot
        .iter()
        .flat_map(|catalog| &catalog.images)
        .any(|entry| entry.block == block);
    ensure!(found, "{path} does not point to {}", boot.loader);
    ensure!(
        is_plain_catalog(source, made)?,
        "{path} reads back otherwise"
    );
    ensure!(
        source.volume().label == made.volume().label,
        "the volume label was \"{}\" and became \"{}\"",
        source.volume().label,
        made.volume().label
    );
    hybrid::is_unchanged(source, made)
}

/// Fails unless the boot loader has its boot information table, without which it finds nothing on the medium.
pub fn knows_its_place(image: &Image, boot: &BootFiles) -> Result<()> {
    let entry = image
        .get(&boot.loader)
        .with_context(|| format!("finding {}", boot.loader))?;
    let loader = image.read(entry, MAX_LOADER)?;
    let table = boot_info(image, &loader, first_block(entry)?);
    // Only its four numbers count: not every program clears the reserved bytes behind them.
    let is_right = table.is_some_and(|table| loader[BOOT_INFO].starts_with(&table[..16]));
    ensure!(
        is_right,
        "{} does not know its own place: its boot information table is missing or wrong",
        boot.loader
    );
    Ok(())
}

fn first_block(entry: &Entry) -> Result<u32> {
    Ok(entry
        .extents
        .first()
        .with_context(|| format!("{} is empty", entry.path))?
        .block)
}

/// The boot information table that a loader at `block` must have: the block of the volume descriptor, its own
/// block, its length, and the sum of its 32-bit words behind the table. Source: xorriso, man page,
/// `boot_info_table`.
fn boot_info(made: &Image, loader: &[u8], block: u32) -> Option<Vec<u8>> {
    let descriptor = u32::from_le_bytes(loader.get(8..12)?.try_into().ok()?);
    let root = |block: u64| {
        made.raw(block * BLOCK, BLOCK, BLOCK)
            .ok()
            .map(|found| found[ROOT].to_vec())
    };
    // In a grown image the table points to a second descriptor, before the new tree: both must name the same
    // root.
    if root(descriptor.into())? != root(DESCRIPTOR)? {
        return None;
    }
    let word = |bytes: &[u8]| {
        bytes
            .iter()
            .rev()
            .fold(0_u32, |word, byte| word << 8 | u32::from(*byte))
    };
    let sum = loader[BOOT_INFO.end..]
        .chunks(4)
        .map(word)
        .fold(0, u32::wrapping_add);
    let length = u32::try_from(loader.len()).ok()?;
    let mut table: Vec<u8> = [descriptor, block, length, sum]
        .iter()
        .flat_map(|number| number.to_le_bytes())
        .collect();
    table.resize(BOOT_INFO.len(), 0);
    Some(table)
}

/// Checks the boot catalog where [`crate::iso9660`] does not look: the checksum of its first entry, and that
/// all but the loader's position is as in the vendor's. Source: El Torito 1.0, sections 2.1 and 2.2.
fn is_plain_catalog(source: &Image, made: &Image) -> Result<bool> {
    let raw = |image: &Image| {
        let block = image
            .volume()
            .boot
            .as_ref()
            .context("finding the boot catalog")?
            .block;
        image.raw(u64::from(block) * BLOCK, BLOCK, BLOCK)
    };
    let old = raw(source)?;
    let new = raw(made)?;
    let words = new[..32]
        .chunks(2)
        .map(|word| u16::from_le_bytes([word[0], word[1]]));
    let several = made
        .volume()
        .boot
        .as_ref()
        .is_some_and(|catalog| catalog.images.len() > 1);
    let end = if several { 64 } else { new.len() };
    Ok(words.fold(0, u16::wrapping_add) == 0
        && old[32..40] == new[32..40]
        && old[44..end] == new[44..end])
}
