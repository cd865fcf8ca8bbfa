//! Checks `install.filesystem` and `disks.zfs_pool` against the keys that need ZFS, or that ZFS
//! cannot work with.

use super::SiteValidator;
use crate::{DiskFilter, ProxmoxVersion, values};

/// The storage that Proxmox's installer defines on ZFS. Other sites may use the name.
const STOCK_STORAGE: &str = "local-zfs";

impl SiteValidator<'_> {
    pub(super) fn check_zfs(&self) {
        if self.findings.has_error("install.filesystem") {
            return;
        }
        let install = &self.site.install;
        let is_site_mirror = install.filesystem.is_mirror();
        self.check_second_disk("install.disk", &install.disk, is_site_mirror);

        let mut has_zfs = install.filesystem.is_zfs();
        for (path, entry) in self.entries_with_path() {
            let key = format!("{path}.install.filesystem");
            let filesystem = entry.filesystem.unwrap_or(install.filesystem);
            let is_mirror = filesystem.is_mirror();
            has_zfs |= filesystem.is_zfs();
            if self.findings.has_error(&key) {
                continue;
            }
            if let Some(filter) = &entry.disk {
                self.check_second_disk(&format!("{path}.install.disk"), filter, is_mirror);
            } else if is_mirror != is_site_mirror {
                let problem = "install.disk is meant for another number of system disks";
                let fix = "give this entry its own rule, such as install.disk.pick = \"smallest\"";
                self.findings.report_problem(&key, problem, fix);
            }
        }

        if has_zfs {
            self.check_no_lvm_keys();
            self.check_name_is_free(STOCK_STORAGE, "the system disk");
        } else if !install.zfs.is_empty() {
            self.findings.report_problem(
                "install.zfs",
                "the system is not installed on ZFS",
                self.zfs_or("to \"zfs\" or \"zfs-mirror\"", "remove these keys"),
            );
        }
    }

    /// The fix `otherwise`, after the advice to set `install.filesystem` if the site could have ZFS.
    fn zfs_or(&self, assignment: &str, otherwise: &str) -> String {
        let is_pve3 = self.site.proxmox.version == Some(ProxmoxVersion::Pve3);
        if is_pve3 || self.site.disks.system_volume_gib.is_some() {
            return otherwise.to_owned();
        }
        format!("set install.filesystem {assignment}, or {otherwise}")
    }

    fn check_no_lvm_keys(&self) {
        for (name, _) in &self.site.install.sizes {
            if name != "hdsize" {
                self.findings.report_problem(
                    &format!("install.{name}"),
                    "this is a size in LVM, and a system on ZFS has neither LVM nor swap",
                    "remove the key",
                );
            }
        }
        if self.site.disks.system_volume_gib.is_some() {
            self.findings.report_problem(
                "disks.system_volume_gib",
                "the volume needs LVM, which a system disk with ZFS does not have",
                "remove the key and give each server a data disk, or set install.filesystem = \"ext4\"",
            );
        }
    }

    pub(super) fn check_zfs_pool(&self) {
        let site = self.site;
        let is_beside_ceph = site.disks.zfs_pool.is_some() && site.ceph.enable;
        if !is_beside_ceph && !site.disks.zfs_match.is_empty() {
            let problem = "it is only for a site with both Ceph and disks.zfs_pool";
            self.findings
                .report_problem("disks.zfs_match", problem, "use disks.match");
        }
        if site.disks.zfs_pool.is_none() {
            return;
        }

        let conflicts = [
            (site.moosefs.enable, "set enable = false in [moosefs]"),
            (
                is_beside_ceph && (site.disks.models.is_empty() || site.disks.zfs_match.is_empty()),
                "name its disks in disks.zfs_match and Ceph's in disks.match, such as [\"type=ssd\"]",
            ),
            (!site.disks.enable, "remove disks.enable"),
            (
                site.disks.system_volume_gib.is_some(),
                "remove disks.system_volume_gib",
            ),
        ];
        for (_, fix) in conflicts.into_iter().filter(|(applies, _)| *applies) {
            let problem = "the pool needs whole data disks for itself";
            self.findings.report_problem("disks.zfs_pool", problem, fix);
        }
        self.check_name_is_free(site.zfs_storage(), "the ZFS pools");
    }

    fn check_name_is_free(&self, name: &str, place: &str) {
        let storage = self.site.storage.iter().position(|it| it.name == name);
        let nas = self.site.nas.iter().position(|it| it.name == name);
        for (table, index) in [("storage", storage), ("nas", nas)] {
            if let Some(index) = index {
                self.findings.report_problem(
                    &format!("{table}[{index}].name"),
                    format!("the storage on {place} is named {name}"),
                    "choose another name",
                );
            }
        }
    }

    /// A key that fits only one disk comes twice for a mirror, and otherwise once.
    fn check_second_disk(&self, section: &str, filter: &DiskFilter, is_mirror: bool) {
        if is_mirror
            && filter
                .id_serial
                .as_ref()
                .is_some_and(|it| !values::is_disk_pattern(it))
        {
            self.findings.report_problem(
                &format!("{section}.id_serial"),
                "this names one disk, and a mirror needs two",
                "give a pattern that fits both, or name them as serial and second_serial",
            );
        }
        for (name, first, second) in [
            ("path", &filter.path, &filter.second_path),
            ("serial", &filter.serial, &filter.second_serial),
            ("wwn", &filter.wwn, &filter.second_wwn),
        ] {
            let first_key = format!("{section}.{name}");
            let second_key = format!("{section}.second_{name}");
            if self.findings.has_any_error(&[&first_key, &second_key]) {
                continue;
            }

            match (first, second) {
                (_, Some(_)) if !is_mirror => self.findings.report_problem(
                    &second_key,
                    "only a mirror has a second disk",
                    self.zfs_or("= \"zfs-mirror\"", "remove the key"),
                ),
                (_, Some(_)) if first.is_none() || first == second => self.findings.report_problem(
                    &second_key,
                    "this names one disk, and a mirror needs two",
                    format!("name the other one as {name}"),
                ),
                (Some(value), None) if is_mirror && !values::is_disk_pattern(value) => {
                    self.findings.report_problem(
                        &first_key,
                        "this names one disk, and a mirror needs two",
                        format!("name the other one as second_{name}"),
                    );
                }
                _ => {}
            }
        }
    }
}
