//! A stand-in for `pvesm` (docs/dev/facts.md 19): add, set, remove and status of dir and nfs
//! storages.

pub mod activate;
pub mod config;
mod lock;
mod options;
pub mod schema;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use config::{Storage, StorageConfig};

use crate::args::Args;
use crate::etc_pve;
use crate::failure::die;
use crate::getopt;
use crate::host::Host;
use crate::platform::Platform;
use crate::pve9;

const STORAGE_CFG_PATH: &str = "/etc/pve/storage.cfg";

pub fn run(mut args: Args) -> Result<u8> {
    if !nix::unistd::geteuid().is_root() {
        bail!("please run as root");
    }

    let command = args.take_first().unwrap_or_default();
    if command == "help" {
        println!("{}", options::help());
        return Ok(0);
    }
    let Some(spec) = getopt::find_command(options::COMMANDS, &command) else {
        bail!("ERROR: unknown command '{command}'\n{}", options::help());
    };
    let (id, values) = options::parse_args(spec, &args.remaining)?;

    let host = Host::new();
    etc_pve::warn_unless_mounted(&host);
    if spec.name == "status" {
        print_status(&host);
        return Ok(0);
    }

    // A new storage is checked before anybody has to wait for the lock.
    let added = if spec.name == "add" {
        Some(new_storage(&id, values.clone())?)
    } else {
        None
    };
    let edited = lock::with_storage_lock(&host, || {
        let mut config = read_config(&host);
        match added {
            Some(storage) => add_storage(&host, &mut config, storage)?,
            None if spec.name == "set" => update_storage(&mut config, &id, values)?,
            // Removing a storage that does not exist is no error.
            None => config.0.retain(|storage| storage.id != id),
        }
        etc_pve::write(&host.path(STORAGE_CFG_PATH), config.render().as_bytes())
    })?;

    let action = match spec.name {
        "add" => "create",
        "set" => "update",
        _ => "delete",
    };
    edited.with_context(|| format!("{action} storage failed"))?;
    Ok(0)
}

/// A new storage from the options of `add`.
fn new_storage(id: &str, mut values: BTreeMap<String, String>) -> Result<Storage> {
    let name = values.remove("type").unwrap_or_default();
    let kind = schema::find_storage_type(&name)
        .with_context(|| format!("the stand-in of pvesm has no type {name}"))?;
    Storage::new(id, kind, values)
}

fn add_storage(host: &Host, config: &mut StorageConfig, storage: Storage) -> Result<()> {
    if config.get(&storage.id).is_some() {
        return Err(die(
            17,
            format!("storage ID '{}' already defined", storage.id),
        ));
    }
    // Activated at once, to find problems sooner.
    if activate::is_enabled(host, &storage) {
        activate::activate(host, &storage)?;
    }
    config.0.push(storage);
    Ok(())
}

fn update_storage(
    config: &mut StorageConfig,
    id: &str,
    values: BTreeMap<String, String>,
) -> Result<()> {
    let found = config.0.iter_mut().find(|storage| storage.id == id);
    let storage = found.ok_or_else(|| die(17, format!("storage '{id}' does not exists")))?;
    let kind = schema::find_storage_type(&storage.kind).context("a storage has a type")?;
    for (name, value) in values {
        if kind.fixed.contains(&name.as_str()) {
            bail!("can't change value of fixed parameter '{name}'");
        }
        let value = kind.decode_property(&name, &value)?;
        storage.values.insert(name, value);
    }
    Ok(())
}

/// One line for each storage that this node uses, in the order of their ids; each is activated
/// first.
fn print_status(host: &Host) {
    let config = read_config(host);
    let mut enabled: Vec<&Storage> = config
        .0
        .iter()
        .filter(|storage| activate::is_enabled(host, storage))
        .collect();
    enabled.sort_by_key(|storage| &storage.id);
    let width = enabled
        .iter()
        .map(|storage| storage.id.len())
        .max()
        .unwrap_or_default()
        + 1;

    for storage in enabled {
        let usage =
            activate::activate(host, storage).and_then(|()| activate::disk_usage(host, storage));
        let space = usage.unwrap_or_else(|error| {
            eprintln!("{error}");
            None
        });
        println!("{}", status_line(storage, space, width));
    }
}

/// A line of the status, with total, used and available bytes if the storage is active.
#[expect(
    clippy::cast_precision_loss,
    reason = "a percentage, computed as Proxmox does"
)]
fn status_line(storage: &Storage, space: Option<[u64; 3]>, width: usize) -> String {
    let [total, used, free] = space.unwrap_or_default();
    let percent = if used + free == 0 {
        100.0
    } else {
        0.5 + (used as f64 * 100.0) / (used + free) as f64
    };
    format!(
        "{:<width$} {:>5} {:1} {:15} {:15} {:15} {percent:.2}%",
        storage.id,
        storage.kind,
        u8::from(space.is_some()),
        total / 1024,
        used / 1024,
        free / 1024
    )
}

/// The directory of a storage.
fn storage_path(host: &Host, id: &str) -> Result<PathBuf> {
    let config = read_config(host);
    let storage = config
        .get(id)
        .with_context(|| format!("storage '{id}' does not exists"))?;
    Ok(host.path(storage.value("path")))
}

/// Creates a storage's directory and returns it. 3.2 does so even if nothing is mounted there.
pub fn create_storage_path(host: &Host, id: &str) -> Result<PathBuf> {
    if Platform::current() == Platform::Pve9 {
        return pve9::storage::activate_by_id(host, id);
    }
    let path = storage_path(host, id)?;
    activate::create_directory(&path)?;
    Ok(path)
}

