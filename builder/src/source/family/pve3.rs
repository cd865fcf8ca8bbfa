//! Proxmox VE 3: the ISO's tree is the installer's root, and isolinux boots it.

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Runner;
use cias_platform::Platform;
use cias_site::tables::{COUNTRY_TABLE_PATH, InstallerTables, KnownNames, ZONE_TABLE_PATH};
use cias_site::{Finding, LoadedSite, Site};

use super::{Family, NodeFencer};
use crate::formats::iso9660::IsoImage;
use crate::image::manifest::ToolVersions;
use crate::image::plan::{self, BootFiles, BuildPlan};
use crate::image::site_files::BootScreen;
use crate::io::host_tools::{self, Grub};
use crate::payload::local_debs::LocalDeb;
use crate::payload::rules::{LIVE_ROOT_RULES, PackageRules};
use crate::remaster::boot_check::{self, BootCheckJob};
use crate::remaster::changes::{self, IsoAdditions};
use crate::remaster::verify;
use crate::remaster::xorriso::{self, BootRecords, VolumeDates};
use crate::source::probes::{self, ProbeResults};

const MAX_TABLE_BYTES: u64 = 1 << 20;

pub(super) struct Pve3Family;

impl Family for Pve3Family {
    fn platform(&self) -> Platform {
        Platform::Pve3
    }

    fn run_probes(&self, image: &IsoImage, given: Option<Vec<LocalDeb>>) -> ProbeResults {
        probes::pve3::run_probes(image, given)
    }

    fn known_names(&self, image: &IsoImage) -> Result<KnownNames> {
        let tables = InstallerTables {
            country: read_table(image, COUNTRY_TABLE_PATH)?,
            zones: read_table(image, ZONE_TABLE_PATH)?,
        };
        Ok(tables.known_names())
    }

    fn builtin_names(&self) -> KnownNames {
        KnownNames::builtin()
    }

    fn package_rules(&self) -> &'static PackageRules {
        &LIVE_ROOT_RULES
    }

    fn name_table_paths(&self) -> &'static [&'static str] {
        &[COUNTRY_TABLE_PATH, ZONE_TABLE_PATH]
    }

    fn ineffective_keys(&self, _: &LoadedSite) -> Vec<Finding> {
        Vec::new()
    }

    fn risky_keys(&self, _: &Site) -> Vec<(&'static str, String)> {
        Vec::new()
    }

    fn system_filesystem<'a>(&self, site: &'a Site) -> &'a str {
        site.install.filesystem.name()
    }

    fn fencer(&self) -> NodeFencer {
        NodeFencer::Elector
    }

    fn has_repositories(&self) -> bool {
        false
    }

    fn describe_guest_takeover(&self, _: &Site) -> Option<&'static str> {
        None
    }

    fn tool_versions(&self, runner: &dyn Runner) -> Result<ToolVersions> {
        host_tools::require(&[&[host_tools::XORRISO], &Grub::TOOLS[..]].concat())?;
        Ok(ToolVersions {
            xorriso: xorriso::xorriso_version(runner)?,
            grub: boot_check::grub_version(runner)?,
        })
    }

    fn find_boot_files(&self, stock: &IsoImage) -> Result<BootFiles> {
        plan::find_boot_files(stock)
    }

    fn boot_screen(&self, stock: &IsoImage, boot: &BootFiles) -> Result<BootScreen> {
        BootScreen::for_isolinux(stock, boot)
    }

    fn volume_dates(&self, stock: &IsoImage) -> Result<VolumeDates> {
        Ok(VolumeDates::creation_of(stock.volume()))
    }

    fn boot_records(&self) -> BootRecords {
        BootRecords::Rewrite
    }

    fn plan_changes(
        &self,
        stock: &IsoImage,
        boot: &BootFiles,
        additions: IsoAdditions,
    ) -> Result<BuildPlan> {
        changes::plan_live_root_changes(stock, boot, additions)
    }

    fn add_boot_check(&self, plan: &mut BuildPlan, job: &BootCheckJob) -> Result<()> {
        boot_check::add_to_plan(plan, job)
    }

    fn kernel_args_note(&self, _: &[String]) -> Option<String> {
        None
    }

    fn require_bootable(&self, stock: &IsoImage, built: &IsoImage, boot: &BootFiles) -> Result<()> {
        verify::require_bootable(stock, built, boot)
    }
}

/// One of the tables that the stock installer reads (docs/dev/facts.md 3.3).
fn read_table(image: &IsoImage, path: &str) -> Result<String> {
    let entry = image.resolve(path).ok_or_else(|| {
        ErrorClass::BadInput.error(format!(
            "the image lacks {path}, which its installer needs: get the image again"
        ))
    })?;
    Ok(String::from_utf8_lossy(&image.read(entry, MAX_TABLE_BYTES)?).into_owned())
}
