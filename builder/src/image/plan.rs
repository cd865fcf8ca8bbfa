//! The plan of a build: which files it adds and moves. Also finds the stock ISO's boot files.

use std::borrow::Cow;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Take};
use std::path::PathBuf;

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;

use crate::formats::iso9660::{BLOCK_BYTES, IsoImage, MAX_PADDING_BYTES};

/// Appended to the name of a stock file that is moved aside.
pub(crate) const STOCK_SUFFIX: &str = ".vendor";
/// The directory for our own files.
pub(crate) const CIAS_DIR: &str = "/cias";
/// The directory from which the stock installer takes its packages.
pub(crate) const PACKAGES_DIR: &str = "/proxmox/packages";
/// The base system of Proxmox VE 9, and the installer's layer above it
/// (docs/dev/facts-pve-9.md 2.1).
pub const BASE_SQUASHFS: &str = "/pve-base.squashfs";
pub const INSTALLER_SQUASHFS: &str = "/pve-installer.squashfs";
/// Our archive that follows Proxmox's initrd on Proxmox VE 9.
pub const INITRD_ARCHIVE: &str = "/cias/initrd.cpio";
/// xorriso rewrites this many bytes at the start of an image when it adds files.
pub(crate) const REWRITTEN_HEAD_BYTES: u64 = 32 * BLOCK_BYTES;
pub(crate) const MENU_FILE: &str = "isolinux.cfg";
const MAX_MENU_BYTES: u64 = 1 << 20;

/// A file that is added.
#[derive(Clone, Debug, Default)]
pub struct AddedFile {
    /// Absolute path on the image.
    pub path: String,
    pub mode: u32,
    /// Borrowed for the embedded node program, which is too large to be copied.
    pub bytes: Cow<'static, [u8]>,
    /// Whether the content depends on the site. Its length is the same for every site.
    pub(crate) depends_on_site: bool,
    /// Caches the SHA-256 of the content, because a build makes three manifests.
    pub sha256: std::cell::OnceCell<String>,
    /// A content too large for `bytes`. If this is set, `sha256` must be set, too.
    pub on_disk: Option<FileRange>,
}

impl AddedFile {
    pub(crate) fn new(path: &str, mode: u32, bytes: impl Into<Cow<'static, [u8]>>) -> Self {
        Self {
            path: path.to_owned(),
            mode,
            bytes: bytes.into(),
            ..Self::default()
        }
    }

    /// The package with this `file_name`, in the directory of the stock installer.
    pub(crate) fn package(file_name: &str, bytes: Vec<u8>) -> Self {
        Self::new(&format!("{PACKAGES_DIR}/{file_name}"), 0o644, bytes)
    }

    /// The last part of the path.
    pub(crate) fn name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    pub fn size(&self) -> u64 {
        self.on_disk
            .as_ref()
            .map_or(self.bytes.len() as u64, |range| range.bytes)
    }

    pub fn reader(&self) -> Result<Box<dyn Read + '_>> {
        Ok(match &self.on_disk {
            Some(range) => Box::new(range.reader()?),
            None => Box::new(&*self.bytes),
        })
    }
}

/// A whole file, or a part of one, that stays on the disk because it is too large for memory.
#[derive(Clone, Debug)]
pub struct FileRange {
    pub(crate) path: PathBuf,
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
}

impl FileRange {
    pub(crate) fn reader(&self) -> Result<Take<File>> {
        let mut file =
            File::open(&self.path).with_context(|| format!("opening {}", self.path.display()))?;
        file.seek(SeekFrom::Start(self.offset))?;
        Ok(file.take(self.bytes))
    }
}

/// A stock file that is renamed. Its blocks stay where they are.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct MovedFile {
    pub from: String,
    pub to: String,
}

/// Everything that changes on the image.
#[derive(Clone, Debug, Default)]
pub struct BuildPlan {
    /// Files added, in the order in which they are written.
    pub added: Vec<AddedFile>,
    /// Files moved aside.
    pub moved: Vec<MovedFile>,
    /// What our boot labels give the kernel besides the stock arguments.
    pub kernel_args: Vec<String>,
}

/// A range of bytes of the source image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ByteRange {
    pub offset: u64,
    pub bytes: u64,
}

/// Where the boot loader and its menu are on the image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootFiles {
    /// Path of the boot image that the BIOS loads.
    pub loader: String,
    pub menu: String,
}

impl BootFiles {
    /// Absolute path of a file that the menu names. A relative name starts at the menu's directory.
    pub fn resolve(&self, name: &str) -> String {
        if name.starts_with('/') {
            name.to_owned()
        } else {
            format!("{}/{name}", parent_of(&self.menu))
        }
    }
}

