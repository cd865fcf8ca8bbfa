//! Metadata files and the version in their header (docs/dev/facts.md 18).

use std::fs::File;
use std::io::{self, ErrorKind, Read};

use anyhow::{Context, Result, bail};
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;

use super::MFS_DATA_DIR;
pub use cias_state::shared_storage::metadata_files;

/// The complete metadata file of a new file system.
pub(crate) const EMPTY_METADATA: &[u8] = b"MFSM NEW";

/// The file that the metadata server keeps while it runs. It remains if the server did not stop
/// cleanly.
pub const RUNNING_FILE: &str = "metadata.mfs.back";

/// The file that the metadata server writes when it stops, and the only one that it starts from.
pub const SAVED_FILE: &str = "metadata.mfs";

/// The metalogger's copy.
pub const METALOGGER_FILE: &str = "metadata_ml.mfs.back";

/// How many leading bytes of a file suffice to find its version.
const HEADER_BYTES: usize = 24;

/// The version in a file's first bytes: the number of changes in it, 0 for a new file system.
pub(crate) fn parse_version(bytes: &[u8]) -> Result<u64> {
    if bytes == EMPTY_METADATA {
        return Ok(0);
    }

    let u64_at = |offset: usize| {
        bytes
            .get(offset..)
            .and_then(<[u8]>::first_chunk)
            .map(|field| u64::from_be_bytes(*field))
            .context("it ends within its header")
    };
    match bytes.get(..8).unwrap_or(bytes) {
        b"MFSM 1.5" | b"MFSM 1.6" | b"MFSM 1.7" => u64_at(12),
        [b'M', b'F', b'S', b'M', b' ', b'2'..=b'4', b'.', b'0'..=b'9'] => u64_at(8),
        other => {
            bail!(
                "it begins with {:?} instead of MFSM and a version",
                String::from_utf8_lossy(other)
            )
        }
    }
}

/// Turns "does not exist" into `None`. Any other failure to access `path` stays an error, because
/// it may hide metadata.
pub(super) fn none_if_missing<T>(path: &str, result: io::Result<T>) -> Result<Option<T>> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(error) => Err(ErrorClass::Failed.error(format!(
            "{path} is unreadable ({error}), and may hold metadata or chunks: see `dmesg`, and \
             repair or take out that disk, then `cias run` goes on"
        ))),
    }
}

/// The sorted names in a directory. A missing directory counts as empty.
pub(super) fn list_directory(root: &Sysroot, path: &str) -> Result<Vec<String>> {
    let result = std::fs::read_dir(root.path(path)).and_then(|entries| {
        entries
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect()
    });
    let mut names: Vec<String> = none_if_missing(path, result)?.unwrap_or_default();
    names.sort();
    Ok(names)
}

/// The sorted names of the files in [`MFS_DATA_DIR`] that are a sign of metadata.
pub(super) fn local_files(root: &Sysroot) -> Result<Vec<String>> {
    let names = list_directory(root, MFS_DATA_DIR)?;
    let found = metadata_files(names.iter().map(String::as_str));
    Ok(found.into_iter().map(str::to_owned).collect())
}

/// The version of a file in [`MFS_DATA_DIR`], or `None` if the file does not exist.
pub fn file_version(root: &Sysroot, name: &str) -> Result<Option<u64>> {
    let path = format!("{MFS_DATA_DIR}/{name}");
    let Some(file) = none_if_missing(&path, File::open(root.path(&path)))? else {
        return Ok(None);
    };

    let mut bytes = Vec::new();
    file.take(HEADER_BYTES as u64)
        .read_to_end(&mut bytes)
        .with_context(|| format!("reading {path}"))?;
    parse_version(&bytes)
        .map(Some)
        .with_context(|| format!("reading {path}"))
}

/// Whether a restore can start from a file of this version. 1.6.27 skips the log of version 0, and
/// the first file of 3.0 is unusable: both would silently yield an empty file system.
pub fn is_restorable(version: Option<u64>) -> bool {
    version.is_some_and(|version| version > 1)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    /// First bytes of real files: from 1.6.27 after 4 changes and after none, from 3.0.117 after 8.
    const OLD: &[u8] = b"MFSM 1.5\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x04\x00\x00\x00\x02";
    const OLD_FIRST: &[u8] =
        b"MFSM 1.5\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x01";
    const NEW: &[u8] = b"MFSM 2.0\x00\x00\x00\x00\x00\x00\x00\x08\x6b\x0b\x3e\xeb\x5c\x3f\xbb\x29";

    #[test]
    fn the_version_is_where_each_dialect_has_it() {
        for (bytes, wanted) in [
            (OLD, Some(4)),
            (OLD_FIRST, Some(0)),
            (NEW, Some(8)),
            (EMPTY_METADATA, Some(0)),
            (&OLD[..18], None),
            (&NEW[..8], None),
            (b"", None),
            (b"MFSM 9.9aaaaaaaaaaaaaaaa", None),
            (b"MFSX 1.5aaaaaaaaaaaaaaaa", None),
        ] {
            assert_eq!(parse_version(bytes).ok(), wanted, "{bytes:?}");
        }
        let bases = [None, Some(0), Some(1), Some(2), Some(8)].map(is_restorable);
        assert_eq!(bases, [false, false, false, true, true]);
    }

    #[test]
    fn a_file_that_is_not_there_has_none_and_a_damaged_one_is_named() {
        let tree = Tree::from_text("/var/lib/mfs/metadata.mfs = x\n");
        assert_eq!(file_version(&tree.root(), RUNNING_FILE).unwrap(), None);
        let error = file_version(&tree.root(), SAVED_FILE).unwrap_err();
        assert!(
            format!("{error:#}").contains("reading /var/lib/mfs/metadata.mfs: it begins with \"x"),
            "{error:#}"
        );
        std::fs::write(tree.root().path("/var/lib/mfs/metadata.mfs"), NEW).unwrap();
        assert_eq!(file_version(&tree.root(), SAVED_FILE).unwrap(), Some(8));
    }

    #[test]
    fn every_file_that_may_be_metadata_is_recognised() {
        let names = [
            "metadata.mfs.empty",
            ".mfsmaster.lock",
            "stats.mfs",
            "sessions.mfs",
            "metadata_ml.tmp",
            "metadata.mfs.back.1",
            "changelog_ml.0.mfs",
            "metadata.crc",
            "old.5",
        ];
        assert_eq!(
            metadata_files(names),
            [
                "metadata_ml.tmp",
                "metadata.mfs.back.1",
                "changelog_ml.0.mfs"
            ]
        );
    }
}
