//! A stand-in's tree of files and directories, with versions.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use sha2::{Digest, Sha256};

use super::vm::{self, VmList};
use super::{ROOT_INODE, split_path};

/// A directory, or a file with its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryContent {
    Directory,
    File(Arc<Vec<u8>>),
}

// A directory is null in the file, a file its bytes in base64.
impl Serialize for EntryContent {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Directory => serializer.serialize_none(),
            Self::File(bytes) => serializer.serialize_some(&STANDARD.encode(bytes.as_slice())),
        }
    }
}

impl<'de> Deserialize<'de> for EntryContent {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Some(text) = Option::<String>::deserialize(deserializer)? else {
            return Ok(Self::Directory);
        };
        STANDARD
            .decode(text)
            .map(|bytes| Self::File(Arc::new(bytes)))
            .map_err(de::Error::custom)
    }
}

/// One file or directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeEntry {
    /// The inode of its directory.
    pub parent: u64,
    pub name: String,
    /// The database's version at its last change.
    pub version: u64,
    /// The id of the node that changed it last.
    pub writer: u32,
    /// When, in seconds since 1970.
    pub mtime: u64,
    pub content: EntryContent,
}

/// The whole database.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "StoredTree", into = "StoredTree")]
pub struct FileTree {
    /// Counts all writes.
    pub version: u64,
    /// The id of the node that wrote last.
    pub writer: u32,
    /// When, in seconds since 1970.
    pub mtime: u64,
    /// A hash chain over all changes. Trees with equal digests have equal content.
    pub digest: String,
    /// The guests; not kept in the file.
    pub vms: VmList,
    pub(super) entries: BTreeMap<u64, TreeEntry>,
    /// Inodes by parent inode and name.
    pub(super) names: BTreeMap<(u64, String), u64>,
    pub(super) total_size: usize,
}

/// The fields of a [`FileTree`] that are written to the file; the others are derived from them.
#[derive(Serialize, Deserialize)]
struct StoredTree {
    version: u64,
    writer: u32,
    mtime: u64,
    digest: String,
    entries: BTreeMap<u64, TreeEntry>,
}

impl From<FileTree> for StoredTree {
    fn from(tree: FileTree) -> Self {
        let FileTree {
            version,
            writer,
            mtime,
            digest,
            entries,
            ..
        } = tree;
        Self {
            version,
            writer,
            mtime,
            digest,
            entries,
        }
    }
}

impl From<StoredTree> for FileTree {
    fn from(stored: StoredTree) -> Self {
        let StoredTree {
            version,
            writer,
            mtime,
            digest,
            entries,
        } = stored;
        let names = entries
            .iter()
            .map(|(inode, entry)| ((entry.parent, entry.name.clone()), *inode));
        let names = names.collect();
        let bytes = entries.values().map(TreeEntry::size).sum();

        let mut tree = Self {
            version,
            writer,
            mtime,
            digest,
            vms: VmList::default(),
            entries,
            names,
            total_size: bytes,
        };

        for path in tree.paths() {
            if let Some((id, node, kind)) = vm::guest_of_path(&path) {
                tree.vms.register(id, node, kind);
            }
        }
        tree
    }
}

impl Default for FileTree {
    fn default() -> Self {
        let entries = BTreeMap::new();
        let digest = String::new();
        StoredTree {
            version: 0,
            writer: 0,
            mtime: 0,
            digest,
            entries,
        }
        .into()
    }
}

impl TreeEntry {
    /// The size of a file; 0 for a directory.
    pub fn size(&self) -> usize {
        self.bytes().map_or(0, |bytes| bytes.len())
    }

    /// The bytes, if it is a file.
    pub const fn bytes(&self) -> Option<&Arc<Vec<u8>>> {
        match &self.content {
            EntryContent::File(bytes) => Some(bytes),
            EntryContent::Directory => None,
        }
    }

    pub const fn is_directory(&self) -> bool {
        matches!(self.content, EntryContent::Directory)
    }
}

impl FileTree {
    /// The inode at `path`; the root has an inode, but no entry.
    pub fn find(&self, path: &str) -> Option<u64> {
        path.split('/')
            .filter(|part| !part.is_empty())
            .try_fold(ROOT_INODE, |inode, part| self.child(inode, part))
    }

    /// The inode of `name` in the directory `parent`.
    pub fn child(&self, parent: u64, name: &str) -> Option<u64> {
        self.names.get(&(parent, name.to_owned())).copied()
    }

    /// The entry of an inode; none for the root.
    pub fn entry(&self, inode: u64) -> Option<&TreeEntry> {
        self.entries.get(&inode)
    }

    /// The bytes of the file at `path`.
    pub fn read(&self, path: &str) -> Option<&[u8]> {
        self.entry(self.find(path)?)?
            .bytes()
            .map(|bytes| bytes.as_slice())
    }

    /// The names and inodes in a directory, sorted by name.
    pub fn list(&self, parent: u64) -> impl Iterator<Item = (&str, u64)> {
        let from = (parent, String::new());
        let inside = self
            .names
            .range(from..)
            .take_while(move |((found, _), _)| *found == parent);
        inside.map(|((_, name), inode)| (name.as_str(), *inode))
    }

    /// The path of an inode.
    pub fn path(&self, inode: u64) -> Option<String> {
        if inode == ROOT_INODE {
            return Some(String::new());
        }
        let entry = self.entry(inode)?;
        let parent = self.path(entry.parent)?;
        Some(if parent.is_empty() {
            entry.name.clone()
        } else {
            format!("{parent}/{}", entry.name)
        })
    }

    pub fn paths(&self) -> Vec<String> {
        self.entries
            .keys()
            .filter_map(|inode| self.path(*inode))
            .collect()
    }

    /// A VMID that two files claim. The daemon must not start with such a database.
    pub fn duplicate_vmid(&self) -> Option<u32> {
        let mut seen = std::collections::BTreeSet::new();
        for path in self.paths() {
            let Some((id, ..)) = vm::guest_of_path(&path) else {
                continue;
            };
            let is_new = seen.insert(id);
            if !is_new {
                return Some(id);
            }
        }
        None
    }

    /// Identifies the tree's history, to compare two databases.
    pub fn revision(&self) -> Revision {
        Revision {
            version: self.version,
            mtime: self.mtime,
            digest: self.digest.clone(),
        }
    }

    pub const fn used_bytes(&self) -> usize {
        self.total_size
    }

    pub fn entry_count(&self) -> usize {
        self.entries.len()
    }

    /// Counts a change and adds it to the digest.
    pub(super) fn record_change(&mut self, change: &[u8]) {
        self.version += 1;
        let hash = Sha256::new()
            .chain_update(&self.digest)
            .chain_update(change)
            .finalize();
        self.digest = base16ct::lower::encode_string(&hash[..16]);
    }

    pub(super) fn parent_inode(&self, path: &str) -> Option<u64> {
        self.find(split_path(path).0)
    }
}

/// Version, time and digest of a database. The derived order is the merge rule
/// (docs/dev/facts.md 15).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Revision {
    /// Counts all writes; the highest wins.
    pub version: u64,
    /// The newest write wins between equal versions.
    pub mtime: u64,
    /// Equal if and only if the histories are. Between equal versions and times it is an arbitrary
    /// tie-breaker that is the same on all nodes.
    pub digest: String,
}
