//! A directory of numbered documents, each stored as JSON in gzip, in `NUMBER.gz`.
//!
//! The cluster's file system limits the size of a file. There, a larger document is split into
//! `NUMBER.INDEX.part`, and `NUMBER.gz` holds a [`PartList`]. That file is written last, so a
//! document is either complete or absent.

use std::io::{Read, Write};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use cias_host::files;
use cias_host::hex;
use cias_host::system::Sysroot;
use cias_platform::pmxcfs;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The largest file that Proxmox VE's cluster file system takes (docs/dev/facts.md 15).
const MAX_SHARED_FILE_BYTES: usize = 128 << 10;

/// Stands in for a document that was split.
#[derive(Serialize, Deserialize)]
struct PartList {
    parts: usize,
    /// The checksum of all parts together.
    sha256: String,
}

/// The bytes in which `document` is stored.
pub(crate) fn pack(document: &impl Serialize) -> Result<Vec<u8>> {
    let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
    gzip.write_all(&serde_json::to_vec(document)?)?;
    Ok(gzip.finish()?)
}

fn unpack<T: DeserializeOwned>(packed: &[u8]) -> Result<T> {
    let mut json = Vec::new();
    GzDecoder::new(packed).read_to_end(&mut json)?;
    Ok(serde_json::from_slice(&json)?)
}

fn sha256(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

pub(crate) struct NumberedFiles<'r> {
    pub(crate) root: &'r Sysroot,
    pub(crate) directory: String,
    /// Whether the directory is on the cluster's file system.
    pub(crate) is_shared: bool,
}

impl NumberedFiles<'_> {
    /// The documents' numbers, in ascending order.
    pub(crate) fn numbers(&self) -> Vec<u64> {
        let names = self.root.list_dir(&self.directory);
        let mut numbers: Vec<u64> = names
            .iter()
            .filter_map(|name| name.strip_suffix(".gz")?.parse().ok())
            .collect();
        numbers.sort_unstable();
        numbers
    }

    /// The highest number, or 0.
    pub(crate) fn newest_number(&self) -> u64 {
        self.numbers().pop().unwrap_or_default()
    }

    pub(crate) fn read<T: DeserializeOwned>(&self, number: u64) -> Result<T> {
        self.read_packed(number)
            .and_then(|packed| unpack(&packed))
            .with_context(|| format!("reading {}/{number}.gz", self.directory))
    }

    /// The checksum of a document, which is much cheaper to read than a large document. It is the
    /// same for a copy that is not split. `None` if the document cannot be read.
    pub(crate) fn checksum(&self, number: u64) -> Option<String> {
        let bytes = std::fs::read(self.path(number)).ok()?;
        Some(match serde_json::from_slice::<PartList>(&bytes) {
            Ok(list) => list.sha256,
            Err(_) => sha256(&bytes),
        })
    }

    /// Stores the result of [`pack`].
    pub(crate) fn write(&self, number: u64, packed: &[u8]) -> Result<()> {
        if !self.is_shared {
            files::create_dir(&self.root.path(&self.directory), 0o755)?;
            return files::write(&self.path(number), packed, 0o600);
        }
        if packed.len() <= MAX_SHARED_FILE_BYTES {
            return pmxcfs::write_shared(&self.path(number), packed);
        }

        let parts = packed.chunks(MAX_SHARED_FILE_BYTES);
        let list = PartList {
            parts: parts.len(),
            sha256: sha256(packed),
        };
        for (index, part) in parts.enumerate() {
            pmxcfs::write_shared(&self.part_path(number, index), part)?;
        }
        pmxcfs::write_shared(&self.path(number), serde_json::to_vec(&list)?)
    }

    /// Copies a document, which must be a `T`, unless `target` already has it.
    pub(crate) fn copy_to<T: DeserializeOwned>(&self, number: u64, target: &Self) -> Result<()> {
        let checksum = self.checksum(number);
        if checksum.is_some() && checksum == target.checksum(number) {
            return Ok(());
        }

        let packed = self
            .read_packed(number)
            .and_then(|packed| unpack::<T>(&packed).map(|_| packed))
            .with_context(|| format!("reading {}/{number}.gz", self.directory))?;
        target.write(number, &packed)
    }

    /// The most bytes that a document can take up on the cluster's file system.
    pub(crate) fn reserved_bytes(&self, number: u64) -> usize {
        let has_part = |index: &usize| self.part_path(number, *index).exists();
        let parts = (0..usize::MAX).take_while(has_part).count();
        parts.max(1) * MAX_SHARED_FILE_BYTES
    }

    /// Removes the documents before `oldest_kept`, and what interrupted writes have left of them.
    pub(crate) fn remove_before(&self, oldest_kept: u64) -> Result<()> {
        let mut names = self.root.list_dir(&self.directory);
        // Parts go last, so that no list of parts names a missing one.
        names.sort_by_key(|name| name.split('.').count());

        for name in names {
            let number = name.split('.').next().and_then(|text| text.parse().ok());
            if number.is_some_and(|number: u64| number < oldest_kept) {
                files::remove(&self.root.path(&self.directory).join(name))?;
            }
        }
        Ok(())
    }

    pub(crate) fn remove_all(&self) -> Result<()> {
        files::remove_dir_all(&self.root.path(&self.directory))
    }

    fn read_packed(&self, number: u64) -> Result<Vec<u8>> {
        let bytes = std::fs::read(self.path(number))?;
        let Ok(list) = serde_json::from_slice::<PartList>(&bytes) else {
            return Ok(bytes);
        };

        let mut packed = Vec::new();
        for index in 0..list.parts {
            let part = std::fs::read(self.part_path(number, index));
            packed.extend(part.with_context(|| format!("reading its part {index}"))?);
        }
        ensure!(
            sha256(&packed) == list.sha256,
            "its parts have the wrong checksum"
        );
        Ok(packed)
    }

    fn path(&self, number: u64) -> PathBuf {
        self.root.path(&format!("{}/{number}.gz", self.directory))
    }

    fn part_path(&self, number: u64, index: usize) -> PathBuf {
        self.root
            .path(&format!("{}/{number}.{index}.part", self.directory))
    }
}
