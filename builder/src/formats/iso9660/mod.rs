//! A small reader of ISO 9660 images with Rock Ridge names: list, read, and say where bytes are.
//!
//! The reader supports what the stock ISOs need and no more: one primary volume, System Use entries
//! `CE SP PX NM SL CL RE ZF`, several extents per file, El Torito. It does not read Joliet names,
//! UDF, sparse files or time stamps. Images are untrusted: every length is checked against the
//! image before memory is allocated, and every walk has a budget.

mod content;
mod directory;
mod entry;
mod file_source;
mod partitions;
mod rockridge;
mod source;
mod volume;
mod zisofs;

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
pub use content::{Extent, StoredBytes};
pub use entry::{EntryKind, IsoEntry};
pub use file_source::FileSource;
pub(crate) use file_source::is_drive;
pub(crate) use partitions::MAX_PADDING_BYTES;
use source::damaged_image_error;
pub use source::{BLOCK_BYTES, ByteSource};
pub use volume::{BootCatalog, BootImage, VolumeInfo};
pub use zisofs::{MAGIC as ZISOFS_MAGIC, ZisofsParams};

/// A path that needs more links than this counts as a loop.
const MAX_LINKS: usize = 16;

/// An opened image: its descriptors and its whole tree.
pub struct IsoImage {
    source: Arc<dyn ByteSource>,
    volume: VolumeInfo,
    entries: BTreeMap<String, IsoEntry>,
    rock_ridge: bool,
}

impl IsoImage {
    /// Opens the image at `path` and reads its tree.
    pub fn open(path: &Path) -> Result<Self> {
        Self::open_partially(path, &|_| true)
    }

    /// Like [`IsoImage::open`], but reads only the directories that `should_enter` accepts, so the
    /// image's size does not matter. It must accept their parents, too.
    pub(crate) fn open_partially(path: &Path, should_enter: &dyn Fn(&str) -> bool) -> Result<Self> {
        let source = FileSource::open(path)?;
        let reading = || format!("reading the ISO image {}", path.display());
        if let Some(error) = partitions::whole_drive_error(&source, path) {
            return Err(error.context(reading()));
        }
        Self::read_partially(Arc::new(source), should_enter).with_context(reading)
    }

    /// Reads the tree of an image that is a [`ByteSource`].
    pub fn from_source(source: Box<dyn ByteSource>) -> Result<Self> {
        Self::read_partially(source.into(), &|_| true)
    }

    pub(crate) fn read_partially(
        source: Arc<dyn ByteSource>,
        should_enter: &dyn Fn(&str) -> bool,
    ) -> Result<Self> {
        let volume = volume::read(source.as_ref())?;
        source::check_range(source.as_ref(), 0, volume.bytes(), "the volume")?;
        let (entries, rock_ridge) = directory::walk(source.as_ref(), volume.root, should_enter)?;
        Ok(Self {
            source,
            volume,
            entries,
            rock_ridge,
        })
    }

    /// All bytes of the image.
    pub fn source(&self) -> Arc<dyn ByteSource> {
        Arc::clone(&self.source)
    }

    /// What the volume descriptors say.
    pub fn volume(&self) -> &VolumeInfo {
        &self.volume
    }

    /// Whether names and modes come from Rock Ridge. Without it the tree can't be a root file
    /// system.
    pub fn has_rock_ridge(&self) -> bool {
        self.rock_ridge
    }

    /// Length of the image in bytes.
    pub fn size(&self) -> u64 {
        self.source.size()
    }

    /// Length in bytes according to the volume and its partition table. On a drive, whatever
    /// follows is not part of the image.
    pub(crate) fn declared_size(&self) -> u64 {
        partitions::image_end(self.source.as_ref(), &self.volume)
    }

    /// Whether a partition of the image begins at this block.
    pub(crate) fn has_partition_at(&self, block: u32) -> bool {
        partitions::has_partition_at(self.source.as_ref(), block)
    }

    /// All entries in the order of their paths.
    pub fn entries(&self) -> impl Iterator<Item = &IsoEntry> {
        self.entries.values()
    }

    /// The regular files in the order of their paths.
    pub(crate) fn files(&self) -> impl Iterator<Item = &IsoEntry> {
        self.entries().filter(|entry| entry.kind == EntryKind::File)
    }

    /// The entry at exactly this path; links are not followed.
    pub fn get(&self, path: &str) -> Option<&IsoEntry> {
        self.entries.get(path)
    }

    /// The regular file that begins at `block`.
    pub(crate) fn file_at_block(&self, block: u32) -> Option<&IsoEntry> {
        self.files().find(|entry| entry.starts_at_block(block))
    }

