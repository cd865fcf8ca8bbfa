//! The base system that the stock installer unpacks before any package.

use std::collections::BTreeSet;

use anyhow::Result;
use cias_host::outcome::ErrorClass;

use super::apt_sources;
use super::closure::{self, BaseFileOwners, EntryVisitor};
use super::rules::BASE_SYSTEM_TAR;
use crate::formats::deb::control::ControlParagraph;
use crate::formats::iso9660::{IsoEntry, IsoImage};
use crate::formats::squashfs::{NodeKind, Squashfs};
use crate::image::plan::BASE_SQUASHFS;

/// The largest file that is read, in bytes. dpkg's status of a base system has some hundred KB.
const MAX_FILE_BYTES: u64 = 16 << 20;
const DPKG_STATUS: &str = "/var/lib/dpkg/status";
const DPKG_INFO_DIR: &str = "/var/lib/dpkg/info";
const APT_SOURCES_DIR: &str = "/etc/apt/sources.list.d";

pub(crate) enum BaseSystem<'a> {
    Tar(&'a IsoImage, &'a IsoEntry),
    Squashfs(Box<Squashfs<'a>>),
}

impl<'a> BaseSystem<'a> {
    pub(crate) fn open(image: &'a IsoImage) -> Result<Self> {
        if image.get(BASE_SQUASHFS).is_some() {
            let root = Squashfs::on_iso(image, BASE_SQUASHFS)?;
            return Ok(Self::Squashfs(Box::new(root)));
        }
        let tar = image.get(BASE_SYSTEM_TAR).ok_or_else(|| {
            ErrorClass::BadInput.error(format!("the image has no {BASE_SYSTEM_TAR}"))
        })?;
        Ok(Self::Tar(image, tar))
    }

    /// The installed packages.
    pub(crate) fn packages(&self) -> Result<Vec<ControlParagraph>> {
        match self {
            Self::Tar(..) => closure::collect_status(|visit| self.walk(visit)),
            Self::Squashfs(root) => {
                let status = root.read(DPKG_STATUS, MAX_FILE_BYTES)?.ok_or_else(|| {
                    ErrorClass::BadInput.error(format!(
                        "the base system ({BASE_SQUASHFS}) has no {DPKG_STATUS}, so it is not a \
                         Debian system: use the unchanged stock ISO"
                    ))
                })?;
                let status = String::from_utf8_lossy(&status);
                Ok(closure::installed_in_status(&status))
            }
        }
    }

    /// The owners of the files at the `wanted` paths.
    pub(crate) fn file_owners(&self, wanted: &BTreeSet<&str>) -> Result<BaseFileOwners> {
        let mut found = closure::collect_owners(wanted, |visit| self.walk(visit))?;
        if let Self::Squashfs(root) = self {
            // A directory matters only where it has an owner with whom a link could clash.
            for path in found.owners.keys() {
                if root.kind(path) == Some(NodeKind::Directory) {
                    found.directories.insert(path.clone());
                }
            }
        }
        Ok(found)
    }

    /// Visits each entry of a tar archive, but of a squashfs only dpkg's lists of files.
    fn walk(&self, visit: &mut EntryVisitor<'_>) -> Result<()> {
        match self {
            Self::Tar(image, tar) if tar.zisofs.is_none() => {
                closure::walk_seeking(image.stored_bytes(tar), visit)
            }
            Self::Tar(image, tar) => closure::walk(image.reader(tar)?, visit),
            Self::Squashfs(root) => visit_dpkg_records(root, visit),
        }
    }

    /// The content of a file. A tar has none to give: nothing is fetched for its release.
    pub(crate) fn read_file(&self, path: &str) -> Result<Option<Vec<u8>>> {
        match self {
            Self::Tar(..) => Ok(None),
            Self::Squashfs(root) => root.read(path, MAX_FILE_BYTES),
        }
    }

    /// The mirror from which the installed system would take the packages of Debian's `suite`.
    pub(crate) fn debian_mirror(&self, suite: &str) -> Result<Option<String>> {
        let mut paths = vec!["/etc/apt/sources.list".to_owned()];
        if let Self::Squashfs(root) = self {
            let names = root.list(APT_SOURCES_DIR);
            paths.extend(names.iter().map(|name| format!("{APT_SOURCES_DIR}/{name}")));
        }

        for path in paths {
            let text = self.read_file(&path)?.unwrap_or_default();
            let mirror = apt_sources::find_mirror(&path, &String::from_utf8_lossy(&text), suite);
            if mirror.is_some() {
                return Ok(mirror);
            }
        }
        Ok(None)
    }
}

/// Visits dpkg's diversions and its list of files of each package.
fn visit_dpkg_records(root: &Squashfs, visit: &mut EntryVisitor<'_>) -> Result<()> {
    let names = root.list(DPKG_INFO_DIR);
    let lists = names
        .iter()
        .filter(|name| name.rsplit('.').next() == Some("list"))
        .map(|name| format!("{DPKG_INFO_DIR}/{name}"));

    for path in lists.chain(["/var/lib/dpkg/diversions".to_owned()]) {
        let content = root.read(&path, MAX_FILE_BYTES)?.unwrap_or_default();
        if visit(&path, false, &mut &content[..])?.is_break() {
            break;
        }
    }
    Ok(())
}
