//! A text for a bundle: all of it, or only its end.
#![expect(
    clippy::disallowed_methods,
    reason = "it only reads; the flag keeps it from waiting for a pipe's writer"
)]

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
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
    /// How many bytes at the beginning of the text are left out.
    left_out: u64,
    /// The length of the whole text, if any is left out.
    length: u64,
}

impl<'a> Excerpt<'a> {
    pub(crate) fn whole(reader: impl Read + 'a) -> Self {
        Self {
            reader: Box::new(reader),
            skip: 0,
            is_system_log: false,
            left_out: 0,
            length: 0,
        }
    }

    /// Says that the beginning is left out, if it is.
    pub(crate) fn omission_note(&self) -> Option<String> {
        let Self {
            left_out, length, ..
        } = *self;
        (left_out > 0).then(|| format!("only its end: {left_out} of {length} bytes were left out"))
    }
}

impl Excerpt<'static> {
    /// Opens a plain file, but nothing that could block: all of its text, or the last `tail` bytes.
    /// The error says why it cannot be read.
    pub(crate) fn open(path: &Path, tail: Option<u64>) -> Result<Self, String> {
        let metadata = path.metadata().map_err(|error| error.to_string())?;
        if !metadata.is_file() {
            let found = if metadata.is_dir() {
                "a directory with nothing to take"
            } else {
                "no plain file"
            };
            return Err(found.to_owned());
        }

        let open = || {
            File::options()
                .read(true)
                .custom_flags(OFlag::O_NONBLOCK.bits())
                .open(path)
        };
        let mut file = open().map_err(|error| error.to_string())?;

        if path.to_string_lossy().ends_with(GZIP_SUFFIX) {
            let text = MultiGzDecoder::new(file);
            let Some(tail) = tail else {
                return Ok(Self::whole(text));
            };
            let length = open().map_or(0, |file| readable_length(MultiGzDecoder::new(file)));
            let left_out = length.saturating_sub(tail);
            return Ok(Self {
                reader: Box::new(text),
                skip: left_out,
                is_system_log: false,
                left_out,
                length,
            });
        }

        let left_out = tail.map_or(0, |tail| metadata.len().saturating_sub(tail));
        // Begins a little earlier, so that the filter recognises a private key at the cut.
        let begin = left_out.saturating_sub(LOOK_BACK_BYTES);
        file.seek(SeekFrom::Start(begin))
            .map_err(|error| error.to_string())?;
        Ok(Self {
            reader: Box::new(file),
            skip: left_out - begin,
            is_system_log: false,
            left_out,
            length: metadata.len(),
        })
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
