//! A squashfs has no checksum. But its blocks are compressed, and compressed data has no long runs
//! of zeros.

use std::io::Read;
use std::ops::Range;

use anyhow::{Result, bail};

use super::MIN_RUN_BYTES;
use crate::formats::squashfs::Superblock;

/// Fails if one of the `runs` of zeros lies where the squashfs of `size` bytes can have none.
pub(crate) fn check(content: impl Read, size: u64, runs: &[Range<u64>]) -> Result<()> {
    let superblock = Superblock::read(content, size)?;
    let is_hole = |run: &&Range<u64>| {
        run.end.min(superblock.used_bytes).saturating_sub(run.start) >= MIN_RUN_BYTES
    };
    match runs.iter().find(is_hole) {
        Some(run) if superblock.is_all_compressed => {
            bail!("bytes {} to {} of it are zeros", run.start, run.end)
        }
        _ => Ok(()),
    }
}
