//! A text for a bundle: all of it, or only its end.
#![expect(
    clippy::disallowed_methods,
    reason = "it only reads; the flag keeps it from waiting for a pipe's writer"
)]

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use flate2::read::MultiGzDecoder;
use nix::fcntl::OFlag;

/// Compressed files are unpacked, so that the filter sees their text.
pub(crate) const GZIP_SUFFIX: &str = ".gz";

/// How far before a cut the filter begins to read: no private key is longer.
const LOOK_BACK_BYTES: u64 = 64 << 10;

pub(crate) struct Excerpt<'a> {
    pub(crate) reader: Box<dyn Read + 'a>,
    /// This many bytes at the beginning are only for the filter, and are not copied.
    pub(crate) skip: u64,
    /// Whether the lines of unknown programs are left out.
    pub(crate) is_system_log: bool,
    /// Says that the beginning is left out, if it is.
    pub(crate) omission: Option<String>,
}

impl<'a> Excerpt<'a> {
    pub(crate) fn whole(reader: impl Read + 'a) -> Self {
        Self {
            reader: Box::new(reader),
            skip: 0,
            is_system_log: false,
            omission: None,
        }
    }

    /// The end of a text of `length` bytes, of which the first `left_out` are not copied. `reader`
    /// begins `skip` bytes before the cut.
    fn end(reader: impl Read + 'a, skip: u64, left_out: u64, length: u64) -> Self {
        let note = format!("only its end: {left_out} of {length} bytes were left out");
        Self {
            skip,
            omission: (left_out > 0).then_some(note),
            ..Self::whole(reader)
        }
    }

    /// Opens a plain file, but nothing that could block: all of its text, or the last `tail` bytes.
    /// The error says why it cannot be read.
    pub(crate) fn open(path: &Path, tail: Option<u64>) -> io::Result<Self> {
        let metadata = path.metadata()?;
        if !metadata.is_file() {
            let found = if metadata.is_dir() {
                "a directory with nothing to take"
            } else {
                "no plain file"
            };
            return Err(io::Error::other(found));
        }

        let open = || {
            File::options()
                .read(true)
                .custom_flags(OFlag::O_NONBLOCK.bits())
                .open(path)
        };
        let mut file = open()?;

        if path.to_string_lossy().ends_with(GZIP_SUFFIX) {
            let text = MultiGzDecoder::new(file);
            let Some(tail) = tail else {
                return Ok(Self::whole(text));
            };
            let length = open().map_or(0, |file| readable_length(MultiGzDecoder::new(file)));
            let left_out = length.saturating_sub(tail);
            return Ok(Self::end(text, left_out, left_out, length));
        }

        let left_out = tail.map_or(0, |tail| metadata.len().saturating_sub(tail));
        // Begins a little earlier, so that the filter recognises a private key at the cut.
        let begin = left_out.saturating_sub(LOOK_BACK_BYTES);
        file.seek(SeekFrom::Start(begin))?;
        Ok(Self::end(file, left_out - begin, left_out, metadata.len()))
    }
}

/// The length of a text, as far as it can be read.
fn readable_length(mut text: impl Read) -> u64 {
    let mut length = 0;
    let mut chunk = vec![0; 64 << 10];
    while let Ok(count @ 1..) = text.read(&mut chunk) {
        length += count as u64;
    }
    length
}
