//! The storages that the site wants, and what must change in `storage.cfg` to have them.

use std::collections::{BTreeMap, BTreeSet};

use cias_host::runner::Command;
use cias_platform::pmxcfs::STORAGE_CFG;
use cias_platform::storage::{self, KEEP_ALL, NFS_TYPE, Properties, Storage, StorageApi};
use cias_platform::zfs;
use cias_site::Site;
use cias_site::zfs_pool::ZFS_POOL;
use serde::{Deserialize, Serialize};

use super::limits::{self, LimitHistory, LimitOwner, OtherLimits};
use crate::backup::schedule::BackupStorages;

/// The directory that Proxmox VE has on every node.
const LOCAL_STORAGE: &str = "local";

/// The storage for guests on `MooseFS`.
pub const GUEST_STORAGE: &str = "a_mfs";
pub(crate) const GUEST_STORAGE_DIR: &str = "/mnt/mfs/a";

/// The content types that every release has given to [`GUEST_STORAGE`].
pub(crate) const GUEST_STORAGE_CONTENT: &str = "images,iso,vztmpl,backup";

/// The storage for all backups of a cluster that has neither `MooseFS` nor `backup.storage`. `local`
/// takes none on Proxmox VE 3.2.
pub const LOCAL_BACKUP_STORAGE: &str = "cias-backup";

/// The directory of [`LOCAL_BACKUP_STORAGE`], on each node's system disk.
pub(crate) const LOCAL_BACKUP_DIR: &str = "/var/lib/vz/cias-backup";

/// A storage that the site wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedStorage {
    pub id: String,
    /// `dir`, `nfs` or `zfspool`.
    pub kind: &'static str,
    /// Properties that cannot be changed once the storage is defined.
    pub(crate) fixed: Properties,
    /// Properties that can be changed.
    pub(crate) changeable: Properties,
    /// Properties that are set only when the storage is defined. They override `changeable`.
    pub(crate) initial: Properties,
}

impl WantedStorage {
    /// The properties whose changes are followed.
    fn as_applied(&self) -> AppliedProperties {
        let all = self.fixed.iter().chain(&self.changeable);
        all.map(|(name, value)| ((*name).to_owned(), value.clone()))
            .collect()
    }
}

type AppliedProperties = BTreeMap<String, String>;

/// What the site wanted when its storages were last defined.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedStorages {
    pub(crate) storages: BTreeMap<String, AppliedProperties>,
    has_gateway: bool,
    /// See [`crate::migrations::plan_image_defaults`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_image_defaults: bool,
    /// The `backup.retention` to which [`plan_limits`] has raised a storage, by its id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    retention: BTreeMap<String, String>,
    /// By the id of a storage for backups. Releases up to 0.5.0 do not know this.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) limits: BTreeMap<String, LimitOwner>,
}

impl AppliedStorages {
    pub(crate) fn new<'a>(
        storages: impl Iterator<Item = &'a WantedStorage>,
        has_gateway: bool,
    ) -> Self {
        Self {
            storages: storages
                .map(|storage| (storage.id.clone(), storage.as_applied()))
                .collect(),
            has_gateway,
            ..Self::default()
        }
    }

    pub(super) fn forget(&mut self, id: &str) {
        self.storages.remove(id);
    }

    /// A site that gets a gateway VM needs the storages for its disk and its backups again.
    pub(super) fn with_gateway(mut self, has_gateway: bool) -> Self {
        if has_gateway && !self.has_gateway {
            for id in [
                LOCAL_STORAGE,
                LOCAL_BACKUP_STORAGE,
                BackupStorages::SHARED.gateway,
            ] {
                self.storages.remove(id);
            }
        }
        Self {
            has_gateway,
            ..self
        }
    }
}

