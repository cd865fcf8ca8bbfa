//! The files, directories and links of an image.

use std::fmt;

use super::content::Extent;
use super::zisofs::ZisofsParams;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryKind {
    Directory,
    File,
    /// A symbolic link with its target.
    Link(String),
    Special,
}

/// One entry of the tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsoEntry {
    /// Absolute path inside the image.
    pub path: String,
    pub kind: EntryKind,
    /// Permission bits, without the file type.
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Where the stored bytes are.
    pub extents: Vec<Extent>,
    /// Set if the stored bytes are compressed.
    pub zisofs: Option<ZisofsParams>,
}

impl IsoEntry {
    pub(super) fn root((block, bytes): (u32, u32)) -> Self {
        Self {
            path: "/".to_owned(),
            kind: EntryKind::Directory,
            mode: 0o555,
            uid: 0,
            gid: 0,
            extents: vec![Extent {
                block,
                bytes: bytes.into(),
            }],
            zisofs: None,
        }
    }

    /// Name without its directory.
    pub fn name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    /// Whether the entry's first extent begins at `block`.
    pub(crate) fn starts_at_block(&self, block: u32) -> bool {
        self.extents
            .first()
            .is_some_and(|extent| extent.block == block)
    }

    /// Stored length in bytes.
    pub fn stored_size(&self) -> u64 {
        self.extents.iter().map(|extent| extent.bytes).sum()
    }

    /// Length in bytes as the installer's kernel sees it.
    pub fn size(&self) -> u64 {
        self.zisofs
            .map_or_else(|| self.stored_size(), |zisofs| zisofs.size.into())
    }
}

/// Kind, position, mode and owner, for error messages.
impl fmt::Display for IsoEntry {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.kind {
            EntryKind::Directory => write!(out, "a directory")?,
            EntryKind::File => write!(out, "a file of {} bytes", self.stored_size())?,
            EntryKind::Link(target) => write!(out, "a link to {target}")?,
            EntryKind::Special => write!(out, "a device, socket or pipe")?,
        }

        if let (EntryKind::File, Some(extent)) = (&self.kind, self.extents.first()) {
            write!(out, " at block {}", extent.block)?;
        }
        write!(
            out,
            ", mode {:04o}, owner {}:{}",
            self.mode, self.uid, self.gid
        )
    }
}
