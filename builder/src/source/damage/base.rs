//! Checks the base system: a tar with a header before each file. Among the files are dpkg's lists
//! of checksums.

use std::io::{Read, Seek, SeekFrom};
use std::ops::Range;

use anyhow::{Context, Result, bail, ensure};
use cias_host::interrupt::Interrupt;
use flate2::read::MultiGzDecoder;

use super::{dpkg, read_all};

/// Bytes of a header; files begin at multiples of it.
const TAR_RECORD_BYTES: u64 = 512;
/// The first bytes of a gzip file: RFC 1952.
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// Fails unless the archive is intact. Only files that overlap the `runs` of zeros are compared
/// with their checksums.
pub(crate) fn check(
    content: impl Read + Seek + Clone,
    runs: &[Range<u64>],
    interrupt: &Interrupt,
) -> Result<()> {
    let mut magic = [0; GZIP_MAGIC.len()];
    content
        .clone()
        .read_exact(&mut magic)
        .context("reading its first bytes")?;
    if magic == GZIP_MAGIC {
        return read_all(MultiGzDecoder::new(content));
    }

    let mut end = 0;
    let mut suspects = dpkg::SuspectFiles::default();
    for entry in tar::Archive::new(content.clone()).entries_with_seek()? {
        interrupt.check()?;
        let mut entry = entry?;
        let start = entry.raw_file_position();
        end = start + entry.header().entry_size()?;
        let has_zeros = runs.iter().any(|run| run.start < end && start < run.end);
        if entry.header().entry_type().is_file() && has_zeros {
            suspects.add(&entry_path(&entry), &mut entry)?;
        }
    }

    // Zeros in the place of a header look like the end of the archive: nothing may follow it.
    let mut rest = content.clone();
    rest.seek(SeekFrom::Start(end.next_multiple_of(TAR_RECORD_BYTES)))?;
    require_only_zeros(rest)?;
    if suspects.is_empty() {
        return Ok(());
    }

    for entry in tar::Archive::new(content).entries_with_seek()? {
        let mut entry = entry?;
        if dpkg::is_checksum_list(&entry_path(&entry)) {
            suspects.compare_with_list(&mut entry)?;
        }
    }

    match suspects.first_mismatch() {
        Some(path) => bail!("{path} in it is not what its package had"),
        None => Ok(()),
    }
}

/// The path from the root, without a slash in front, as in dpkg's lists.
fn entry_path(entry: &tar::Entry<impl Read>) -> String {
    let path = entry.path_bytes();
    String::from_utf8_lossy(path.strip_prefix(b"./").unwrap_or(&path)).into_owned()
}

/// Fails unless all that follows is zeros.
fn require_only_zeros(mut rest: impl Read) -> Result<()> {
    let mut buffer = [0; 1 << 13];
    loop {
        match rest.read(&mut buffer)? {
            0 => return Ok(()),
            count => ensure!(
                buffer[..count].iter().all(|byte| *byte == 0),
                "more follows behind its end"
            ),
        }
    }
}
