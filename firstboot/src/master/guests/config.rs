//! What the configuration of a virtual machine says of where it can run.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::host::log::Log;
use crate::host::mounts;
use crate::host::runner::Host;
use crate::host::system::{Sysroot, System};
use crate::services::backup::{self, choose};
use crate::services::guests::own::Kind;
use crate::services::moosefs::steps::POINT;
use crate::services::storage::config::{self, Storage};
use crate::services::storage::schedule::GATEWAY;

/// The folders of all nodes.
const NODES: &str = "/etc/pve/nodes";

/// Where Proxmox VE mounts each NAS.
pub const NAS: &str = "/mnt/pve/";

/// Types of storage that all nodes reach, although they do not say `shared`.
const SHARED: [&str; 6] = ["nfs", "glusterfs", "iscsi", "iscsidirect", "rbd", "sheepdog"];

/// The configuration of a guest while it belongs to this node.
pub fn file(node: &str, id: u32) -> String {
    Kind::Machine.file(node, id)
}

/// The same under a name that leaves its number free for a restore.
pub fn aside(node: &str, id: u32) -> String {
    format!("{}.dead", file(node, id))
}

/// The node that a guest belongs to.
pub fn owner(root: &Sysroot, id: u32) -> Option<String> {
    root.names(NODES).into_iter().find(|node| root.has(&file(node, id)))
}

/// The guests that belong to a node. A folder that cannot be read is an error, as that node ends all others.
pub fn owned(root: &Sysroot, node: &str) -> Result<BTreeSet<u32>> {
    owned_of(root, node, Kind::Machine)
}

/// The same for either sort of guest.
pub fn owned_of(root: &Sysroot, node: &str, kind: Kind) -> Result<BTreeSet<u32>> {
    let folder = format!("{NODES}/{node}/{}", kind.folder());
    let entries: Vec<_> = match std::fs::read_dir(root.path(&folder)).and_then(Iterator::collect) {
        Err(error) if error.kind() == ErrorKind::NotFound && root.has(NODES) => Vec::new(),
        entries => entries.with_context(|| format!("reading {folder}"))?,
    };
    Ok(entries
        .iter()
        .filter_map(|entry| entry.file_name().to_str()?.strip_suffix(".conf")?.parse().ok())
        .collect())
}

fn storages(root: &Sysroot) -> Result<BTreeMap<String, Storage>> {
    root.text("/etc/pve/storage.cfg").map(|text| config::parse(&text))
}

/// The newest finished archive of a guest on `MooseFS` or a NAS that answers; of the gateway first this node's own copy.
pub fn archive(root: &Sysroot, id: u32) -> Option<String> {
    if id == GATEWAY && root.has(backup::KEPT) {
        return Some(backup::KEPT.to_owned());
    }
    let storages = storages(root).ok()?;
    let paths = storages.values().filter_map(|storage| storage.values.get("path"));
    let (host, log) = (Host::new(|_| ()), Log::silent());
    let system = System { root: root.clone(), runner: &host, log: &log };
    let is_nas = |path: &str| path.starts_with(NAS) && mounts::answers(&system, path, Duration::from_secs(5));
    let newest = paths.filter(|path| Path::new(path).starts_with(POINT) || is_nas(path)).filter_map(|path| {
        let names = root.names(&format!("{path}/dump"));
        Some((choose::newest_of(&names, id, &[".vma", ".vma.gz", ".vma.lzo"])?.to_owned(), path))
    });
    newest.max().map(|(name, path)| format!("{path}/dump/{name}"))
}

/// Where the disks of a guest are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disks {
    /// Every node reaches all of them.
    Shared,
    /// Some of them.
    Mixed,
    /// None.
    Local,
}

