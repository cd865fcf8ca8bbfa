//! Reads a hand-edited file safely: only a plain file, and only up to a size limit.
#![expect(
    clippy::disallowed_methods,
    reason = "it only reads; the flag keeps it from waiting for a pipe's writer"
)]

use std::fs::{File, Metadata};
use std::io::{ErrorKind, Read};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use nix::fcntl::OFlag;
use nix::sys::statvfs::{FsFlags, fstatvfs};

use super::decode::{DecodedText, ENCODING_ADVICE, decode};
use super::findings::Findings;
use super::region;

/// The ISO has no room for a larger site file.
pub(super) const MAX_SITE_BYTES: usize = region::COPY_SIZE;

#[derive(Clone)]
pub(super) struct TextFile {
    /// The text up to the first byte that cannot be decoded.
    pub(crate) text: String,
    /// Describes the bytes at which decoding stopped, if it did not reach the end.
    pub(crate) undecodable: Option<String>,
    /// The permission bits.
    pub(crate) mode: u32,
    /// Whether the file is on a read-only mount, where nobody can change its mode.
    pub(crate) is_read_only: bool,
}

impl TextFile {
    /// Text that came from no file, and which therefore nobody else can open.
    pub(super) fn from_bytes(bytes: &[u8]) -> Self {
        let DecodedText { text, undecodable } = decode(bytes);
        Self {
            text,
            undecodable,
            mode: 0o600,
            is_read_only: false,
        }
    }

    /// Whether the mode gives access to others than the owner.
    pub(super) fn is_shared(&self) -> bool {
        self.mode & 0o077 != 0
    }

    /// Reports a file that is empty or not text, and returns whether there is something to parse.
    /// `content` describes what it should hold.
    pub(super) fn check_is_text(&self, findings: &Findings, content: &str) -> bool {
        if let Some(undecodable) = &self.undecodable {
            let problem = format!("the file contains {undecodable}");
            findings.report_file(self.text.len(), &problem, ENCODING_ADVICE);
        } else if self.text.trim().is_empty() {
            findings.report_file(0, "the file is empty", &format!("it must hold {content}"));
        } else {
            return true;
        }
        false
    }
}

/// Reads the file at `path`. The error follows the file's name in a message: "does not exist".
pub(super) fn read(path: &Path) -> Result<TextFile, String> {
    read_at_most(path, MAX_SITE_BYTES)
}

/// As [`read`], for a file of at most `limit` bytes.
pub(super) fn read_at_most(path: &Path, limit: usize) -> Result<TextFile, String> {
    let (file, bytes) = read_bytes(path, limit)?;
    let metadata = file
        .metadata()
        .map_err(|error| describe_unreadable(&error))?;

    // In doubt the mount counts as writable, for which the rules are stricter.
    let is_read_only =
        fstatvfs(&file).is_ok_and(|mount| mount.flags().contains(FsFlags::ST_RDONLY));
    Ok(TextFile {
        mode: metadata.permissions().mode() & 0o777,
        is_read_only,
        ..TextFile::from_bytes(&bytes)
    })
}

/// As [`read_at_most`], for any content. The file is returned still open.
pub(super) fn read_bytes(path: &Path, limit: usize) -> Result<(File, Vec<u8>), String> {
    let unreadable = |error| describe_unreadable(&error);

    // Opening a device can have side effects, and opening a pipe would wait for its writer.
    check_plain_file(&path.metadata().map_err(unreadable)?, limit)?;
    let flags = OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
    let file = File::options()
        .read(true)
        .custom_flags(flags.bits())
        .open(path)
        .map_err(unreadable)?;
    check_plain_file(&file.metadata().map_err(unreadable)?, limit)?;

    let mut bytes = Vec::new();
    // The file may grow meanwhile, and some kernel files report no length.
    (&file)
        .take(limit as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(unreadable)?;
    if bytes.len() > limit {
        return Err(format!("has more than {limit} bytes"));
    }
    Ok((file, bytes))
}

fn describe_unreadable(error: &std::io::Error) -> String {
    match error.kind() {
        ErrorKind::NotFound => "does not exist".to_owned(),
        _ => format!("can't be read ({error})"),
    }
}

fn check_plain_file(metadata: &Metadata, limit: usize) -> Result<(), String> {
    let kind = metadata.file_type();
    let found = match kind {
        _ if kind.is_dir() => "a directory",
        _ if kind.is_fifo() => "a pipe",
        _ if kind.is_socket() => "a socket",
        _ if !kind.is_file() => "a device",
        _ if metadata.len() > limit as u64 => {
            let length = metadata.len();
            return Err(format!("has {length} bytes, but the limit is {limit}"));
        }
        _ => return Ok(()),
    };
    Err(format!("is {found}, not a regular file"))
}
