//! The marker of a finished installation of this product.
//!
//! It is the last thing that is written to the target, so a half-installed disk has none. It lies on the boot
//! partition, a plain file system that needs no LVM. Anybody may have written that file system: no link on it
//! is followed, and no text is shown unchecked.

use std::io::{self, Read, Seek};

use serde::{Deserialize, Serialize};

use crate::facts::signatures::ext::Ext;

/// Name of the marker without the build id that follows.
pub const PREFIX: &str = "cias-installed-";

/// How much of a marker is read, in bytes; none is larger.
const LARGEST: u64 = 4096;

/// The longest build or site that is shown.
const LONGEST: usize = 64;

/// How many installations on one disk are shown; more than one is rare.
pub const SHOWN: usize = 4;

/// How many are counted at most, to limit the use of memory.
const MOST: usize = 10_000;

/// A finished installation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installation {
    /// The build that made it, if its name is a plain one.
    pub build: Option<String>,
    /// The site that it belongs to, if its marker can be read.
    pub site: Option<String>,
}

impl std::fmt::Display for Installation {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.build {
            Some(build) => write!(out, "the build {build}")?,
            None => write!(out, "a build without a plain name")?,
        }
        self.site
            .as_ref()
            .map_or(Ok(()), |site| write!(out, " of the site {site:?}"))
    }
}

/// Adds the installations whose markers lie in a file system, at its top or in its folder `boot`.
pub fn find<D: Read + Seek>(system: &mut Ext<D>, found: &mut Vec<Installation>) -> io::Result<()> {
    for folder in ["", "boot"] {
        for name in system.folder(folder)?.unwrap_or_default() {
            let Some(build) = name.strip_prefix(PREFIX) else {
                continue;
            };
            if found.len() == MOST {
                return Err(io::Error::other(format!(
                    "it holds more than {MOST} markers"
                )));
            }
            // Markers beyond those that are shown are not read, only their names, so that this build's own is
            // found.
            let shown = found.len() < SHOWN;
            let text = if shown {
                system.file(&format!("{folder}/{name}"), LARGEST)?
            } else {
                None
            };
            found.push(Installation {
                build: plain(build),
                site: text.and_then(|text| site_of(&text)),
            });
        }
    }
    Ok(())
}

/// The site in a marker.
fn site_of(text: &[u8]) -> Option<String> {
    let json: serde_json::Value = serde_json::from_slice(text).ok()?;
    plain(json["site"].as_str()?)
}

/// A word that can be shown as it is: it comes from a disk that anybody may have written.
fn plain(word: &str) -> Option<String> {
    let fit = !word.trim().is_empty()
        && word.len() <= LONGEST
        && word
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_. ".contains(c));
    fit.then(|| word.to_owned())
}
