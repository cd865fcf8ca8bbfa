//! The files without which a guest does not start: its hook script, and its own settings for
//! cloud-init (docs/dev/facts-pve-9.md 7).

use std::collections::BTreeSet;

use anyhow::Result;
use cias_host::system::Sysroot;

use super::config;
use super::settings::GuestSettings;
use super::volume::{LOCAL_STORAGE_PATH, Storages, Volume, VolumeLocation, VolumeRole};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snippet {
    /// A volume id such as `local:snippets/hook.pl`.
    pub name: String,
    pub storage: String,
    /// Each node has a file of its own under that name, or none.
    pub is_local: bool,
    /// A live migration needs the hook script too.
    pub is_hook: bool,
}

/// The snippets of a guest with these `settings` and `volumes`.
pub(super) fn find(
    settings: &GuestSettings,
    volumes: &[Volume],
    storages: &Storages,
) -> Vec<Snippet> {
    let has_cloud_init = volumes.iter().any(|it| it.role == VolumeRole::CloudInit);
    let custom = settings.get("cicustom").filter(|_| has_cloud_init);
    let options = custom.unwrap_or_default().split(',');
    let hook = settings.get("hookscript");
    let names = options.filter_map(|it| it.rsplit('=').next()).chain(hook);

    let to_snippet = |name: &str| {
        let (storage, _) = name.split_once(':')?;
        let location = storages.get(storage).map(VolumeLocation::of);
        Some(Snippet {
            name: name.to_owned(),
            storage: storage.to_owned(),
            is_local: location.is_none_or(|it| it == VolumeLocation::Local),
            is_hook: hook == Some(name),
        })
    };
    names.filter_map(to_snippet).collect()
}

/// The volume ids of the snippets on this node's local storages.
pub fn list_local(root: &Sysroot) -> Result<BTreeSet<String>> {
    let mut storages = config::read_storages(root)?;
    storages.retain(|_, storage| VolumeLocation::of(storage) == VolumeLocation::Local);
    storages.entry("local".to_owned()).or_default();

    let mut names = BTreeSet::new();
    for (id, storage) in &storages {
        let Some(path) = storage
            .directory()
            .or((id == "local").then_some(LOCAL_STORAGE_PATH))
        else {
            continue;
        };
        let directory = storage.content_dir("snippets").unwrap_or("snippets");
        for file in root.try_list_dir(&format!("{path}/{directory}"))? {
            names.insert(format!("{id}:snippets/{file}"));
        }
    }
    Ok(names)
}
