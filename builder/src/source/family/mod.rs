//! Detects which of Proxmox's ISO layouts an image has (docs/dev/facts.md 6). All that the commands
//! do differently for two layouts is behind the trait [`Family`].

mod pve3;
mod pve9;
mod version;

use std::fmt;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Runner;
use cias_platform::Platform;
use cias_site::tables::KnownNames;
use cias_site::{Finding, LoadedSite, ProxmoxVersion, Site};
use serde::Serialize;
pub(crate) use version::OtherVersionIso;

use crate::formats::iso9660::IsoImage;
use crate::image::manifest::ToolVersions;
use crate::image::plan::{BootFiles, BuildPlan};
use crate::image::site_files::BootScreen;
use crate::io::output::list_or;
use crate::payload::local_debs::LocalDeb;
use crate::payload::rules::PackageRules;
use crate::remaster::boot_check::BootCheckJob;
use crate::remaster::changes::IsoAdditions;
use crate::remaster::xorriso::{BootRecords, VolumeDates};
use crate::source::probes::ProbeResults;

/// The releases whose ISOs can be built, for messages.
pub(crate) const SUPPORTED_RELEASES: &str = "Proxmox VE 3.2 or 9";

/// How the ISOs of one platform are checked, changed and verified.
pub(crate) trait Family: Sync {
    /// What a server runs that is installed from such an ISO.
    fn platform(&self) -> Platform;

    /// See [`crate::source::probes::run_probes`].
    fn run_probes(&self, image: &IsoImage, given: Option<Vec<LocalDeb>>) -> ProbeResults;

    /// The countries, keyboards and time zones that the installer on `image` knows.
    fn known_names(&self, image: &IsoImage) -> Result<KnownNames>;

    /// [`Self::known_names`] if no ISO is at hand.
    fn builtin_names(&self) -> KnownNames;

    fn package_rules(&self) -> &'static PackageRules;

    /// The files on the ISO that [`Self::known_names`] reads.
    fn name_table_paths(&self) -> &'static [&'static str];

    /// A finding for each key with which the site asks for something that a node would not do.
    fn ineffective_keys(&self, site_file: &LoadedSite) -> Vec<Finding>;

    /// Keys that work, but badly: each with a sentence that says why.
    fn risky_keys(&self, site: &Site) -> Vec<(&'static str, String)>;

    /// The file system of the system disk.
    fn system_filesystem<'a>(&self, site: &'a Site) -> &'a str;

    /// Who stops a node that has lost the cluster, before its guests start elsewhere.
    fn fencer(&self) -> NodeFencer;

    /// Whether Proxmox still has package repositories for this release.
    fn has_repositories(&self) -> bool;

    /// What the plan says of a dead node's guests, if Proxmox VE and not CIAS deals with them.
    fn describe_guest_takeover(&self, site: &Site) -> Option<&'static str>;

    /// The versions of the workstation's programs that a build needs. Fails if one is missing.
    fn tool_versions(&self, runner: &dyn Runner) -> Result<ToolVersions>;

    fn find_boot_files(&self, stock: &IsoImage) -> Result<BootFiles>;

    fn boot_screen(&self, stock: &IsoImage, boot: &BootFiles) -> Result<BootScreen>;

    /// The date of the new volume, and of everything that a build writes.
    fn volume_dates(&self, stock: &IsoImage) -> Result<VolumeDates>;

    fn boot_records(&self) -> BootRecords;

    /// Plans the changes that do not depend on the site.
    fn plan_changes(
        &self,
        stock: &IsoImage,
        boot: &BootFiles,
        additions: IsoAdditions,
    ) -> Result<BuildPlan>;

    /// Adds the boot check to `plan`, unless it is a part of the boot menu.
    fn add_boot_check(&self, plan: &mut BuildPlan, job: &BootCheckJob) -> Result<()>;

    /// What the user should know about the effect of `--kernel-arg`.
    fn kernel_args_note(&self, kernel_args: &[String]) -> Option<String>;

    /// Fails unless `built` boots wherever `stock` does.
    fn require_bootable(&self, stock: &IsoImage, built: &IsoImage, boot: &BootFiles) -> Result<()>;
}

/// See [`Family::fencer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeFencer {
    /// Our election daemon, with its watchdog. Only this lets local guests be restored unasked.
    Elector,
    /// Proxmox's ha-manager.
    HaManager,
}

/// The family for a value of `proxmox.version`.
pub(crate) fn of_version(version: ProxmoxVersion) -> &'static dyn Family {
    match version {
        ProxmoxVersion::Pve3 => &pve3::Pve3Family,
        ProxmoxVersion::Pve9 => &pve9::Pve9Family,
    }
}

/// The family for a stock or a built image. Its root directory is enough to tell. An image that
/// can't be built gets the nearest one, whose probes then say why.
pub(crate) fn of(image: &IsoImage) -> &'static dyn Family {
    match squashfs_family(image) {
        Some(_) => &pve9::Pve9Family,
        None => &pve3::Pve3Family,
    }
}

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
    let lacking = list_or(&missing, "Rock Ridge names");
    Err(ErrorClass::BadInput.error(format!(
        "the image is none that is known: it lacks {lacking} and has {} at its root; use the \
         ISO of {SUPPORTED_RELEASES}",
        list_or(&root_names, "nothing")
    )))
}

/// The layout of an image that can be built. Any other is refused.
pub(crate) fn require_supported(image: &IsoImage) -> Result<IsoFamily> {
    let family = detect(image)?;
    if family == IsoFamily::LiveRoot || version::is_pve_9(image) {
        return Ok(family);
    }
    let name = version::product_and_release(image).unwrap_or_else(|| family.releases().into());
    Err(ErrorClass::BadInput.error(format!(
        "the ISO is {name}, but cias-builder needs the ISO of {SUPPORTED_RELEASES}"
    )))
}