/// A virtual machine or a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Its memory in MiB.
    pub memory: u64,
    /// Where its disks are.
    pub disks: Disks,
    /// Those of them that are files or folders.
    pub files: Vec<String>,
    /// It uses a card or a disk of its node directly.
    pub has_devices: bool,
    /// It starts at boot.
    pub starts_at_boot: bool,
    /// What has locked it; empty if nothing has.
    pub lock: String,
}

impl Config {
    /// Reads a file, without its snapshots.
    pub fn read(root: &Sysroot, file: &str) -> Result<Self> {
        let (text, storages) = (root.text(file)?, storages(root)?);
        if let Some((_, name)) = file.split_once("/openvz/") {
            return Ok(Self::of_container(&text, name.trim_end_matches(".conf")));
        }
        let lines = text.lines().take_while(|line| !line.starts_with('['));
        let pairs = lines.filter_map(|line| line.split_once(':'));
        let pairs: Vec<_> =
            pairs.map(|(key, value)| (key.trim_end_matches(char::is_numeric), value.trim())).collect();
        let value = |wanted| pairs.iter().find(|(key, _)| *key == wanted).map_or("", |(_, value)| value);
        let drives = pairs.iter().filter(|(key, value)| {
            ["ide", "sata", "scsi", "virtio"].contains(key) && !value.contains("media=cdrom")
        });
        let volumes: Vec<&str> = drives.filter_map(|(_, value)| volume(value)).collect();
        let is_shared = |volume: &&str| {
            let storage = volume.split_once(':').and_then(|(id, _)| storages.get(id));
            storage.map_or(Path::new(volume).starts_with(POINT), |storage| {
                SHARED.contains(&&*storage.kind)
                    || storage.values.get("shared").is_some_and(|value| value != "0")
            })
        };
        let file = |volume: &&str| {
            let (id, name) = volume.split_once(':').filter(|(_, name)| name.matches('/').count() == 1)?;
            let path = storages.get(id).and_then(|storage| storage.values.get("path")).map(String::as_str);
            Some(format!("{}/images/{name}", path.or((id == "local").then_some("/var/lib/vz"))?))
        };
        Ok(Self {
            files: volumes.iter().filter_map(file).collect(),
            memory: value("memory").parse().unwrap_or(512),
            disks: match (volumes.iter().all(is_shared), volumes.iter().any(is_shared)) {
                (true, _) => Disks::Shared,
                (false, true) => Disks::Mixed,
                (false, false) => Disks::Local,
            },
            has_devices: !value("hostpci").is_empty()
                || volumes.iter().any(|volume| volume.starts_with("/dev/")),
            starts_at_boot: ["1", "yes"].contains(&value("onboot")) && value("template") != "1",
            lock: value("lock").to_owned(),
        })
    }

    fn of_container(text: &str, id: &str) -> Self {
        let value = |key: &str| {
            text.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default().trim().trim_matches('"')
        };
        let private = value("VE_PRIVATE=").replace("$VEID", id);
        // The limit is behind the colon, in pages of 4 KiB or with a unit.
        let limit = value("PHYSPAGES=").rsplit(':').next().unwrap_or_default();
        let number = |unit: &str| limit.strip_suffix(unit)?.parse::<u64>().ok();
        let memory = number("M").or(number("G").map(|gib| gib << 10)).or(number("").map(|pages| pages >> 8));
        let is_shared = [POINT, NAS].iter().any(|folder| Path::new(&private).starts_with(folder));
        Self {
            memory: memory.unwrap_or(512),
            disks: if is_shared { Disks::Shared } else { Disks::Local },
            files: Some(private).into_iter().filter(|path| !path.is_empty()).collect(),
            has_devices: false,
            starts_at_boot: value("ONBOOT=") == "yes",
            lock: String::new(),
        }
    }
}

/// The volume among the options of a drive.
fn volume(drive: &str) -> Option<&str> {
    drive.split(',').find_map(|word| match word.split_once('=') {
        Some((key, volume)) => ["file", "volume"].contains(&key).then_some(volume),
        None => Some(word),
    })
}
