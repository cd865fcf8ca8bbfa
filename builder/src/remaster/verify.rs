//! Reads a finished image back and compares it with what it was made from.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use anyhow::{Context, Result, bail, ensure};
use cias_host::interrupt::Interrupt;

use crate::formats::iso9660::{BLOCK_BYTES, EntryKind, IsoEntry, IsoImage};
use crate::formats::mbr;
use crate::image::plan::{AddedFile, BootFiles, BuildPlan};
use crate::io::progress::ProgressPhase;

/// Bytes 8 to 63 of isolinux.bin are the boot information table, which changes when the loader
/// moves.
const BOOT_INFO_TABLE: std::ops::Range<usize> = 8..64;
/// The block of the primary volume descriptor, and where the root directory's record is in it.
const DESCRIPTOR_BLOCK: u64 = 16;
const ROOT_RECORD: std::ops::Range<usize> = 156..190;
const CHUNK_BYTES: u64 = 1 << 20;
const MAX_LOADER_BYTES: u64 = 1 << 20;

/// Fails unless `built` is `stock` with exactly `plan` applied. Whether it boots depends on its
/// boot loader, and is for the caller to check.
pub(crate) fn verify_built_iso(
    stock: &IsoImage,
    built: &IsoImage,
    plan: &BuildPlan,
    boot: &BootFiles,
    interrupt: &Interrupt,
    phase: &mut ProgressPhase,
) -> Result<()> {
    require_tree_unchanged(stock, built, plan, boot)?;
    for added in &plan.added {
        let entry = checked_entry(built, added)?;
        let equal = readers_equal(built.reader(entry)?, added.reader()?, interrupt, phase)?;
        ensure!(equal, "{} reads back otherwise", added.path);
    }

    for moved in &plan.moved {
        let from = stock.get(&moved.from);
        let to = built.get(&moved.to);
        let (from, to) = from
            .zip(to)
            .with_context(|| format!("finding {}", moved.to))?;
        let equal = readers_equal(
            built.stored_bytes(to),
            stock.stored_bytes(from),
            interrupt,
            phase,
        )?;
        ensure!(equal, "{} reads back otherwise", moved.to);
    }
    mbr::require_hybrid(stock, built)
}

/// Whether both readers yield the same bytes.
fn readers_equal(
    mut found: impl Read,
    mut wanted: impl Read,
    interrupt: &Interrupt,
    phase: &mut ProgressPhase,
) -> Result<bool> {
    let mut left = Vec::new();
    let mut right = Vec::new();
    loop {
        interrupt.check()?;
        left.clear();
        right.clear();
        found
            .by_ref()
            .take(CHUNK_BYTES)
            .read_to_end(&mut left)
            .context("reading the new image")?;
        wanted
            .by_ref()
            .take(CHUNK_BYTES)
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

/// The entry of an added file, after checking its kind, mode and owner.
pub(crate) fn checked_entry<'a>(built: &'a IsoImage, added: &AddedFile) -> Result<&'a IsoEntry> {
    let entry = built
        .get(&added.path)
        .with_context(|| format!("{} is missing", added.path))?;
    ensure!(
        entry.kind == EntryKind::File
            && entry.mode == added.mode
            && (entry.uid, entry.gid) == (0, 0),
        "{} is {entry}, wanted a file, mode {:04o}, owner 0:0",
        added.path,
        added.mode
    );
    Ok(entry)
}

/// Fails unless every entry that the build did not add is unchanged: kind, mode, owner, position,
/// compression.
pub(crate) fn require_tree_unchanged(
    stock: &IsoImage,
    built: &IsoImage,
    plan: &BuildPlan,
    boot: &BootFiles,
) -> Result<()> {
    let mut wanted: BTreeMap<&str, &IsoEntry> = stock
        .entries()
        .map(|entry| (entry.path.as_str(), entry))
        .collect();
    for moved in &plan.moved {
        if let Some(entry) = wanted.remove(moved.from.as_str()) {
            wanted.insert(&moved.to, entry);
        }
    }

    let new_directories = plan.new_directories(stock);
    let ours: BTreeSet<&str> = plan
        .added
        .iter()
        .map(|added| added.path.as_str())
        .chain(new_directories.iter().map(String::as_str))
        .collect();
    let catalog = catalog_path(stock);

    for entry in built
        .entries()
        .filter(|entry| !ours.contains(entry.path.as_str()))
    {
        let path = entry.path.as_str();
        let Some(before) = wanted.remove(path) else {
            bail!("{path} is on the new image but not on the old one")
        };

        // xorriso writes directories, the boot loader and the boot catalog to new blocks.
        let may_move =
            entry.kind != EntryKind::File || path == boot.loader || Some(path) == catalog;
        let same_permissions = path == "/"
            || (entry.mode, entry.uid, entry.gid) == (before.mode, before.uid, before.gid);
        let is_unchanged = entry.kind == before.kind
            && same_permissions
            && entry.zisofs == before.zisofs
            && (may_move || entry.extents == before.extents);
        ensure!(is_unchanged, "{path} was {before} and became {entry}");
    }

    for directory in &new_directories {
        let entry = built.require(directory)?;
        let found = (entry.mode, entry.uid, entry.gid);
        ensure!(
            found == (0o755, 0, 0),
            "{directory} was written with mode {:04o}",
            entry.mode
        );
    }

    match wanted.keys().find(|path| !ours.contains(*path)) {
        Some(path) => bail!("{path} is missing on the new image"),
        None => Ok(()),
    }
}

