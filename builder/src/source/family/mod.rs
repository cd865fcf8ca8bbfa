//! Detects which of Proxmox's ISO layouts an image has (docs/facts.md 6).

mod version;

use std::fmt;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use serde::Serialize;
pub(crate) use version::OtherVersionIso;

use crate::formats::iso9660::IsoImage;

/// The files by which the live-root layout is recognised.
pub(crate) const LIVE_ROOT_FILES: [&str; 4] = [
    "/sbin/unconfigured.sh",
    "/usr/bin/proxinstall",
    "/proxmox/pve-base.tar",
    "/proxmox/packages",
];

/// Layouts of the installation image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum IsoFamily {
    /// Proxmox VE 3.0 to 4.2: the image's tree is the installer's root file system.
    LiveRoot,
    /// 4.3 to 8.1: the installer is a squashfs.
    Squashfs,
    /// From 8.2 on: squashfs and Proxmox's own answer file.
    Auto,
}

impl IsoFamily {
    /// The releases that have this layout.
    fn releases(self) -> &'static str {
        match self {
            Self::LiveRoot => "Proxmox VE 3.0 to 4.2",
            Self::Squashfs => "Proxmox VE 4.3 to 8.1",
            Self::Auto => "Proxmox VE 8.2 or later",
        }
    }
}

impl fmt::Display for IsoFamily {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self {
            Self::LiveRoot => "live-root",
            Self::Squashfs => "squashfs",
            Self::Auto => "auto",
        };
        write!(out, "{name} ({})", self.releases())
    }
}

/// The family of an image whose installer is a squashfs. The root directory is enough to tell.
fn squashfs_family(image: &IsoImage) -> Option<IsoFamily> {
    if image.get("/auto-installer-capable").is_some() {
        return Some(IsoFamily::Auto);
    }
    let has_squashfs = image
        .children("/")
        .any(|entry| entry.name().ends_with(".squashfs"));
    has_squashfs.then_some(IsoFamily::Squashfs)
}

/// The family of the image; an unknown one is bad input, and the error lists what was found at its
/// root.
pub fn detect(image: &IsoImage) -> Result<IsoFamily> {
    if let Some(family) = squashfs_family(image) {
        return Ok(family);
    }
    let missing: Vec<_> = LIVE_ROOT_FILES
        .into_iter()
        .filter(|path| image.resolve(path).is_none())
        .collect();
    if missing.is_empty() && image.has_rock_ridge() {
        return Ok(IsoFamily::LiveRoot);
    }

    let root_names: Vec<_> = image
        .children("/")
        .map(crate::formats::iso9660::IsoEntry::name)
        .take(24)
        .collect();
    let lacking = if missing.is_empty() {
        "Rock Ridge names".to_owned()
    } else {
        missing.join(", ")
    };
    Err(ErrorClass::BadInput.error(format!(
        "the image is none that is known: it lacks {lacking} and has {} at its root; use the \
         Proxmox VE 3.2 ISO",
        if root_names.is_empty() {
            "nothing".to_owned()
        } else {
            root_names.join(", ")
        }
    )))
}

/// Refuses a family that this version can't build.
pub(crate) fn require_live_root(family: IsoFamily) -> Result<()> {
    if family == IsoFamily::LiveRoot {
        return Ok(());
    }
    Err(ErrorClass::BadInput.error(format!(
        "the ISO is {}, but cias-builder needs the ISO of Proxmox VE 3.2",
        family.releases()
    )))
}
