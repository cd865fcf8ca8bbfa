//! Reads a squashfs 4.0 with `backhand`: finds a path, lists a directory, and reads a small file.

mod compression;
mod superblock;
#[cfg(test)]
mod tests;

use std::io::{self, BufReader, Read};
use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use backhand::kind::Kind;
use backhand::{BackhandError, FilesystemReader, InnerNode, Node, SquashfsFileReader};
use cias_host::outcome::ErrorClass;
use compression::{Compressor, Unpacker};
pub(crate) use superblock::Superblock;

use crate::formats::UnsupportedFormat;
use crate::formats::iso9660::{EntryKind, IsoEntry, IsoImage};

/// A path that needs more links than this counts as a loop.
const MAX_LINKS: usize = 16;

/// What a path leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeKind {
    Directory,
    File,
    /// A device, a socket or a pipe.
    Other,
}

/// A squashfs that is a file on an ISO. Paths are absolute, and links are followed.
pub struct Squashfs<'a> {
    /// The path of the file on the ISO.
    name: &'a str,
    compressor: Compressor,
    files: FilesystemReader<'a>,
}

impl<'a> Squashfs<'a> {
    /// Opens the squashfs at `path` on `image`, and reads all its directories.
    pub fn on_iso(image: &'a IsoImage, path: &str) -> Result<Self> {
        let entry = image
            .resolve(path)
            .filter(|entry| entry.kind == EntryKind::File && entry.zisofs.is_none())
            .ok_or_else(|| ErrorClass::BadInput.error(format!("the image has no {path}")))?;
        Self::open(image, entry).map_err(|error| unreadable_error(path, &error))
    }

    fn open(image: &'a IsoImage, entry: &'a IsoEntry) -> Result<Self> {
        let superblock = Superblock::read(image.stored_bytes(entry), entry.size())?;
        // `backhand` takes only an unpacker that lives forever.
        let kind = Kind::new_v4(Box::leak(Box::new(Unpacker {
            compressor: superblock.compressor,
            unpacked_bytes: 0.into(),
        })));
        let content = BufReader::new(image.stored_bytes(entry));
        let files = FilesystemReader::from_reader_with_offset_and_kind(content, 0, kind)
            .map_err(explain)?;

        // `backhand` ends a directory at a damaged entry, and reports nothing.
        ensure!(
            files.root.nodes.len() >= superblock.inode_count,
            "a directory is damaged"
        );
        Ok(Self {
            name: &entry.path,
            compressor: superblock.compressor,
            files,
        })
    }

    /// The name of the compressor.
    pub fn compressor(&self) -> &'static str {
        self.compressor.name()
    }

    /// What `path` leads to, if anything.
    pub fn kind(&self, path: &str) -> Option<NodeKind> {
        Some(match self.resolve(path)?.inner {
            InnerNode::Dir(_) => NodeKind::Directory,
            InnerNode::File(_) => NodeKind::File,
            _ => NodeKind::Other,
        })
    }

    /// The names in `directory`, in their order. Empty if there is no such directory.
    pub fn list(&self, directory: &str) -> Vec<String> {
        let Some(directory) = self.resolve(directory) else {
            return Vec::new();
        };
        let paths = self.files.files().map(|node| &node.fullpath);
        paths
            .filter(|path| path.parent() == Some(&directory.fullpath))
            .filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned()))
            .collect()
    }

    /// The content of the regular file at `path`, if there is one. More than `limit` bytes are an
    /// error.
    pub fn read(&self, path: &str, limit: u64) -> Result<Option<Vec<u8>>> {
        let Some(InnerNode::File(file)) = self.resolve(path).map(|node| &node.inner) else {
            return Ok(None);
        };
        self.read_file(file, limit)
            .with_context(|| format!("reading {path}"))
            .map_err(|error| unreadable_error(self.name, &error))
            .map(Some)
    }

    fn read_file(&self, file: &SquashfsFileReader, limit: u64) -> Result<Vec<u8>> {
        let size = file.file_len();
        ensure!(
            size as u64 <= limit,
            "it has {size} bytes, more than the {limit} that make sense"
        );
        let mut reader = self.files.file(file).reader_checked().map_err(explain)?;
        let mut content = vec![0; size];
        reader.read_exact(&mut content).map_err(recover_cause)?;
        Ok(content)
    }

    fn resolve(&self, path: &str) -> Option<&Node<SquashfsFileReader>> {
        let mut found = self.files.root.root();
        let mut pending: Vec<String> = path.split('/').rev().map(str::to_owned).collect();
        let mut links = 0;

        while let Some(name) = pending.pop() {
            let InnerNode::Dir(_) = found.inner else {
                return None;
            };
            let directory = &found.fullpath;
            let next = match name.as_str() {
                "" | "." => continue,
                ".." => self.node_at(directory.parent().unwrap_or(directory))?,
                name => self.node_at(&directory.join(name))?,
            };
            match &next.inner {
                InnerNode::Symlink(_) if links == MAX_LINKS => return None,
                InnerNode::Symlink(symlink) => {
                    links += 1;
                    if symlink.link.has_root() {
                        found = self.files.root.root();
                    }
                    let target = symlink.link.to_string_lossy();
                    pending.extend(target.split('/').rev().map(str::to_owned));
                }
                _ => found = next,
            }
        }
        Some(found)
    }

    /// The node at a path without links. `backhand` sorts the nodes by their paths.
    fn node_at(&self, path: &Path) -> Option<&Node<SquashfsFileReader>> {
        let nodes = &self.files.root.nodes;
        let index = nodes.binary_search_by_key(&path, |node| &node.fullpath);
        nodes.get(index.ok()?)
    }
}

/// The errors of `backhand` have no text without a feature that brings in `tracing`.
fn explain(error: BackhandError) -> anyhow::Error {
    match error {
        BackhandError::StdIo(error) => recover_cause(error),
        _ => anyhow!("one of its tables is damaged"),
    }
}

/// Takes an [`UnsupportedFormat`] of the [`Unpacker`] out of the error that has carried it.
fn recover_cause(error: io::Error) -> anyhow::Error {
    match error.downcast::<UnsupportedFormat>() {
        Ok(format) => format.into(),
        Err(error) => error.into(),
    }
}

fn unreadable_error(name: &str, error: &anyhow::Error) -> anyhow::Error {
    if let Some(format) = error.downcast_ref::<UnsupportedFormat>() {
        return ErrorClass::BadInput.error(format!("{name} on the image: {format}"));
    }
    ErrorClass::BadInput.error(format!(
        "{name} on the image can't be read ({error:#}); get the image again and compare its \
         checksum"
    ))
}
