//! Content that stays on the disk until it is needed, because it is too large to keep in memory.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Take};
use std::path::PathBuf;

use anyhow::{Context, Result};

/// A whole file, or a part of one.
#[derive(Clone, Debug)]
pub struct FileRange {
    pub(crate) path: PathBuf,
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
}

impl FileRange {
    pub(crate) fn reader(&self) -> Result<Take<File>> {
        let mut file =
            File::open(&self.path).with_context(|| format!("opening {}", self.path.display()))?;
        file.seek(SeekFrom::Start(self.offset))?;
        Ok(file.take(self.bytes))
    }
}