fn catalog_path(image: &IsoImage) -> Option<&str> {
    let block = image.volume().boot.as_ref()?.block;
    image.file_at_block(block).map(|entry| entry.path.as_str())
}

/// Fails unless isolinux is the stock one, and the BIOS finds it on a CD and through the
/// MBR.
pub(crate) fn require_bootable(stock: &IsoImage, built: &IsoImage, boot: &BootFiles) -> Result<()> {
    let before = stock.require(&boot.loader)?;
    let after = built.require(&boot.loader)?;
    let block = first_block(after)?;
    let mut old = stock.read(before, MAX_LOADER_BYTES)?;
    let mut new = built.read(after, MAX_LOADER_BYTES)?;

    let table = expected_boot_info(built, &new, block);
    ensure!(
        table.is_some() && table.as_deref() == new.get(BOOT_INFO_TABLE),
        "{} does not know its own place: its boot information table reads back otherwise",
        boot.loader
    );

    for loader in [&mut old, &mut new] {
        if let Some(table) = loader.get_mut(BOOT_INFO_TABLE) {
            table.fill(0);
        }
    }
    ensure!(old == new, "{} reads back otherwise", boot.loader);

    let images = |image: &IsoImage| {
        let keys = image.boot_images().iter();
        keys.map(|entry| (entry.platform, entry.bootable, entry.media, entry.sectors))
            .collect::<Vec<_>>()
    };
    let path = catalog_path(built).unwrap_or("the boot catalog");
    ensure!(
        images(stock) == images(built),
        "{path} names other boot images than the stock ISO"
    );
    let found = built.boot_images().iter().any(|entry| entry.block == block);
    ensure!(found, "{path} does not point to {}", boot.loader);
    ensure!(
        is_catalog_intact(stock, built)?,
        "{path} reads back otherwise"
    );

    require_same_label(stock, built)?;
    mbr::require_boot_code_unchanged(stock, built)
}

pub(super) fn require_same_label(stock: &IsoImage, built: &IsoImage) -> Result<()> {
    ensure!(
        stock.volume().label == built.volume().label,
        "the volume label was \"{}\" and became \"{}\"",
        stock.volume().label,
        built.volume().label
    );
    Ok(())
}

/// Fails unless the boot loader has a correct boot information table, without which it finds
/// nothing.
pub(crate) fn require_boot_info_table(image: &IsoImage, boot: &BootFiles) -> Result<()> {
    let entry = image.require(&boot.loader)?;
    let loader = image.read(entry, MAX_LOADER_BYTES)?;
    let table = expected_boot_info(image, &loader, first_block(entry)?);
    // Only its four numbers count: not every program clears the reserved bytes after them.
    let is_right = table.is_some_and(|table| loader[BOOT_INFO_TABLE].starts_with(&table[..16]));
    ensure!(
        is_right,
        "{} does not know its own place: its boot information table is missing or wrong",
        boot.loader
    );
    Ok(())
}

fn first_block(entry: &IsoEntry) -> Result<u32> {
    Ok(entry
        .extents
        .first()
        .with_context(|| format!("{} is empty", entry.path))?
        .block)
}

/// The boot information table that a loader at `block` must have: the block of the volume
/// descriptor, its own block, its length, and the sum of its 32-bit words after the table. Source:
/// xorriso, man page, `boot_info_table`.
fn expected_boot_info(built: &IsoImage, loader: &[u8], block: u32) -> Option<Vec<u8>> {
    let descriptor = u32::from_le_bytes(loader.get(8..12)?.try_into().ok()?);
    let root = |block: u64| {
        let descriptor = built.read_raw(block * BLOCK_BYTES, BLOCK_BYTES).ok()?;
        Some(descriptor[ROOT_RECORD].to_vec())
    };
    // In a grown image the table points to a second descriptor, before the new tree: both must name
    // the same root.
    if root(descriptor.into())? != root(DESCRIPTOR_BLOCK)? {
        return None;
    }

    let word = |bytes: &[u8]| {
        bytes
            .iter()
            .rev()
            .fold(0_u32, |word, byte| word << 8 | u32::from(*byte))
    };
    let sum = loader[BOOT_INFO_TABLE.end..]
        .chunks(4)
        .map(word)
        .fold(0, u32::wrapping_add);
    let length = u32::try_from(loader.len()).ok()?;
    let mut table: Vec<u8> = [descriptor, block, length, sum]
        .iter()
        .flat_map(|number| number.to_le_bytes())
        .collect();
    table.resize(BOOT_INFO_TABLE.len(), 0);
    Some(table)
}

/// Checks the boot catalog where [`crate::formats::iso9660`] does not look: the checksum of its
/// first entry, and that all but the loader's position is as in the stock ISO. Source: El Torito
/// 1.0, sections 2.1 and 2.2.
pub(super) fn is_catalog_intact(stock: &IsoImage, built: &IsoImage) -> Result<bool> {
    let raw = |image: &IsoImage| {
        let catalog = image.volume().boot.as_ref();
        let block = catalog.context("finding the boot catalog")?.block;
        image.read_raw(u64::from(block) * BLOCK_BYTES, BLOCK_BYTES)
    };
    let old = raw(stock)?;
    let new = raw(built)?;

    let words = new[..32]
        .chunks(2)
        .map(|word| u16::from_le_bytes([word[0], word[1]]));
    let several = built.boot_images().len() > 1;
    let end = if several { 64 } else { new.len() };
    Ok(words.fold(0, u16::wrapping_add) == 0
        && old[32..40] == new[32..40]
        && old[44..end] == new[44..end])
}
