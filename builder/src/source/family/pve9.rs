//! Proxmox VE 9: the installer's root is two squashfs files, and GRUB boots it. Our program gets
//! into that root through a second initrd archive (docs/facts-pve-9.md 4).

use anyhow::Result;
use cias_host::runner::Runner;
use cias_platform::Platform;
use cias_site::{Finding, LoadedSite};

use super::{BootCheckJob, Family};
use crate::formats::iso9660::IsoImage;
use crate::image::manifest::ToolVersions;
use crate::image::plan::{BootFiles, BuildPlan, INSTALLER_SQUASHFS};
use crate::image::site_files::BootScreen;
use crate::io::host_tools;
use crate::payload::local_debs::LocalDeb;
use crate::remaster::changes::{self, IsoAdditions};
use crate::remaster::xorriso::{self, BootRecords, VolumeDates};
use crate::remaster::{grub_boot, initrd_archive};
use crate::source::probes::pve9::{LocaleNames, checked_init};
use crate::source::probes::{self, ProbeResults};

pub(super) struct Pve9Family;

impl Family for Pve9Family {
    fn platform(&self) -> Platform {
        Platform::Pve9
    }

    fn run_probes(&self, image: &IsoImage, given: Option<Vec<LocalDeb>>) -> ProbeResults {
        probes::pve9::run_probes(image, given)
    }

    fn unknown_names(&self, image: &IsoImage, site_file: &LoadedSite) -> Result<Vec<Finding>> {
        Ok(site_file.check_known_names(&LocaleNames::read(image)?.known_names()))
    }

    fn name_table_paths(&self) -> &'static [&'static str] {
        &[INSTALLER_SQUASHFS]
    }

    fn tool_versions(&self, runner: &dyn Runner) -> Result<ToolVersions> {
        host_tools::require(&[host_tools::XORRISO])?;
        Ok(ToolVersions {
            xorriso: xorriso::xorriso_version(runner)?,
            grub: "that of the stock ISO".to_owned(),
        })
    }

    fn find_boot_files(&self, stock: &IsoImage) -> Result<BootFiles> {
        grub_boot::find_boot_files(stock)
    }

    fn boot_screen(&self, _: &IsoImage, _: &BootFiles) -> Result<BootScreen> {
        Ok(BootScreen::GrubEntry)
    }

    fn volume_dates(&self, stock: &IsoImage) -> Result<VolumeDates> {
        VolumeDates::uuid_of(stock.volume())
    }

    fn boot_records(&self) -> BootRecords {
        BootRecords::Keep
    }

    fn plan_changes(
        &self,
        stock: &IsoImage,
        boot: &BootFiles,
        additions: IsoAdditions,
    ) -> Result<BuildPlan> {
        let archive = initrd_archive::make(&checked_init(stock)?, &additions.node_program)?;
        changes::plan_auto_installer_changes(stock, boot, archive, additions)
    }

    /// Secure Boot starts no GRUB of ours, so the boot check is a part of the menu.
    fn add_boot_check(&self, _: &mut BuildPlan, _: &BootCheckJob) -> Result<()> {
        Ok(())
    }

    fn kernel_args_note(&self, kernel_args: &[String]) -> Option<String> {
        if kernel_args.is_empty() {
            return None;
        }
        Some(format!(
            "Proxmox's installer also gives the installed system the arguments of --kernel-arg: {}",
            kernel_args.join(" ")
        ))
    }

    fn require_bootable(&self, stock: &IsoImage, built: &IsoImage, _: &BootFiles) -> Result<()> {
        grub_boot::require_same_boot_records(stock, built)
    }
}