/// The storages of a site: two on `MooseFS`, if the cluster has it, the ZFS pools, and each NAS.
pub fn wanted_storages(api: &StorageApi, site: &Site, has_moosefs: bool) -> Vec<WantedStorage> {
    let shared_directory = |id: &str, path: &str, content: &str| WantedStorage {
        id: id.to_owned(),
        kind: "dir",
        fixed: vec![("path", path.to_owned())],
        changeable: [
            vec![("content", content.to_owned())],
            api.enforced_properties(),
            // Without this, each node would take the directory for a local one of its own.
            vec![("shared", "1".to_owned())],
        ]
        .concat(),
        initial: unlimited(api),
    };

    let mut wanted = Vec::new();
    if has_moosefs {
        let mut guests = shared_directory(GUEST_STORAGE, GUEST_STORAGE_DIR, GUEST_STORAGE_CONTENT);
        // The later content types stay out of the record, or a rollback would remove them.
        let content = [&[GUEST_STORAGE_CONTENT, "rootdir"], api.extra_content].concat();
        guests.initial.push(("content", content.join(",")));
        guests.initial.extend(api.thin_image_properties());
        wanted.push(guests);
        wanted.push(shared_directory("mfs-backup", "/mnt/mfs/backup", "backup"));
    }
    if site.disks.zfs_pool.is_some() {
        wanted.push(WantedStorage {
            id: site.zfs_storage().to_owned(),
            kind: zfs::STORAGE_TYPE,
            fixed: vec![("pool", ZFS_POOL.to_owned())],
            changeable: vec![("content", "images,rootdir".to_owned())],
            // A thick volume needs its size again for each snapshot, and replication makes those.
            initial: vec![("sparse", "1".to_owned())],
        });
    }
    wanted.extend(site.nas.iter().map(|nas| WantedStorage {
        id: nas.name.clone(),
        kind: NFS_TYPE,
        fixed: vec![
            ("server", nas.address.to_string()),
            ("export", format!("/{}", nas.name)),
        ],
        changeable: vec![("content", nas.content.join(","))],
        initial: Vec::new(),
    }));
    wanted
}

/// Our jobs have the limit for the archives: see [`super::limits`].
fn unlimited(api: &StorageApi) -> Properties {
    vec![(api.retention_property, api.retention(KEEP_ALL))]
}

/// What a cluster has for its backups if it lacks the storages on `MooseFS`.
pub(super) fn local_backup_storage(api: &StorageApi) -> WantedStorage {
    WantedStorage {
        id: LOCAL_BACKUP_STORAGE.to_owned(),
        kind: "dir",
        fixed: vec![("path", LOCAL_BACKUP_DIR.to_owned())],
        changeable: vec![("content", "backup".to_owned())],
        initial: unlimited(api),
    }
}

/// A change to `storage.cfg`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageAction {
    /// Define this storage.
    Add(WantedStorage),
    /// Set these properties of the storage with that id.
    Set(String, Properties),
}

impl StorageAction {
    /// Describes the action for the plan.
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Add(wanted) => format!(
                "define the storage {} ({}, {})",
                wanted.id,
                wanted.kind,
                describe_properties(&wanted.fixed)
            ),
            Self::Set(id, values) => {
                format!("set {} of the storage {id}", describe_properties(values))
            }
        }
    }

    /// The calls of `pvesm` that carry this action out.
    pub(crate) fn commands(&self, api: &StorageApi) -> Vec<Command> {
        match self {
            Self::Add(wanted) => {
                let mut properties = [wanted.fixed.as_slice(), &wanted.changeable].concat();
                for (name, value) in &wanted.initial {
                    match properties.iter_mut().find(|(other, _)| other == name) {
                        Some((_, overridden)) => overridden.clone_from(value),
                        None => properties.push((name, value.clone())),
                    }
                }
                storage::add(api, &wanted.id, wanted.kind, &properties)
            }
            Self::Set(id, values) => vec![storage::set(id, values)],
        }
    }
}

fn describe_properties(properties: &[(&str, String)]) -> String {
    let pairs: Vec<String> = properties
        .iter()
        .map(|(name, value)| format!("{name} {value}"))
        .collect();
    pairs.join(", ")
}

