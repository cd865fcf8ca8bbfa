//! Plans the calls of `pvesm` for one `[[storage]]`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_platform::guests::config::read_storages;
use cias_platform::pmxcfs::cias::DECLARED_STORAGES;
use cias_platform::storage::{self, Storage, StorageApi};
use cias_site::Site;
use cias_site::storage::{StorageConfig, StorageSecret};
use cias_storage::definitions::config::{is_same_value, merged_content};
use serde::{Deserialize, Serialize};

use super::{AppliedEntry, EntryAction, EntryPlan, secret_checksum};

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct AppliedStorage {
    kind: String,
    options: BTreeMap<String, String>,
    secret_checksum: Option<String>,
    /// Tells a storage that is not yet enabled from one that the administrator has disabled.
    is_being_added: bool,
}

impl AppliedEntry for AppliedStorage {
    const STEP_NAME: &'static str = "define the site's own storages";
    const RECORD: &'static str = DECLARED_STORAGES;
    const NOUN: &'static str = "storage";

    fn names(site: &Site) -> Vec<String> {
        site.storage.iter().map(|it| it.name.clone()).collect()
    }

    fn plan(
        root: &Sysroot,
        site: &Site,
        name: &str,
        old: Option<&Self>,
    ) -> Result<EntryPlan<Self>> {
        let Some(entry) = site.storage.iter().find(|it| it.name == name) else {
            // The storage stays, because guests may have disks on it.
            return Ok(Ok(vec![EntryAction::Record(None)]));
        };
        let planner = StoragePlanner::new(storage::of(root), site, entry)?;
        Ok(planner.plan(read_storages(root)?.get(name), old))
    }
}

struct StoragePlanner<'a> {
    api: &'a StorageApi,
    entry: &'a StorageConfig,
    secret: Option<&'a StorageSecret>,
    new: AppliedStorage,
}

impl<'a> StoragePlanner<'a> {
    fn new(api: &'a StorageApi, site: &'a Site, entry: &'a StorageConfig) -> Result<Self> {
        let secret = site.secrets.storage.get(&entry.name);
        let new = AppliedStorage {
            kind: entry.kind.clone(),
            options: entry.options.clone(),
            secret_checksum: secret
                .map(|it| secret_checksum(site, &it.value))
                .transpose()?,
            is_being_added: false,
        };
        Ok(Self {
            api,
            entry,
            secret,
            new,
        })
    }

    fn plan(
        &self,
        found: Option<&Storage>,
        old: Option<&AppliedStorage>,
    ) -> EntryPlan<AppliedStorage> {
        let mut actions = match (found, old) {
            (_, Some(old)) if *old == self.new => return Ok(Vec::new()),
            (None, _) => self.add(),
            (Some(found), None) => {
                let options: Vec<&str> = self.new.options.keys().map(String::as_str).collect();
                self.require_same(found, &options)?;
                Vec::new()
            }
            (Some(found), Some(old)) => {
                self.require_same(found, &[])?;
                self.change(found, old)?
            }
        };
        actions.push(EntryAction::Record(Some(self.new.clone())));
        Ok(actions)
    }

    /// `pvesm` contacts a storage when it is added, unless it is disabled, but not when it is enabled.
    fn add(&self) -> Vec<EntryAction<AppliedStorage>> {
        let StorageConfig {
            name,
            kind,
            options,
        } = self.entry;
        let properties: Vec<_> = options
            .iter()
            .map(|(key, value)| (key.as_str(), value.clone()))
            .collect();
        let add = storage::add_disabled(self.api, name, kind, &properties);
        vec![
            EntryAction::Record(Some(AppliedStorage {
                is_being_added: true,
                ..self.new.clone()
            })),
            EntryAction::run(storage::with_secret(add, self.secret)),
            EntryAction::run(storage::enable(name)),
        ]
    }

    /// Fails unless `found` has the entry's type, location and further `options`.
    fn require_same(&self, found: &Storage, options: &[&str]) -> Result<(), String> {
        let conflict = |option: &str, found: &str, wanted: &str| {
            Err(format!(
                "its {option} is {found}, and {wanted} in the site file; correct or rename the entry, or run `pvesm remove {}`, which deletes no data",
                self.entry.name
            ))
        };
        if found.kind != self.new.kind {
            return conflict("type", &found.kind, &self.new.kind);
        }

        let location: Vec<&str> = self.entry.location_options().collect();
        for &option in location.iter().chain(options) {
            let values = [&found.properties, &self.new.options].map(|all| all.get(option));
            if !has_value(values[0], values[1]) {
                let [found, wanted] = values.map(|it| it.map_or("not set", String::as_str));
                return conflict(option, found, wanted);
            }
        }
        Ok(())
    }

