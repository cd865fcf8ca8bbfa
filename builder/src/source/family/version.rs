//! Identifies the product and version of an ISO, and words the message if it is not a
//! supported one.

use std::path::Path;

use cias_platform::release::NEWEST_KNOWN_MINOR;

use super::{IsoFamily, SUPPORTED_RELEASES, squashfs_family};
use crate::formats::iso9660::IsoImage;
use crate::image::manifest;
use crate::image::plan::{CIAS_DIR, PACKAGES_DIR};
use crate::io::quote;
use crate::source::probes;

/// Files with lines `KEY='value'` that name product and release.
const RELEASE_FILES: [&str; 2] = ["/.cd-info", "/.disk/info"];

/// The largest such file that is read, in bytes.
const RELEASE_FILE_LIMIT: u64 = 4096;

/// An ISO of Proxmox that is neither Proxmox VE 3.2 nor a known release of 9.
pub(crate) struct OtherVersionIso {
    /// Names the ISO's version, and the one that is needed.
    pub(crate) message: String,
    /// Whether `build` accepts the ISO anyway: a newer release of Proxmox VE 9, or another release
    /// of Proxmox VE 3 that passes all probes.
    pub(crate) is_buildable: bool,
}

impl OtherVersionIso {
    /// Identifies the ISO at `path`. `None` for a known release, for an ISO of Proxmox VE 3 that
    /// `build` made, and for a file that can't be identified, because the command itself reports
    /// what is wrong with that.
    pub(crate) fn identify(path: &Path) -> Option<Self> {
        let needed = ["/.disk", "/proxmox", PACKAGES_DIR, CIAS_DIR];
        let image =
            IsoImage::open_partially(path, &|directory| needed.contains(&directory)).ok()?;
        let name = product_and_release(&image)?;
        let shown = quote::shown(path);
        if is_pve_9(&image) {
            let minor: u32 = name.rsplit_once('.')?.1.parse().ok()?;
            return (minor > NEWEST_KNOWN_MINOR).then(|| Self {
                message: format!(
                    "{shown} is {name}, which is newer than 9.{NEWEST_KNOWN_MINOR}, the last release \
                     that this cias-builder knows: it should work, but install one spare server first"
                ),
                is_buildable: true,
            });
        }
        if image.get(manifest::MANIFEST_PATH).is_some() {
            return None;
        }

        let is_live_root = squashfs_family(&image).is_none();
        let is_pve_3 = is_live_root && name.starts_with("Proxmox VE 3.");
        if is_live_root && name == "Proxmox VE 3.2" {
            return None;
        }

        let is_buildable = is_pve_3 && passes_probes(path);
        let sentence = if is_buildable {
            format!("{shown} is {name}, and cias-builder is made for {SUPPORTED_RELEASES}")
        } else {
            format!("{shown} is {name}, but cias-builder needs the ISO of {SUPPORTED_RELEASES}")
        };
        Some(Self {
            message: sentence,
            is_buildable,
        })
    }
}

pub(super) fn is_pve_9(image: &IsoImage) -> bool {
    squashfs_family(image) == Some(IsoFamily::Auto)
        && product_and_release(image).is_some_and(|name| name.starts_with("Proxmox VE 9."))
}

fn passes_probes(path: &Path) -> bool {
    IsoImage::open(path)
        .is_ok_and(|image| probes::run_probes(&image, None).require_usable().is_ok())
}

/// Product and release, such as `Proxmox VE 9.2`; the range of releases if only the layout is
/// known.
pub(super) fn product_and_release(image: &IsoImage) -> Option<String> {
    let product = match release_value(image, "product").as_deref() {
        Some("pve") | None => "Proxmox VE",
        Some("pbs") => "Proxmox Backup Server",
        Some("pmg") => "Proxmox Mail Gateway",
        Some(_) => "another product of Proxmox, version",
    };
    let release = release_value(image, "release").or_else(|| manager_version(image));

    match release.as_deref().and_then(major_and_minor) {
        Some(release) => Some(format!("{product} {release}")),
        None => squashfs_family(image)
            .map(IsoFamily::releases)
            .map(str::to_owned),
    }
}

/// The value of `key` in the first of [`RELEASE_FILES`] that has it.
fn release_value(image: &IsoImage, key: &str) -> Option<String> {
    RELEASE_FILES.iter().find_map(|path| {
        let bytes = image.read(image.resolve(path)?, RELEASE_FILE_LIMIT).ok()?;
        let text = String::from_utf8_lossy(&bytes);
        let mut pairs = text.lines().filter_map(|line| line.split_once('='));
        let (_, value) = pairs.find(|(found, _)| found.eq_ignore_ascii_case(key))?;
        Some(value.trim().trim_matches(['\'', '"']).to_owned())
    })
}

/// The version of the package pve-manager, which is that of the release.
fn manager_version(image: &IsoImage) -> Option<String> {
    image
        .children(PACKAGES_DIR)
        .find_map(|entry| entry.name().strip_prefix("pve-manager_"))
        .map(str::to_owned)
}

/// `9.2` for `9.2`, `9.2.1` or `9.2-1_all.deb`. Only numbers are taken, so the result is safe to
/// print.
fn major_and_minor(version: &str) -> Option<String> {
    let mut numbers = version
        .split(|c: char| !c.is_ascii_digit())
        .map(str::parse::<u8>);
    let major = numbers.next()?.ok()?;
    let minor = numbers.next()?.ok()?;
    Some(format!("{major}.{minor}"))
}
