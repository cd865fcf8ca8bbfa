//! The sources of an image's bytes, and functions that read from them with all ranges checked.

use std::fs::File;
use std::io::{Error, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;

use super::{BLOCK_BYTES, MAX_PADDING_BYTES, damaged_image_error, partitions, volume};

/// Bytes that can be read at any offset.
pub trait ByteSource {
    /// Length in bytes.
    fn size(&self) -> u64;
    /// Fills `buffer` from `offset`. The range was checked against [`ByteSource::size`] before.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> std::io::Result<()>;
}

/// An image file, or a drive with an image in it. Its length is taken once, so a file that shrinks
/// later is a read error.
#[derive(Debug)]
pub struct FileSource {
    file: File,
    size: u64,
    path: PathBuf,
}

impl FileSource {
    /// Opens the image at `path`. On a drive, the source ends with the image if unreadable blocks
    /// follow, as on a disc, or a lot of other data, as on a USB drive.
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let (mut file, is_drive) = open_file_or_drive(path)?;
        // A drive has no length in its metadata.
        let size = file
            .seek(SeekFrom::End(0))
            .with_context(|| format!("measuring {}", path.display()))?;
        let mut source = Self {
            file,
            size,
            path: path.to_owned(),
        };
        if is_drive && let Ok(volume) = volume::read(&source) {
            let end = partitions::image_end(&source, &volume).min(size);
            let last = size.saturating_sub(BLOCK_BYTES);
            if size - end > MAX_PADDING_BYTES
                || read_range(&source, last, BLOCK_BYTES, BLOCK_BYTES, "the last block").is_err()
            {
                source.size = end;
            }
        }
        Ok(source)
    }
}

/// Opens a file or a drive, and says whether it is a drive. Anything else is refused unopened:
/// opening a pipe would block.
fn open_file_or_drive(path: &Path) -> Result<(File, bool)> {
    let shown = path.display();
    let refuse = |error| {
        ErrorClass::BadInput.error(format!("{shown} can't be opened: {error}; check the path"))
    };
    let metadata = path.metadata().map_err(refuse)?;
    let kind = metadata.file_type();

    let what = if kind.is_block_device() || (kind.is_file() && metadata.len() > 0) {
        return Ok((File::open(path).map_err(refuse)?, kind.is_block_device()));
    } else if kind.is_dir() {
        "a directory"
    } else if kind.is_fifo() {
        "a pipe"
    } else if kind.is_file() {
        "an empty file"
    } else {
        "neither a file nor a drive"
    };
    Err(ErrorClass::BadInput.error(format!(
        "{shown} is {what}, wanted an ISO image or a drive that holds one"
    )))
}

impl ByteSource for FileSource {
    fn size(&self) -> u64 {
        self.size
    }
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> std::io::Result<()> {
        let with_position = |error: Error| {
            Error::new(
                error.kind(),
                format!("{} at byte {offset}: {error}", self.path.display()),
            )
        };
        self.file
            .read_exact_at(buffer, offset)
            .map_err(with_position)
    }
}

impl ByteSource for Vec<u8> {
    fn size(&self) -> u64 {
        self.len() as u64
    }
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> std::io::Result<()> {
        let start = usize::try_from(offset).map_err(|_| std::io::ErrorKind::UnexpectedEof)?;
        let range = start
            .checked_add(buffer.len())
            .and_then(|end| self.get(start..end))
            .ok_or(std::io::ErrorKind::UnexpectedEof)?;
        buffer.copy_from_slice(range);
        Ok(())
    }
}

/// Fails unless `bytes` bytes at `offset` are inside the image. `what` names them in the error.
pub(crate) fn check_range(
    source: &dyn ByteSource,
    offset: u64,
    bytes: u64,
    what: &str,
) -> Result<()> {
    let size = source.size();
    if offset.checked_add(bytes).is_none_or(|end| end > size) {
        return Err(damaged_image_error(&format!(
            "{what} lies at byte {offset} with {bytes} bytes, but the image ends at byte {size}"
        )));
    }
    Ok(())
}

/// Reads `bytes` bytes at `offset`; allocates only after the range was found to exist and to be at
/// most `limit` bytes.
pub(crate) fn read_range(
    source: &dyn ByteSource,
    offset: u64,
    bytes: u64,
    limit: u64,
    what: &str,
) -> Result<Vec<u8>> {
    check_range(source, offset, bytes, what)?;
    if bytes > limit {
        return Err(damaged_image_error(&format!(
            "{what} has {bytes} bytes, more than the {limit} that make sense"
        )));
    }
    let mut buffer = vec![0; usize::try_from(bytes).context("sizing a buffer")?];
    source
        .read_exact_at(&mut buffer, offset)
        .with_context(|| format!("reading {what}"))?;
    Ok(buffer)
}

/// Little-endian u16 at `at`, if it is there.
pub(crate) fn le16(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(
        bytes.get(at..at.checked_add(2)?)?.try_into().ok()?,
    ))
}

/// Little-endian u32 at `at`, if it is there. ISO 9660 stores most numbers twice, little-endian
/// first.
pub(crate) fn le32(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(
        bytes.get(at..at.checked_add(4)?)?.try_into().ok()?,
    ))
}
