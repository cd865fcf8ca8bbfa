//! The marker file of a finished CIAS installation.
//!
//! The marker is the last file written to the target, so a half-installed disk has none. It lies in
//! `/boot`. On Proxmox VE 9 that is inside LVM, so a second one is at the top of the ESP. Anybody
//! may have written those file systems, so no link on them is followed and no text from them is
//! shown unchecked.
//!
//! A ZFS pool also has the marker's name as its comment. ZFS copies that into the label of every disk
//! that joins the pool, so a mirror's new half is marked even though its ESP is not.

use std::io;

use serde::{Deserialize, Serialize};

use crate::facts::signatures::FileSystemReader;

/// The marker's file name, up to the build id that follows.
pub const MARKER_PREFIX: &str = "cias-installed-";

/// How much of a marker is read, in bytes; none is larger.
const MAX_MARKER_SIZE: u64 = 4096;

/// The longest build or site that is shown.
const MAX_NAME_LEN: usize = 64;

/// How many installations on one disk are shown; more than one is rare.
pub(crate) const MAX_INSTALLATIONS_SHOWN: usize = 4;

/// How many installations are counted at most, to limit the use of memory.
const MAX_MARKERS: usize = 10_000;

/// A finished installation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installation {
    /// The id of the build, if it is safe to show.
    pub build: Option<String>,
    /// The name of the site, if the marker can be read.
    pub site: Option<String>,
}

impl std::fmt::Display for Installation {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.build {
            Some(build) => write!(out, "the build {build}")?,
            None => write!(out, "a build without a plain name")?,
        }
        if let Some(site) = &self.site {
            write!(out, " of the site {site:?}")?;
        }
        Ok(())
    }
}

/// Appends the installations whose markers are in the root directory or in `boot` to `found`.
pub(crate) fn collect_installations(
    file_system: &mut impl FileSystemReader,
    found: &mut Vec<Installation>,
) -> io::Result<()> {
    for directory in ["", "boot"] {
        for name in file_system.list_directory(directory)?.unwrap_or_default() {
            let Some(build) = name.strip_prefix(MARKER_PREFIX) else {
                continue;
            };
            if found.len() == MAX_MARKERS {
                return Err(io::Error::other(format!(
                    "it holds more than {MAX_MARKERS} markers"
                )));
            }

            // Only the markers that are shown are read. The names of the others are enough to find
            // this build's own.
            let is_shown = found.len() < MAX_INSTALLATIONS_SHOWN;
            let text = if is_shown {
                file_system.read_file(&format!("{directory}/{name}"), MAX_MARKER_SIZE)?
            } else {
                None
            };
            found.push(Installation {
                build: printable_name(build),
                site: text.and_then(|text| site_in_marker(&text)),
            });
        }
    }
    Ok(())
}

/// The installation that the comment of a ZFS pool names.
pub(crate) fn installation_in_comment(comment: &str) -> Option<Installation> {
    Some(Installation {
        build: printable_name(comment.strip_prefix(MARKER_PREFIX)?),
        site: None,
    })
}

fn site_in_marker(text: &[u8]) -> Option<String> {
    let json: serde_json::Value = serde_json::from_slice(text).ok()?;
    printable_name(json["site"].as_str()?)
}

/// Returns `word` if it is safe to show. Anybody may have written the disk that it comes from.
fn printable_name(word: &str) -> Option<String> {
    let is_safe = !word.trim().is_empty()
        && word.len() <= MAX_NAME_LEN
        && word
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_. ".contains(c));
    is_safe.then(|| word.to_owned())
}