#[derive(Debug, Default)]
pub struct StoragePlan {
    pub actions: Vec<StorageAction>,
    /// What only a person can fix.
    pub warnings: Vec<String>,
    /// The record once the actions are done.
    pub(crate) applied: AppliedStorages,
}

/// Plans what has changed in the `wanted` storages since they were `applied`.
pub fn plan_storages(
    found: &BTreeMap<String, Storage>,
    applied: &AppliedStorages,
    wanted: Vec<WantedStorage>,
) -> StoragePlan {
    let mut plan = StoragePlan::default();
    plan.applied.has_gateway = applied.has_gateway;
    for wanted in wanted {
        let id = wanted.id.clone();
        let old = applied.storages.get(&id);
        let new = wanted.as_applied();

        if let Some(storage) = found.get(&id) {
            if let Some(warning) = fixed_mismatch(storage, &wanted) {
                // Left out of the record, the storage is defined once the other one is removed.
                if old != Some(&new) {
                    plan.warnings.push(warning);
                    continue;
                }
            } else {
                plan_properties(storage, old, &wanted, &mut plan);
            }
        } else if old.is_none_or(|old| wanted.kind == NFS_TYPE && *old != new) {
            plan.actions.push(StorageAction::Add(wanted));
        }
        plan.applied.storages.insert(id, new);
    }
    plan
}

/// Records who owns the limit of each storage for our backups. `target` is that of the guests' job.
///
/// A manual backup prunes by a limit that the administrator has given to `target`, so that is raised
/// to `backup.retention`. This happens once for each value, and never lowers it.
pub(super) fn plan_limits(
    api: &StorageApi,
    site: &Site,
    target: &str,
    found: &BTreeMap<String, Storage>,
    others: &OtherLimits,
    applied: &AppliedStorages,
    plan: &mut StoragePlan,
) {
    let property = api.retention_property;
    plan.applied.limits.clone_from(&applied.limits);

    let shared = BackupStorages::SHARED;
    for id in BTreeSet::from([shared.guests, shared.gateway, LOCAL_BACKUP_STORAGE, target]) {
        let added = plan.actions.iter().find_map(|action| match action {
            StorageAction::Add(wanted) if wanted.id == id => Some(&wanted.initial),
            _ => None,
        });
        let own_limit = match (added, found.get(id)) {
            (Some(initial), _) => initial
                .iter()
                .find_map(|(name, value)| (*name == property).then_some(value)),
            (None, Some(storage)) => storage.properties.get(property),
            (None, None) => {
                // A storage that is made again by hand is not raised once more.
                if let Some(rules) = applied.retention.get(id) {
                    plan.applied.retention.insert(id.to_owned(), rules.clone());
                }
                continue;
            }
        };
        let limit = own_limit
            .cloned()
            .or_else(|| limits::of_node(api, others.vzdump_conf));
        let history = LimitHistory {
            id,
            limit: limit.as_ref(),
            raised_to: applied.retention.get(id),
            is_new: added.is_some() || !applied.storages.contains_key(id),
            has_default_jobs: others.are_default(api, id),
        };
        let is_declared = site
            .storage
            .iter()
            .any(|entry| entry.name == id && entry.options.contains_key(property));
        let owner = match applied.limits.get(id) {
            _ if is_declared => LimitOwner::Administrator,
            Some(LimitOwner::Unknown) if added.is_none() && limit.is_some() => {
                LimitOwner::Administrator
            }
            Some(owner) if added.is_none() => *owner,
            _ => history.owner(api),
        };
        plan.applied.limits.insert(id.to_owned(), owner);

        let Some(rules) = &site.backup.retention else {
            continue;
        };
        if id != target || is_declared || owner == LimitOwner::Unknown {
            continue;
        }
        if owner != LimitOwner::Inherited
            && (added.is_some() || history.raised_to != Some(rules))
            && let Some(raised) = api.raised_retention(limit.as_deref(), rules)
        {
            plan.actions
                .push(StorageAction::Set(id.to_owned(), vec![(property, raised)]));
        }
        plan.applied.retention.insert(id.to_owned(), rules.clone());
    }
}