/// Finds isolinux and its menu: the loader from the boot catalog, the menu where isolinux looks for
/// it.
pub(crate) fn find_boot_files(image: &IsoImage) -> Result<BootFiles> {
    let refuse = |what: String| {
        ErrorClass::BadInput.error(format!(
            "{what}, so it does not boot by isolinux: use the stock ISO of Proxmox VE"
        ))
    };

    let catalog = image
        .volume()
        .boot
        .as_ref()
        .ok_or_else(|| refuse("the image has no boot catalog".into()))?;
    let loader = catalog
        .images
        .iter()
        .filter(|boot| boot.platform == 0 && boot.bootable && boot.media == 0)
        .find_map(|boot| image.file_at_block(boot.block))
        .ok_or_else(|| refuse("the boot catalog names no file of the image".into()))?;

    let menu = [parent_of(&loader.path), "/boot/isolinux", "/isolinux", ""]
        .into_iter()
        .find_map(|directory| image.get(&format!("{directory}/{MENU_FILE}")))
        .ok_or_else(|| {
            refuse(format!(
                "the image has no {MENU_FILE} beside {}",
                loader.path
            ))
        })?;
    Ok(BootFiles {
        loader: loader.path.clone(),
        menu: menu.path.clone(),
    })
}

fn parent_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

/// The text of the boot menu at `path`. Invalid UTF-8 is refused, because rewriting would change
/// it.
pub(crate) fn read_menu(image: &IsoImage, path: &str) -> Result<String> {
    let entry = image.get(path).context("finding the boot menu")?;
    String::from_utf8(image.read(entry, MAX_MENU_BYTES)?).map_err(|_| {
        ErrorClass::BadInput.error(format!(
            "{path} is no UTF-8 text; use the unchanged stock ISO"
        ))
    })
}

impl BuildPlan {
    pub fn add(&mut self, path: &str, mode: u32, bytes: Vec<u8>) {
        self.added.push(AddedFile::new(path, mode, bytes));
    }

    /// Replaces placeholders with `files` of the same paths.
    pub(crate) fn fill_placeholders(&mut self, files: impl IntoIterator<Item = AddedFile>) {
        for file in files {
            self.remove(&file.path);
            self.added.push(file);
        }
    }

    pub fn remove(&mut self, path: &str) {
        self.added.retain(|added| added.path != path);
    }

    /// Moves the stock file at `path` aside and puts ours there.
    pub fn replace(
        &mut self,
        image: &IsoImage,
        path: &str,
        mode: u32,
        bytes: Vec<u8>,
    ) -> Result<()> {
        self.move_aside(image, path)?;
        self.add(path, mode, bytes);
        Ok(())
    }

    /// Moves the stock file at `path` aside. If it is a link, the link is moved, not its target.
    pub(crate) fn move_aside(&mut self, image: &IsoImage, path: &str) -> Result<()> {
        let to = format!("{path}{STOCK_SUFFIX}");
        if image.get(path).is_none() || image.get(&to).is_some() {
            return Err(ErrorClass::BadInput.error(format!(
                "the image lacks {path}, or already has {to}: use the unchanged stock ISO"
            )));
        }
        self.moved.push(MovedFile {
            from: path.to_owned(),
            to,
        });
        Ok(())
    }

    /// The directories that the added files need and the image lacks, parents first.
    pub(crate) fn new_directories(&self, image: &IsoImage) -> Vec<String> {
        let mut directories: Vec<String> = Vec::new();
        for added in &self.added {
            for (at, _) in added.path.match_indices('/').skip(1) {
                let directory = &added.path[..at];
                if image.get(directory).is_none()
                    && !directories.iter().any(|known| known == directory)
                {
                    directories.push(directory.to_owned());
                }
            }
        }
        directories
    }

    /// The total size of the added files.
    pub(crate) fn added_bytes(&self) -> u64 {
        self.added.iter().map(AddedFile::size).sum()
    }
}

/// The ranges of the source image that a build overwrites: its head, and whatever is after the end
/// of the volume (padding, a backup GPT). File data in either would be lost, so it is refused.
pub(crate) fn overwritten_ranges(image: &IsoImage) -> Result<Vec<ByteRange>> {
    let end = image.volume().bytes();
    let tail = ByteRange {
        offset: end,
        bytes: image.size().saturating_sub(end),
    };
    if tail.bytes > MAX_PADDING_BYTES {
        return Err(ErrorClass::BadInput.error(format!(
            "{} bytes follow the end of the volume, wanted at most {MAX_PADDING_BYTES}; use the unchanged \
             stock ISO",
            tail.bytes
        )));
    }

    for entry in image.files() {
        for extent in &entry.extents {
            let start = extent.offset();
            if start < REWRITTEN_HEAD_BYTES || start + extent.bytes > end {
                return Err(ErrorClass::BadInput.error(format!(
                    "{} lies at byte {start}, where the image has to be rewritten; use the \
                     unchanged stock ISO",
                    entry.path
                )));
            }
        }
    }

    let head = ByteRange {
        offset: 0,
        bytes: REWRITTEN_HEAD_BYTES,
    };
    Ok(if tail.bytes == 0 {
        vec![head]
    } else {
        vec![head, tail]
    })
}
