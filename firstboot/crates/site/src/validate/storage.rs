//! Checks `[[storage]]` against the other storages, its secrets and the backup job.

use std::collections::BTreeSet;

use super::SiteValidator;
use crate::storage::StorageConfig;

/// The storages of the installer, and those that CIAS defines by itself.
const RESERVED_NAMES: [&str; 5] = ["local", "local-lvm", "a_mfs", "mfs-backup", "cias-backup"];

impl SiteValidator<'_> {
    pub(super) fn check_storages(&self) {
        let mut taken = BTreeSet::from(RESERVED_NAMES);
        if self.site.ceph.enable {
            taken.insert(crate::ceph::POOL);
        }
        if self.site.ceph.cephfs {
            taken.insert(crate::ceph::FILE_SYSTEM);
        }
        taken.extend(self.site.nas.iter().map(|nas| nas.name.as_str()));
        for (index, storage) in self.site.storage.iter().enumerate() {
            let path = format!("storage[{index}]");
            if self.findings.has_error(&path) {
                continue;
            }
            let key = format!("{path}.name");
            if taken.contains(storage.name.as_str()) {
                self.findings.report_problem(
                    &key,
                    format!("another storage is named {}", storage.name),
                    "choose another name",
                );
            }
            taken.insert(storage.name.as_str());
            self.check_storage_secret(&key, storage);
            self.warn_about_missing_realm(&path, storage);
        }

        if self.findings.has_any_error(&["storage", "nas"]) {
            return;
        }
        for name in self.site.secrets.storage.keys() {
            if !self.site.storage.iter().any(|it| it.name == *name) {
                let sentence =
                    format!("no [[storage]] is called {name}, so its secret is not used");
                self.findings.warn("site.secrets.storage", &sentence);
            }
        }
        self.check_backup_storage();
    }

    fn warn_about_missing_realm(&self, path: &str, storage: &StorageConfig) {
        let user = storage.options.get("username");
        if storage.kind == "pbs" && user.is_some_and(|user| !user.contains('@')) {
            let sentence = "the Proxmox Backup Server will refuse this login: name the user with \
                            its realm, such as backup@pbs";
            self.findings.warn(&format!("{path}.username"), sentence);
        }
    }

    fn check_storage_secret(&self, key: &str, storage: &StorageConfig) {
        let StorageConfig {
            name,
            kind,
            options,
        } = storage;
        let secrets = &self.site.secrets;
        if secrets.is_placeholder {
            return;
        }

        let has_login = kind == "pbs" || options.contains_key("username");
        let needed = storage.secret_option();
        match secrets.storage.get(name) {
            None if needed == Some("password") && has_login => self.findings.report_problem(
                key,
                format!("there is no password for {name}"),
                format!(
                    "add a table [[site.secrets.storage]] with name = {name:?} and its \
                         password"
                ),
            ),
            Some(secret) if needed != Some(secret.option) => self.findings.report_problem(
                key,
                format!("the type {kind} takes no {}", secret.option),
                format!("remove the entry for {name} from site.secrets.storage"),
            ),
            Some(_) if kind == "cifs" && !has_login => {
                self.report_half_of_pair(key, &format!("{name} has a password, but no username"));
            }
            _ => {}
        }
    }

    fn check_backup_storage(&self) {
        let key = "backup.storage";
        let site = self.site;
        let Some(name) = &site.backup.storage else {
            // ONLY-FOR-0.5.0: it would not start with such a file after `cias upgrade --back`.
            let takes_retention = site.moosefs.enable || self.findings.has_error(key);
            if site.backup.retention.is_some() && !takes_retention {
                self.findings.report_problem(
                    "backup.retention",
                    "without MooseFS, the job to the system disks keeps two archives",
                    "set backup.storage too",
                );
            }
            return;
        };

        let declared = site.storage.iter().find(|it| it.name == *name);
        let nas = site.nas.iter().find(|it| it.name == *name);
        if !declared.is_some_and(StorageConfig::takes_backups)
            && !nas.is_some_and(|nas| nas.content.iter().any(|it| it == "backup"))
        {
            let wanted = "the name of a [[storage]] or [[nas]] that has \"backup\" in its content";
            self.findings.report(key, format!("{name:?}"), wanted);
            return;
        }

        let Some(storage) = declared else { return };
        let option = |name: &str| storage.options.get(name).map_or("", String::as_str);
        if option("content-dirs").contains("backup=") {
            self.findings.report_problem(
                key,
                format!("content-dirs of {name} moves the backups"),
                "keep them in `dump`, where restores look",
            );
        }
        if !option("path").is_empty() && option("shared") != "1" {
            let sentence =
                "this storage is not shared, so no other node can restore the guests of a dead one";
            self.findings.warn(key, sentence);
        }
        if !option("nodes").is_empty() {
            let sentence =
                "only some nodes have this storage, so the guests of the others get no backup";
            self.findings.warn(key, sentence);
        }
    }
}