    /// The entries directly inside `directory`, in the order of their names.
    pub fn children<'a>(&'a self, directory: &str) -> impl Iterator<Item = &'a IsoEntry> {
        let prefix = format!("{}/", directory.trim_end_matches('/'));
        let prefix_length = prefix.len();
        self.entries
            .range(prefix.clone()..)
            .map(|(_, entry)| entry)
            .take_while(move |entry| entry.path.starts_with(&prefix))
            .filter(move |entry| {
                let name = &entry.path[prefix_length..];
                !name.is_empty() && !name.contains('/')
            })
    }

    /// The entry that `path` leads to when links inside the image are followed.
    pub fn resolve(&self, path: &str) -> Option<&IsoEntry> {
        let mut links = 0;
        let mut pending: Vec<String> = path.split('/').rev().map(str::to_owned).collect();
        let mut current = "/".to_owned();
        while let Some(component) = pending.pop() {
            match component.as_str() {
                "" | "." => continue,
                ".." => {
                    current.truncate(current.rfind('/').unwrap_or(0).max(1));
                    continue;
                }
                _ => {}
            }

            let next = format!("{}/{component}", current.trim_end_matches('/'));
            let entry = self.entries.get(&next)?;
            if let EntryKind::Link(target) = &entry.kind {
                links += 1;
                if links > MAX_LINKS {
                    return None;
                }
                if target.starts_with('/') {
                    "/".clone_into(&mut current);
                }
                pending.extend(target.split('/').rev().map(str::to_owned));
            } else {
                current = next;
            }
        }
        self.entries.get(&current)
    }

    /// The stored bytes of a file: a compressed one is not unpacked.
    pub fn stored_bytes<'a>(&'a self, entry: &'a IsoEntry) -> StoredBytes<'a> {
        StoredBytes::new(self.source.as_ref(), &entry.extents)
    }

    /// The bytes of a file as the installer's kernel shows them: a compressed one is unpacked.
    pub fn reader<'a>(&'a self, entry: &'a IsoEntry) -> Result<Box<dyn Read + 'a>> {
        let stored = self.stored_bytes(entry);
        Ok(match entry.zisofs {
            Some(parameters) => Box::new(
                zisofs::ZisofsReader::new(stored, parameters)
                    .with_context(|| format!("reading {}", entry.path))?,
            ),
            None => Box::new(stored),
        })
    }

    /// Reads a whole small file (see [`IsoImage::reader`]); more than `limit` bytes are an error.
    pub fn read(&self, entry: &IsoEntry, limit: u64) -> Result<Vec<u8>> {
        if entry.kind != EntryKind::File {
            return Err(ErrorClass::BadInput.error(format!("{} is not a regular file", entry.path)));
        }
        if entry.size() > limit {
            return Err(damaged_image_error(&format!(
                "{} has {} bytes, more than the {limit} that make sense",
                entry.path,
                entry.size()
            )));
        }

        // A vector that grows by doubling needs up to twice the memory.
        let expected = entry.stored_size().min(limit).min(self.size());
        let mut bytes = Vec::with_capacity(usize::try_from(expected)?);
        self.reader(entry)?
            .take(limit)
            .read_to_end(&mut bytes)
            .with_context(|| format!("reading {}", entry.path))?;
        Ok(bytes)
    }

    /// Raw bytes of the image: `bytes` at `offset`.
    pub(crate) fn read_raw(&self, offset: u64, bytes: u64) -> Result<Vec<u8>> {
        source::read_range(&*self.source, offset, bytes, bytes, "a range of the image")
    }

    /// The entry at `path`, which must be there.
    pub(crate) fn require(&self, path: &str) -> Result<&IsoEntry> {
        self.get(path).with_context(|| format!("finding {path}"))
    }

    /// Whether `entry` is the boot catalog.
    pub(crate) fn is_boot_catalog(&self, entry: &IsoEntry) -> bool {
        self.volume
            .boot
            .as_ref()
            .is_some_and(|catalog| entry.starts_at_block(catalog.block))
    }

    /// Whether the boot catalog names `entry`.
    pub(crate) fn is_boot_image(&self, entry: &IsoEntry) -> bool {
        self.boot_images()
            .iter()
            .any(|boot| entry.starts_at_block(boot.block))
    }

    /// The boot images that the catalog names.
    pub(crate) fn boot_images(&self) -> &[BootImage] {
        let catalog = self.volume.boot.as_ref();
        catalog.map_or(&[], |catalog| &catalog.images)
    }
}
