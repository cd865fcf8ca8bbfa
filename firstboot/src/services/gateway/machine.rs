//! The guest 100 as Proxmox VE has it, and the record of how far it is set up.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::seed;
use crate::cluster::disk;
use crate::host::files;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::services::storage::schedule::GATEWAY;
use crate::site::gateway::{Gateway, Kind};
use crate::site::{Interface, Site};

/// The record and the keys. Each node has them, so that any Master can go on.
pub const FOLDER: &str = "/etc/pve/priv/cias/gateway-machine";

/// Its configuration, while it belongs to this node.
const CONFIG: &str = "/etc/pve/local/qemu-server/100.conf";

/// Where the storage `local` has the disks of guests.
pub const IMAGES: &str = "/var/lib/vz/images";

/// How long `qm` may take.
const LIMIT: Duration = Duration::from_mins(5);

/// How far the machine is set up.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// An import has begun where the guest had no disks: those that are there now are its leftovers.
    pub is_importing: bool,
    /// The guest has existed. If it is missing then, it is being moved, or a person has removed it.
    pub is_imported: bool,
    /// The parts that are done, each with a hash of what it was done with.
    pub done: BTreeMap<String, String>,
}

impl Record {
    /// Reads it. One that is there and can't be read is an error, as nothing may be imported twice.
    pub fn read(root: &Sysroot) -> Result<Self> {
        let file = format!("{FOLDER}/record.json");
        if !root.has(&file) {
            return Ok(Self::default());
        }
        serde_json::from_str(&root.text(&file)?).with_context(|| format!("reading {file}"))
    }

    /// Changes it durably.
    pub fn update(root: &Sysroot, change: impl FnOnce(&mut Self)) -> Result<()> {
        let mut record = Self::read(root)?;
        change(&mut record);
        files::write_shared(
            &root.path(&format!("{FOLDER}/record.json")),
            serde_json::to_vec(&record)?,
        )?;
        disk::sync(root)
    }
}

/// The gateway of a site.
#[derive(Clone)]
pub struct Machine {
    /// The site.
    pub site: Site,
    /// Its `[gateway]`.
    pub gateway: Gateway,
}

impl Machine {
    /// That of `site`, if it has one.
    pub fn of(site: &Site) -> Option<Self> {
        Some(Self {
            gateway: site.gateway.clone()?,
            site: site.clone(),
        })
    }

    /// Its address in the LAN.
    pub fn lan(&self) -> Interface {
        Interface {
            address: self.site.network.gateway,
            network: self.site.network.lan,
        }
    }

    /// Is it on this node, and of the kind that the site names? A machine of somebody else is never changed.
    pub fn is_ours(&self, root: &Sysroot) -> Result<bool> {
        Ok(is_here(root) && seeded(root)?.is_some() == (self.gateway.kind == Kind::Appliance))
    }
}

/// Does the guest belong to this node?
pub fn is_here(root: &Sysroot) -> bool {
    root.has(CONFIG)
}

/// The value of a key in its configuration, without the snapshots.
fn value(root: &Sysroot, key: &str) -> Result<Option<String>> {
    let text = root.text(CONFIG)?;
    let mut lines = text.lines().take_while(|line| !line.starts_with('['));
    Ok(lines.find_map(|line| Some(line.strip_prefix(key)?.strip_prefix(':')?.trim().to_owned())))
}

/// Does it start when its node boots?
pub fn starts_at_boot(root: &Sysroot) -> Result<bool> {
    Ok(value(root, "onboot")?.is_some_and(|value| value != "0"))
}

/// The file of its disk and the seed on it, if that is a disk of our image on the storage `local`.
pub fn seeded(root: &Sysroot) -> Result<Option<(PathBuf, Vec<u8>)>> {
    let drive = value(root, "virtio0")?.unwrap_or_default();
    let Some(name) = drive
        .split(',')
        .find_map(|word| word.trim_start_matches("file=").strip_prefix("local:"))
    else {
        return Ok(None);
    };
    let disk = root.path(&format!("{IMAGES}/{name}"));
    Ok(seed::read(&disk)?.map(|seed| (disk, seed)))
}

/// Does it run on this node? QEMU holds a lock on this file for so long.
pub fn runs(root: &Sysroot) -> bool {
    files::holder(&root.path(&format!("/var/run/qemu-server/{GATEWAY}.pid"))).is_some()
}

/// Has `qm` do something with it.
pub fn qm(system: &System, word: &str, options: &[&str]) -> Result<()> {
    let call = Command::new("qm")
        .args([word, &GATEWAY.to_string()])
        .args(options.iter().copied());
    system.runner.run(&call.limit(LIMIT)).map(drop)
}