fn plan_properties(
    storage: &Storage,
    old: Option<&AppliedProperties>,
    wanted: &WantedStorage,
    plan: &mut StoragePlan,
) {
    let id = &wanted.id;
    let mut changed = Vec::new();
    for (name, value) in &wanted.changeable {
        let found = storage.properties.get(*name);
        let old_value = old.and_then(|old| old.get(*name));
        if old_value == Some(value) {
            if *name != "content" && !is_same_value(found, value) {
                plan.warnings.push(format!(
                    "the storage {id} is on MooseFS, and not safe without `{name}`: `pvesm set {id} -{name} {value}` sets it again"
                ));
            }
            continue;
        }

        let value = if *name == "content" {
            merged_content(found, old_value, value)
        } else {
            value.clone()
        };
        if !is_same_value(found, &value) {
            changed.push((*name, value));
        }
    }
    if !changed.is_empty() {
        plan.actions.push(StorageAction::Set(id.clone(), changed));
    }
}

/// The storage `local` with disk images, which the gateway VM and restored guests need. A `local`
/// that is not in the file has Proxmox VE's default, which includes them.
pub(super) fn local_with_images(found: &BTreeMap<String, Storage>) -> Option<WantedStorage> {
    let has_content = found.get(LOCAL_STORAGE)?.properties.contains_key("content");
    has_content.then(|| WantedStorage {
        id: LOCAL_STORAGE.to_owned(),
        kind: "dir",
        fixed: Vec::new(),
        changeable: vec![("content", "images".to_owned())],
        initial: Vec::new(),
    })
}

/// The content types `found`, with those added and removed in which `new` differs from `old`.
pub fn merged_content(found: Option<&String>, old: Option<&String>, new: &str) -> String {
    let found = found.map_or_default(|list| content_types(list));
    let old = old.map_or_default(|list| content_types(list));
    let new = content_types(new);

    let ours = new
        .iter()
        .filter(|name| found.contains(name) || !old.contains(name));
    let others = found
        .iter()
        .filter(|name| !new.contains(name) && !old.contains(name));
    let types: Vec<&str> = ours.chain(others).copied().collect();
    if types.is_empty() {
        return "none".to_owned();
    }
    types.join(",")
}

/// The types in `list`, without `none`, which Proxmox VE refuses beside others.
fn content_types(list: &str) -> Vec<&str> {
    list.split(',')
        .map(str::trim)
        .filter(|name| !["", "none"].contains(name))
        .collect()
}

/// A warning for each NAS that is defined but disabled: by a person, or because the power failed
/// before it was enabled.
pub(crate) fn disabled_nas_warnings(found: &BTreeMap<String, Storage>, site: &Site) -> Vec<String> {
    site.nas
        .iter()
        .map(|nas| &nas.name)
        .filter(|id| {
            found
                .get(*id)
                .is_some_and(|storage| storage.has_flag("disable"))
        })
        .map(|id| format!("the storage {id} is disabled: `pvesm set {id} -disable 0` has it used"))
        .collect()
}

/// A warning if the type or a fixed property of `storage` is not as wanted.
pub(crate) fn fixed_mismatch(storage: &Storage, wanted: &WantedStorage) -> Option<String> {
    let id = &wanted.id;
    let remedy = "it is left alone; `pvesm remove` takes it away without any data, and then `cias run` defines it";
    if storage.kind != wanted.kind {
        return Some(format!(
            "{STORAGE_CFG}: {id}: found the type {}, wanted {}: {remedy}",
            storage.kind, wanted.kind
        ));
    }

    for (name, value) in &wanted.fixed {
        let found = storage.property(name).unwrap_or("nothing");
        if found != value {
            return Some(format!(
                "{STORAGE_CFG}: {id}: {name}: found {found}, wanted {value}: {remedy}"
            ));
        }
    }
    None
}

