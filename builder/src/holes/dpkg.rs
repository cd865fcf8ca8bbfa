//! Compares files with the checksums that dpkg keeps of everything it has installed.

use anyhow::Result;
use cias_host::hex;
use md5::{Digest, Md5};
use std::collections::BTreeMap;
use std::io::Read;

/// The directory of dpkg's checksum lists. Each line is the MD5, two spaces, and the path without a
/// leading slash.
const FOLDER: &str = "var/lib/dpkg/info/";
const LIMIT: u64 = 16 << 20;

/// Whether the file at `path`, without a slash in front, is such a list.
pub fn is_list(path: &str) -> bool {
    path.starts_with(FOLDER) && path.ends_with(".md5sums")
}

/// Files to be compared with the lists, by path without a slash in front.
#[derive(Debug, Default)]
pub struct Files(BTreeMap<String, Found>);

#[derive(Debug)]
struct Found {
    md5: String,
    is_known: bool,
    is_right: bool,
}

impl Files {
    pub fn add(&mut self, path: &str, mut content: impl Read) -> Result<()> {
        let mut hasher = Md5::new();
        std::io::copy(&mut content, &mut hasher)?;
        let suspect = Found {
            md5: hex::encode(hasher.finalize()),
            is_known: false,
            is_right: false,
        };
        self.0.insert(path.to_owned(), suspect);
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Compares the files with a list. If two packages have the same path, one of the files was
    /// diverted, so one matching checksum is enough.
    pub fn compare(&mut self, list: impl Read) -> Result<()> {
        let mut bytes = Vec::new();
        list.take(LIMIT).read_to_end(&mut bytes)?;
        for (md5, path) in String::from_utf8_lossy(&bytes)
            .lines()
            .filter_map(|line| line.split_once("  "))
        {
            if let Some(suspect) = self.0.get_mut(path) {
                suspect.is_known = true;
                suspect.is_right |= suspect.md5 == md5;
            }
        }
        Ok(())
    }

    /// A file that matches none of its checksums.
    pub fn changed(&self) -> Option<&str> {
        self.0
            .iter()
            .find(|(_, suspect)| suspect.is_known && !suspect.is_right)
            .map(|(path, _)| path.as_str())
    }
}
