//! The site file that `cias setup` was given. That file is the administrator's, but on this node it
//! must not keep the join key once the node has joined.
//!
//! The file may be the only copy, with recent changes, so nothing but the key is removed from it. A
//! file on another file system, such as a USB drive, does not belong to this node and stays as it
//! is.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_platform::json_file::{JsonFile, Strict};
use cias_site::decode::{DecodedText, ENCODING_ADVICE, decode};
use cias_site::installed;
use cias_site::keys::REMOVED_JOIN_KEY;
use toml_edit::{DocumentMut, Item};

/// A JSON list of the files from which the key is to be removed.
static GIVEN_FILES_RECORD: JsonFile<Vec<PathBuf>, Strict> =
    JsonFile::local("/var/lib/cias/given-site.json", 0o600);

/// The given site files that hold the join key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GivenSiteFiles {
    /// The files on the node's own file system.
    pub local: Vec<PathBuf>,
    /// The files on another file system.
    pub external: Vec<PathBuf>,
}

impl GivenSiteFiles {
    /// The site file at `path` and the secrets file that it may name, if they hold the join key.
    /// The installed site file is left out.
    pub fn find(root: &Sysroot, path: &Path) -> Self {
        // A file that cannot be read here is left out: `cias setup` has already loaded the ones it
        // needs.
        let installed = root.path(installed::SITE_FILE).canonicalize().ok();
        let root_device = std::fs::metadata(root.path("/"))
            .map(|root| root.dev())
            .ok();
        let secrets_file = read_document(path).ok().and_then(|site| {
            let name = site.get("site")?.get("secrets_file")?.as_str()?;
            Some(path.with_file_name(name))
        });

        let (local, external) = std::iter::once(path.to_owned())
            .chain(secrets_file)
            .filter(|path| holds_join_key(path))
            .filter_map(|path| path.canonicalize().ok())
            .filter(|path| Some(path) != installed.as_ref())
            .partition(|path| std::fs::metadata(path).ok().map(|file| file.dev()) == root_device);
        Self { local, external }
    }

    /// Records the local files, so that the key is removed from them once this node has joined. If
    /// there are none, an earlier record is deleted.
    pub fn record(&self, root: &Sysroot) -> Result<()> {
        if self.local.is_empty() {
            return GIVEN_FILES_RECORD.remove(root);
        }
        GIVEN_FILES_RECORD.write(root, &self.local)
    }

    /// What [`GivenSiteFiles::record`] has recorded. An unreadable record is an error, because
    /// nothing else knows which files still hold the key.
    pub fn recorded(root: &Sysroot) -> Result<Self> {
        let local = GIVEN_FILES_RECORD.read_or_default(root).with_context(|| {
            format!(
                "the site file that `cias setup` was given may still hold the join key: take that \
                 file and its secrets file off this node, then remove {GIVEN_FILES_RECORD} and run `cias run`"
            )
        })?;
        Ok(Self {
            local,
            external: Vec::new(),
        })
    }
}

/// Removes the key from the recorded files. One that cannot be changed is named in the log, and does
/// not stop the join.
pub(super) fn remove_key_from_recorded_files(system: &System) -> Result<()> {
    let recorded = GivenSiteFiles::recorded(&system.root)?;
    for path in recorded.local.into_iter().filter(|path| path.exists()) {
        let is_plain = std::fs::symlink_metadata(&path).is_ok_and(|file| file.is_file());
        let removed = if is_plain {
            remove_key_from_file(&path)
        } else {
            Err(anyhow::anyhow!("it is not a regular file"))
        };
        if let Err(error) = removed {
            log::warn!(
                "the join key was not removed from {}, which `cias setup` was given: {error:#}: remove the file from this node",
                path.display()
            );
        }
    }
    GIVEN_FILES_RECORD.remove(&system.root)
}

pub fn holds_join_key(path: &Path) -> bool {
    read_document(path).is_ok_and(|mut site| join_key_item(&mut site).is_some())
}

/// Removes the join key from a site file. Everything else stays as it is, comments included. A file
/// in UTF-16 becomes UTF-8.
pub(super) fn remove_key_from_file(path: &Path) -> Result<()> {
    match document_without_key(read_document(path)?) {
        Some(text) => files::rewrite(path, text),
        None => Ok(()),
    }
}

/// The text of a site file without the join key; `None` if it holds none.
pub fn without_key(text: &str) -> Option<String> {
    document_without_key(text.parse().ok()?)
}

fn document_without_key(mut document: DocumentMut) -> Option<String> {
    *join_key_item(&mut document)? = toml_edit::value(REMOVED_JOIN_KEY);
    Some(document.to_string())
}

fn read_document(path: &Path) -> Result<DocumentMut> {
    let parsed = || {
        let DecodedText { text, undecodable } = decode(&std::fs::read(path)?);
        if let Some(found) = undecodable {
            anyhow::bail!("the file contains {found}: {ENCODING_ADVICE}");
        }
        // Only the message, since the whole error would show the line, which may be a secret.
        text.parse::<DocumentMut>()
            .map_err(|error| anyhow::anyhow!("{}", error.message()))
    };
    parsed().with_context(|| format!("reading {}", path.display()))
}

fn join_key_item(document: &mut DocumentMut) -> Option<&mut Item> {
    let key = document
        .get_mut("site")?
        .get_mut("secrets")?
        .get_mut("join_key")?;
    // A missing key can be an item without a value.
    key.as_str()
        .is_some_and(|text| text != REMOVED_JOIN_KEY)
        .then_some(key)
}
