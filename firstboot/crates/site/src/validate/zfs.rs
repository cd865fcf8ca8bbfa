//! Checks `install.filesystem` and `disks.zfs_pool` against the keys that need ZFS, or that ZFS
//! cannot work with.

use super::SiteValidator;
use crate::zfs_pool::ZFS_POOL;
use crate::{DiskFilter, ProxmoxVersion, values};

/// The storage that Proxmox's installer defines on ZFS. Other sites may use the name.
const STOCK_STORAGE: &str = "local-zfs";

impl SiteValidator<'_> {
    pub(super) fn check_zfs(&self) {
        if self.findings.has_error("install.filesystem") {
            return;
        }
        for (section, filter) in self.site.disk_filters() {
            self.check_second_disk(&section, filter);
        }

        let install = &self.site.install;
        if install.filesystem.is_zfs() {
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
        if site.disks.zfs_pool.is_none() {
            return;
        }

        let conflicts = [
            (site.moosefs.enable, "set enable = false in [moosefs]"),
            (site.ceph.enable, "set enable = false in [ceph]"),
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
        self.check_name_is_free(ZFS_POOL, "the ZFS pools");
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
    fn check_second_disk(&self, section: &str, filter: &DiskFilter) {
        let is_mirror = self.site.install.filesystem.is_mirror();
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