/// Whether two values are equal. Lists are compared as sets, and a property without a value is 1.
pub fn is_same_value(found: Option<&String>, wanted: &str) -> bool {
    let words = |text: &str| -> BTreeSet<String> {
        text.split(',').map(|word| word.trim().to_owned()).collect()
    };
    found.is_some_and(|found| {
        let found = if found.is_empty() { "1" } else { found };
        words(found) == words(wanted)
    })
}

#[cfg(test)]
mod tests {
    use cias_platform::storage::PVE3_STORAGES;
    use cias_platform::storage::parse_storage_cfg;
    use cias_site::from_text;
    use cias_site::testing::example;

    use super::*;

    const EXISTING_CFG: &str = "dir: local\n\tpath /var/lib/vz\n\tcontent images,iso,vztmpl,rootdir\n\tmaxfiles 0\n\n\
                         dir: a_mfs\n\tmaxfiles 1\n\tshared\n\tpath /mnt/mfs/a\n\tcontent iso,images,backup,vztmpl\n\n\
                         dir: mfs-backup\n\tpath /mnt/mfs/backup\n\tcontent backup\n\tshared 1\n\tmaxfiles 5\n";

    fn site() -> Site {
        from_text(&format!(
            "{}[[nas]]\nname = \"nas-1\"\naddress = \"10.253.1.1\"\n",
            example()
        ))
        .unwrap()
    }

    fn planned_calls(found: &str) -> (Vec<String>, Vec<String>) {
        let StoragePlan {
            actions, warnings, ..
        } = plan_storages(
            &parse_storage_cfg(found),
            &AppliedStorages::default(),
            wanted_storages(&PVE3_STORAGES, &site(), true),
        );
        (
            actions
                .iter()
                .flat_map(|action| action.commands(&PVE3_STORAGES))
                .map(|command| command.arguments().join(" "))
                .collect(),
            warnings,
        )
    }

    #[test]
    fn sections_are_read_as_proxmox_ve_reads_them() {
        let found = parse_storage_cfg(&format!(
            "# a comment\n{EXISTING_CFG}\nnfs: x\n  server 10.1.1.1\nrubbish\n\tlost 1\n"
        ));
        let ids: Vec<&str> = found.keys().map(String::as_str).collect();
        assert_eq!(ids, ["a_mfs", "local", "mfs-backup", "x"]);
        assert_eq!(found["a_mfs"].properties["shared"], "");
        assert_eq!(
            (found["x"].kind.as_str(), found["x"].properties.len()),
            ("nfs", 1)
        );
        assert_eq!(parse_storage_cfg(""), BTreeMap::new());
    }

    #[test]
    fn what_is_missing_is_defined_and_what_is_there_in_another_order_is_left_alone() {
        let nas = [
            "add nas-1 -type nfs -server 10.253.1.1 -export /nas-1 -content backup,iso,vztmpl -disable 1",
            "set nas-1 -disable 0",
        ];
        assert_eq!(
            planned_calls(EXISTING_CFG),
            (nas.map(str::to_owned).to_vec(), Vec::new())
        );
        let (all, warnings) = planned_calls("");
        assert_eq!(
            all,
            [
                "add a_mfs -type dir -path /mnt/mfs/a -content images,iso,vztmpl,backup,rootdir -shared 1 -maxfiles 0",
                "add mfs-backup -type dir -path /mnt/mfs/backup -content backup -shared 1 -maxfiles 0",
                nas[0],
                nas[1]
            ]
        );
        assert_eq!(warnings, [""; 0]);
        assert_eq!(
            wanted_storages(&PVE3_STORAGES, &site(), false).len(),
            1,
            "without MooseFS there is no directory to name"
        );
    }