/// How many archives of a guest vzdump of 3.2 keeps on a storage, unless it is told otherwise.
pub fn max_files_of(host: &Host, id: &str) -> String {
    let config = read_config(host);
    let limit = config.get(id).and_then(|it| it.values.get("maxfiles"));
    limit.map_or("1", String::as_str).to_owned()
}

/// The directory in which a storage keeps the private directories of containers.
pub fn container_directory(host: &Host, id: &str) -> Result<String> {
    let config = read_config(host);
    let storage = config
        .get(id)
        .with_context(|| format!("storage '{id}' does not exists"))?;
    anyhow::ensure!(
        storage
            .value("content")
            .split(',')
            .any(|content| content == "rootdir"),
        "400 Parameter verification failed.\nstorage: storage '{id}' does not support openvz root directories"
    );
    Ok(format!("{}/private", storage.value("path")))
}

/// Whether all nodes reach the storage of this volume.
pub fn is_shared(host: &Host, volume: &str) -> Result<bool> {
    let (id, _) = volume
        .split_once(':')
        .with_context(|| format!("unable to parse volume ID '{volume}'"))?;
    Ok(read_config(host)
        .get(id)
        .with_context(|| format!("storage '{id}' does not exists"))?
        .is_shared())
}

/// The id of the storage that has a container's directory, and whether it is shared.
pub fn storage_of_container(host: &Host, directory: &Path) -> Option<(String, bool)> {
    let contains_directory = |storage: &Storage| {
        directory.parent() == Some(&Path::new(storage.value("path")).join("private"))
    };
    read_config(host)
        .0
        .into_iter()
        .find(contains_directory)
        .map(|storage| (storage.id.clone(), storage.is_shared()))
}

/// Fails unless this node can use the storage, and `target` has it too.
pub fn require_on_both(host: &Host, id: &str, target: &str) -> Result<()> {
    let config = read_config(host);
    let storage = config
        .get(id)
        .with_context(|| format!("storage '{id}' does not exists"))?;
    if storage.is_set("disable") {
        bail!("storage '{id}' is disabled");
    }

    let nodes = schema::split_list(storage.value("nodes"));
    for node in [host.name(), target.to_owned()] {
        if !nodes.is_empty() && !nodes.contains(&node) {
            bail!("storage '{id}' is not available on node '{node}'");
        }
    }
    Ok(())
}

/// All disk images with this VMID on the storages of this node, sorted.
pub fn volumes_of(host: &Host, guest: u32) -> Vec<String> {
    volumes_on(host, guest, |_| true)
}

/// Like [`volumes_of`], but without the shared storages, which are not even read, as they may hang.
pub fn local_volumes_of(host: &Host, guest: u32) -> Vec<String> {
    volumes_on(host, guest, |storage| !storage.is_shared())
}

fn volumes_on(host: &Host, guest: u32, is_wanted: fn(&Storage) -> bool) -> Vec<String> {
    let mut volumes = Vec::new();
    for storage in read_config(host)
        .0
        .iter()
        .filter(|storage| activate::is_enabled(host, storage) && is_wanted(storage))
    {
        let directory = host
            .path(storage.value("path"))
            .join(format!("images/{guest}"));
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
            let format = entry.path().extension().unwrap_or_default().to_owned();
            if ["raw", "qcow2", "vmdk"]
                .iter()
                .any(|known| format == *known)
            {
                volumes.push(format!(
                    "{}:{guest}/{}",
                    storage.id,
                    entry.file_name().display()
                ));
            }
        }
    }
    volumes.sort();
    volumes
}

/// The file of a volume, as `a_mfs:100/vm-100-disk-1.raw`, or of a path.
pub fn volume_path(host: &Host, volume: &str) -> Result<PathBuf> {
    let Some((id, name)) = volume.split_once(':') else {
        return Ok(host.path(volume));
    };
    if Platform::current() == Platform::Pve9
        && let Ok(storage) = pve9::storage::find(host, id)
        && storage.kind == pve9::rbd::TYPE
    {
        return Ok(pve9::rbd::image_path(&storage, name));
    }
    let subdirectory = if name.starts_with("iso/") {
        "template"
    } else {
        "images"
    };
    Ok(storage_path(host, id)?.join(subdirectory).join(name))
}

/// Reads the file; a missing one counts as empty. Warnings go to standard error.
fn read_config(host: &Host) -> StorageConfig {
    if Platform::current() == Platform::Pve9 {
        return StorageConfig(pve9::storage::read(host));
    }
    let (config, warnings) = StorageConfig::parse(
        &std::fs::read_to_string(host.path(STORAGE_CFG_PATH)).unwrap_or_default(),
    );
    for warning in warnings {
        eprintln!("{warning}");
    }
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_lines_have_proxmox_format() {
        let storage = new_storage(
            "a_mfs",
            [("type", "dir"), ("path", "/a")]
                .map(|(n, v)| (n.into(), v.into()))
                .into(),
        )
        .unwrap();
        let space = Some([4_096_000, 1_024_000, 3_072_000]);
        assert_eq!(
            status_line(&storage, space, 7),
            "a_mfs     dir 1            4000            1000            3000 25.50%"
        );
        assert_eq!(
            status_line(&storage, None, 7),
            "a_mfs     dir 0               0               0               0 100.00%"
        );
    }
}
