//! A skeleton of the stock ISO: all of it but the content of its files. xorriso grows the skeleton
//! while the real copy is still being made.
//!
//! xorriso reads descriptors and directories, appends after the end of the volume, and rewrites the
//! first 64 KiB. So only those parts have to be transferred to the copy afterwards.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use crate::formats::iso9660::{BLOCK_BYTES, EntryKind, IsoEntry, IsoImage};
use crate::image::crc_table;
use crate::image::plan::{AddedFile, REWRITTEN_HEAD_BYTES};
use crate::io::workdir::create_private_file;

const CHUNK_BYTES: u64 = 1 << 20;

/// A sparse file with everything of an image but the content of its files.
pub(crate) struct SkeletonIso {
    file: File,
    pub path: PathBuf,
    /// Where the volume ends.
    volume_end: u64,
}

impl SkeletonIso {
    pub(crate) fn create(image: &IsoImage, path: &Path) -> Result<Self> {
        let making = || format!("making {}", path.display());
        let file = create_private_file(path).with_context(making)?;
        file.set_len(image.size()).with_context(making)?;

        let skeleton = Self {
            file,
            path: path.to_owned(),
            volume_end: image.volume().bytes(),
        };

        let mut at = 0;
        for stretch in crc_table::data_ranges(image)? {
            skeleton.copy_range(image, at, stretch.start as u64)?;
            // The rest of a file's last block is padding.
            at = (stretch.end as u64).next_multiple_of(BLOCK_BYTES);
        }
        skeleton.copy_range(image, at, image.size())?;

        for entry in image.entries() {
            if let Some((start, bytes)) = part_read_by_xorriso(image, entry) {
                skeleton.copy_range(image, start, start + bytes)?;
            }
        }
        Ok(skeleton)
    }

    /// Copies the bytes from `start` to `end`.
    fn copy_range(&self, image: &IsoImage, start: u64, end: u64) -> Result<()> {
        let mut at = start;
        while at < end {
            let length = CHUNK_BYTES.min(end - at);
            let bytes = image.read_raw(at, length)?;
            self.file
                .write_all_at(&bytes, at)
                .with_context(|| format!("writing {}", self.path.display()))?;
            at += length;
        }
        Ok(())
    }

    /// Transfers what xorriso has written to `copy`, which holds the whole stock image.
    pub(crate) fn transfer_changes_to(&self, copy: &File) -> Result<()> {
        let carrying = || format!("adding the new files from {}", self.path.display());
        let size = self.file.metadata().with_context(carrying)?.len();
        let mut buffer = vec![0; usize::try_from(CHUNK_BYTES)?];
        for (start, end) in [(0, REWRITTEN_HEAD_BYTES), (self.volume_end, size)] {
            let mut at = start;
            while at < end {
                let length = usize::try_from(CHUNK_BYTES.min(end - at))?;
                let part = &mut buffer[..length];
                self.file.read_exact_at(part, at).with_context(carrying)?;
                copy.write_all_at(part, at).with_context(carrying)?;
                at += length as u64;
            }
        }
        Ok(())
    }
}

/// Offset and length of what xorriso reads of a file: all of the boot loader and its catalog, and
/// the header of a compressed file.
fn part_read_by_xorriso(image: &IsoImage, entry: &IsoEntry) -> Option<(u64, u64)> {
    if entry.kind != EntryKind::File {
        return None;
    }
    let extent = entry.extents.first()?;

    let is_boot_file = image.is_boot_catalog(entry) || image.is_boot_image(entry);
    let bytes = match (is_boot_file, entry.zisofs) {
        (true, _) => extent.bytes,
        (false, Some(_)) => extent.bytes.min(BLOCK_BYTES),
        (false, None) => return None,
    };
    Some((extent.offset(), bytes))
}

/// Overwrites the content of a file on the `built` image with content of the same length.
pub(crate) fn overwrite_file(built: &IsoImage, file: &File, added: &AddedFile) -> Result<()> {
    let path = &added.path;
    let entry = built.require(path)?;
    let [extent] = entry.extents[..] else {
        bail!("{path} lies in several pieces")
    };
    ensure!(
        extent.bytes == added.bytes.len() as u64,
        "{path} has another length than was planned"
    );
    file.write_all_at(&added.bytes, extent.offset())
        .with_context(|| format!("writing {path}"))
}