    #[test]
    fn a_backup_limit_that_a_person_has_changed_stays() {
        for limit in ["\tmaxfiles 3\n", "\tmaxfiles 0\n", ""] {
            let changed = EXISTING_CFG.replace("\tmaxfiles 1\n", limit);
            assert_eq!(planned_calls(&changed), planned_calls(EXISTING_CFG));
        }
    }

    #[test]
    fn changeable_properties_are_set_and_fixed_ones_are_reported() {
        let (set, _) = planned_calls(&EXISTING_CFG.replace("\tshared\n", ""));
        assert_eq!(set[0], "set a_mfs -shared 1");
        for (from, to, wanted) in [
            (
                "path /mnt/mfs/a",
                "path /srv/a",
                "a_mfs: path: found /srv/a, wanted /mnt/mfs/a: ",
            ),
            (
                "\tpath /mnt/mfs/a\n",
                "",
                "a_mfs: path: found nothing, wanted /mnt/mfs/a: ",
            ),
            (
                "dir: a_mfs",
                "nfs: a_mfs",
                "a_mfs: found the type nfs, wanted dir: ",
            ),
        ] {
            let (actions, warnings) = planned_calls(&EXISTING_CFG.replace(from, to));
            assert_eq!((actions.len(), warnings.len()), (2, 1), "{actions:?}");
            assert!(
                warnings[0].contains(wanted) && warnings[0].contains("pvesm remove"),
                "{warnings:?}"
            );
        }
    }

    #[test]
    fn content_types_that_a_person_has_added_stay() {
        for (content, wanted) in [
            ("iso,images,rootdir,backup,vztmpl", None),
            (
                "rootdir,images",
                Some("set a_mfs -content images,iso,vztmpl,backup,rootdir"),
            ),
            ("none", Some("set a_mfs -content images,iso,vztmpl,backup")),
        ] {
            let (calls, _) =
                planned_calls(&EXISTING_CFG.replace("iso,images,backup,vztmpl", content));
            assert_eq!(
                calls
                    .iter()
                    .map(String::as_str)
                    .find(|call| call.contains("a_mfs")),
                wanted
            );
        }
    }

    #[test]
    fn a_disabled_nas_is_reported() {
        let nas = "nfs: nas-1\n\tserver 10.253.1.1\n\texport /nas-1\n\tcontent iso,backup,vztmpl\n";
        let off = format!("{nas}\tdisable\n");
        assert_eq!(
            disabled_nas_warnings(&parse_storage_cfg(nas), &site()),
            Vec::<String>::new()
        );
        assert!(
            disabled_nas_warnings(&parse_storage_cfg(&off), &site())[0]
                .contains("`pvesm set nas-1 -disable 0`")
        );
        assert!(
            !planned_calls(&format!("{EXISTING_CFG}\n{off}"))
                .0
                .iter()
                .any(|line| line.contains("nas-1"))
        );
    }

    #[test]
    fn a_limit_is_raised_to_the_retention_and_never_lowered() {
        let pve3: &StorageApi = &storage::PVE3_STORAGES;
        let pve9: &StorageApi = &storage::PVE9_STORAGES;
        for (api, current, rules, wanted) in [
            (pve3, None, "keep-last=7", Some("7")),
            (pve3, Some("9"), "keep-last=7", None),
            (pve3, Some("0"), "keep-last=7", None),
            (pve9, None, "keep-last=7", None),
            (pve9, Some("keep-all=1"), "keep-last=7", None),
            (pve9, Some("keep-last=0"), "keep-last=7", None),
            (pve9, Some("keep-last=9"), "keep-last=7", None),
            (pve9, Some("keep-last=1"), "keep-all=1", Some("keep-all=1")),
            (
                pve9,
                Some("keep-all=0,keep-last=1,keep-yearly=2"),
                "keep-last=3,keep-daily=7",
                Some("keep-daily=7,keep-last=3,keep-yearly=2"),
            ),
        ] {
            assert_eq!(
                api.raised_retention(current, rules).as_deref(),
                wanted,
                "{current:?} {rules}"
            );
        }
    }
}