    /// Sets only the options that have changed in the site file.
    fn change(&self, found: &Storage, old: &AppliedStorage) -> EntryPlan<AppliedStorage> {
        let name = &self.entry.name;
        let mut changes = Vec::new();
        let mut removed = Vec::new();
        let options: BTreeSet<&String> =
            old.options.keys().chain(self.new.options.keys()).collect();
        for option in options {
            let [current, before, wanted] =
                [&found.properties, &old.options, &self.new.options].map(|all| all.get(option));
            match wanted {
                _ if wanted == before || has_value(current, wanted) => {}
                Some(types) if option == "content" => {
                    changes.push(("content", merged_content(current, before, types)));
                }
                Some(value) => changes.push((option.as_str(), value.clone())),
                None => removed.push(option.as_str()),
            }
        }

        if !removed.is_empty() {
            let removed = removed.join(",");
            if !self.api.can_delete_properties {
                return Err(format!(
                    "this release's pvesm cannot unset {removed}; keep the key, or take it out of storage.cfg first"
                ));
            }
            changes.push(("delete", removed));
        }
        if old.is_being_added {
            changes.push(("disable", "0".to_owned()));
        }

        let secret = self
            .secret
            .filter(|_| old.secret_checksum != self.new.secret_checksum);
        if changes.is_empty() && secret.is_none() {
            return Ok(Vec::new());
        }
        let set = storage::with_secret(storage::set(name, &changes), secret);
        Ok(vec![EntryAction::run(set)])
    }
}

fn has_value(found: Option<&String>, wanted: Option<&String>) -> bool {
    wanted.map_or(found.is_none(), |wanted| is_same_value(found, wanted))
}

#[cfg(test)]
mod tests {
    use cias_platform::storage::{PVE3_STORAGES, PVE9_STORAGES, parse_storage_cfg};
    use cias_site::testing::example_with;

    use super::*;
    use crate::provision::declared::summary;

    const ENTRY: &str = "[[storage]]\nname = 'nas'\ntype = 'nfs'\nserver = '192.0.2.5'\n\
                         export = '/e'\ncontent = ['iso']\noptions = 'vers=3'\n";
    const DEFINED: &str =
        "nfs: nas\n\tserver 192.0.2.5\n\texport /e\n\tcontent iso\n\toptions vers=3\n";
    const EDITED: &str = "nfs: nas\n\tdisable\n\tserver 192.0.2.5\n\texport /e\n\
                          \tcontent iso,images\n\toptions vers=4\n";

    fn plan(api: &StorageApi, found: &str, old: Option<&str>, new: &str) -> String {
        let old = old.map(example_with).map(|site| {
            StoragePlanner::new(api, &site, &site.storage[0])
                .unwrap()
                .new
        });
        let site = example_with(new);
        let planner = StoragePlanner::new(api, &site, &site.storage[0]).unwrap();
        summary(planner.plan(parse_storage_cfg(found).get("nas"), old.as_ref()))
    }

    #[test]
    fn a_new_storage_is_added_without_being_contacted() {
        assert_eq!(
            plan(&PVE3_STORAGES, "", None, ENTRY),
            "record; execute `pvesm add nas -type nfs -content iso -export /e -options vers=3 \
             -server 192.0.2.5 -disable 1`; execute `pvesm set nas -disable 0`; record"
        );
    }

    #[test]
    fn only_what_changes_in_the_site_file_is_set() {
        for (found, new, wanted) in [
            ("", ENTRY.to_owned(), ""),
            (EDITED, ENTRY.to_owned(), ""),
            (
                EDITED,
                ENTRY.replace("iso", "backup"),
                "execute `pvesm set nas -content backup,images`; record",
            ),
            (
                EDITED,
                ENTRY.replace("options", "#"),
                "execute `pvesm set nas -delete options`; record",
            ),
        ] {
            assert_eq!(plan(&PVE9_STORAGES, found, Some(ENTRY), &new), wanted);
        }
    }

    #[test]
    fn a_storage_is_neither_moved_nor_taken_from_the_administrator() {
        for (found, old, new, wanted) in [
            (DEFINED, None, ENTRY.to_owned(), "record"),
            (
                EDITED,
                None,
                ENTRY.to_owned(),
                "its content is iso,images, and iso in",
            ),
            ("dir: nas\n", None, ENTRY.to_owned(), "its type is dir"),
            (
                DEFINED,
                Some(ENTRY),
                ENTRY.replace("/e", "/f"),
                "its export is /e, and /f",
            ),
            (
                DEFINED,
                Some(ENTRY),
                ENTRY.replace("options", "#"),
                "this release's pvesm cannot",
            ),
        ] {
            let plan = plan(&PVE3_STORAGES, found, old, &new);
            assert!(
                plan.starts_with(wanted) && !plan.contains("; run"),
                "{plan}"
            );
        }
    }
}
