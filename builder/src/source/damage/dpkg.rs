//! Compares files with the checksums that dpkg keeps of everything it has installed.

use std::collections::BTreeMap;
use std::io::Read;

use anyhow::Result;
use cias_host::hex;
use md5::{Digest, Md5};

use crate::io::copy::read_at_most;

/// The directory of dpkg's checksum lists. Each line is the MD5, two spaces, and the path without a
/// leading slash.
const DPKG_INFO_DIR: &str = "var/lib/dpkg/info/";
const MAX_LIST_BYTES: u64 = 16 << 20;

/// Whether the file at `path`, without a slash in front, is such a list.
pub(crate) fn is_checksum_list(path: &str) -> bool {
    path.starts_with(DPKG_INFO_DIR) && path.ends_with(".md5sums")
}

/// Files to be compared with the lists, by path without a slash in front.
#[derive(Debug, Default)]
pub(crate) struct SuspectFiles(BTreeMap<String, SuspectFile>);

#[derive(Debug)]
struct SuspectFile {
    md5: String,
    is_listed: bool,
    has_match: bool,
}

impl SuspectFiles {
    pub(crate) fn add(&mut self, path: &str, mut content: impl Read) -> Result<()> {
        let mut hasher = digest_io::IoWrapper(Md5::new());
        std::io::copy(&mut content, &mut hasher)?;
        let suspect = SuspectFile {
            md5: hex::encode(hasher.0.finalize()),
            is_listed: false,
            has_match: false,
        };
        self.0.insert(path.to_owned(), suspect);
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Compares the files with a list. If two packages have the same path, one of the files was
    /// diverted, so one matching checksum is enough.
    pub(crate) fn compare_with_list(&mut self, list: impl Read) -> Result<()> {
        let bytes = read_at_most(list, MAX_LIST_BYTES)?;
        for (md5, path) in String::from_utf8_lossy(&bytes)
            .lines()
            .filter_map(|line| line.split_once("  "))
        {
            if let Some(suspect) = self.0.get_mut(path) {
                suspect.is_listed = true;
                suspect.has_match |= suspect.md5 == md5;
            }
        }
        Ok(())
    }

    /// A file that matches none of its checksums.
    pub(crate) fn first_mismatch(&self) -> Option<&str> {
        self.0
            .iter()
            .find(|(_, suspect)| suspect.is_listed && !suspect.has_match)
            .map(|(path, _)| path.as_str())
    }
}
