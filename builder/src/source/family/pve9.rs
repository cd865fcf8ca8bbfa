//! Proxmox VE 9: the installer's root is two squashfs files, and GRUB boots it. Our program gets
//! into that root through a second initrd archive (docs/dev/facts-pve-9.md 4).

use anyhow::Result;
use cias_host::runner::Runner;
use cias_platform::Platform;
use cias_site::tables::KnownNames;
use cias_site::{Finding, LoadedSite, RestoreTime, Site};

use super::{Family, NodeFencer};
use crate::formats::iso9660::IsoImage;
use crate::image::manifest::ToolVersions;
use crate::image::plan::{BootFiles, BuildPlan, INSTALLER_SQUASHFS};
use crate::image::site_files::BootScreen;
use crate::io::host_tools;
use crate::payload::local_debs::LocalDeb;
use crate::payload::rules::{PackageRules, SQUASHFS_RULES};
use crate::remaster::boot_check::BootCheckJob;
use crate::remaster::changes::{self, IsoAdditions};
use crate::remaster::xorriso::{self, BootRecords, VolumeDates};
use crate::remaster::{grub_boot, initrd_archive};
use crate::source::probes::pve9::{checked_init, read_known_names};
use crate::source::probes::{self, ProbeResults};

/// The modes of a bond that Proxmox advises against for corosync (docs/dev/facts-pve-9.md 6.2).
const RISKY_BOND_MODES: [&str; 4] = ["balance-rr", "balance-xor", "balance-tlb", "balance-alb"];

pub(super) struct Pve9Family;

impl Family for Pve9Family {
    fn platform(&self) -> Platform {
        Platform::Pve9
    }

    fn run_probes(&self, image: &IsoImage, given: Option<Vec<LocalDeb>>) -> ProbeResults {
        probes::pve9::run_probes(image, given)
    }

    fn known_names(&self, image: &IsoImage) -> Result<KnownNames> {
        read_known_names(image)
    }

    fn builtin_names(&self) -> KnownNames {
        KnownNames::builtin_for_pve9()
    }

    fn package_rules(&self) -> &'static PackageRules {
        &SQUASHFS_RULES
    }

    fn name_table_paths(&self) -> &'static [&'static str] {
        &[INSTALLER_SQUASHFS]
    }

    /// ha-manager fences nodes and restarts guests, by rules of its own
    /// (docs/dev/facts-pve-9.md 7). A key with its default value is no finding, so that one site
    /// file can serve both platforms.
    fn ineffective_keys(&self, site_file: &LoadedSite) -> Vec<Finding> {
        let Site { master, guests, .. } = &site_file.site;
        let mut findings = Vec::new();
        let mut report = |key: &str, value: String, reason: &str| {
            let problem = format!("{value} is not supported on Proxmox VE 9, where {reason}");
            findings.push(site_file.problem(key, problem, "remove the key".into()));
        };

        if !master.wants_watchdog() {
            let reason = "the watchdog is Proxmox's (guests.takeover = \"leave\" keeps guests \
                          from moving)";
            report("master.watchdog", format!("{:?}", master.watchdog), reason);
        }
        if guests.wants_hardware_watchdog() {
            let reason = "WATCHDOG_MODULE in /etc/default/pve-ha-manager chooses the watchdog";
            report("guests.watchdog", format!("{:?}", guests.watchdog), reason);
        }
        if let Some(seconds) = guests.own_takeover_seconds() {
            let reason = "ha-manager restarts guests after about two minutes";
            report("guests.takeover_seconds", seconds.to_string(), reason);
        }
        if let RestoreTime::Minutes(minutes) = guests.restore_minutes {
            let reason = "only `cias dead` and `cias remove` restore guests from backups";
            report("guests.restore_minutes", minutes.to_string(), reason);
        }
        findings
    }

    fn risky_keys(&self, site: &Site) -> Vec<(&'static str, String)> {
        let mut risks = Vec::new();
        let mode = &site.network.bond_mode;
        if RISKY_BOND_MODES.contains(&mode.as_str()) {
            let sentence = format!(
                "Proxmox advises against {mode} for corosync: one bad link can then make HA restart \
                 nodes; use active-backup or 802.3ad"
            );
            risks.push(("network.bond_mode", sentence));
        }
        if site.network.qdevice.is_some() && site.network.witness.is_none() {
            let sentence = "a QDevice votes only in corosync: of two nodes, neither takes over the \
                            Master's VIP and MooseFS unless you also set network.witness";
            risks.push(("network.qdevice", sentence.to_owned()));
        }
        risks
    }

    /// The answer file knows no ext3.
    fn system_filesystem<'a>(&self, site: &'a Site) -> &'a str {
        let filesystem = site.install.filesystem;
        if filesystem.is_zfs() {
            filesystem.name()
        } else {
            "ext4"
        }
    }

    fn fencer(&self) -> NodeFencer {
        NodeFencer::HaManager
    }

    fn has_repositories(&self) -> bool {
        true
    }

    fn describe_guest_takeover(&self, site: &Site) -> Option<&'static str> {
        Some(if site.guests.restarts_elsewhere() {
            "with three votes, ha-manager restarts the guests of a dead node that start at boot \
             and are on shared storage"
        } else {
            "no guest is added to Proxmox's HA"
        })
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
