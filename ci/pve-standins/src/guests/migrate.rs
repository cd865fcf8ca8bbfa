//! Stand-ins for `qm migrate` and `pvectl migrate`, with the real programs' refusals and order of
//! steps. As a task of Proxmox VE, a migration logs to stdout, the reason for a failure included;
//! stderr only says that it failed.
//!
//! A live migration moves no memory: the guest's process on the target waits, and then goes on from
//! its disk.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::config::VmConfig;
use super::{Guest, find_guest};
use crate::db::vm::GuestKind;
use crate::failure::{die, strerror};
use crate::host::Host;
use crate::{clock, etc_pve, pvesm};

/// How long a guest has a process on both nodes during a live migration.
const TRANSFER_TIME: Duration = Duration::from_secs(1);

struct Migration<'a> {
    host: &'a Host,
    guest: Guest,
    target: &'a str,
    target_address: String,
    is_live: bool,
}

/// Moves the guest `id` of this node to the node `target`.
pub fn run(host: &Host, kind: GuestKind, id: &str, target: &str, is_online: bool) -> Result<()> {
    ensure!(target != host.name(), "target is local node.");
    etc_pve::require_quorum(host)?;
    let address = address_of(host, target)?;
    let guest = find_guest(host, kind, id)?;
    guest.require_unlocked()?;
    let is_live = guest.pid(host).is_some();
    if is_live && !is_online {
        let noun = if kind == GuestKind::Qemu {
            "VM"
        } else {
            "container"
        };
        return Err(die(
            25,
            format!("cant migrate running {noun} without --online"),
        ));
    }

    let started = Instant::now();
    let migration = Migration {
        host,
        guest,
        target,
        target_address: address,
        is_live,
    };
    let result = match kind {
        GuestKind::Qemu => migration.move_vm(),
        GuestKind::OpenVz | GuestKind::Lxc => migration.move_container(),
    };
    let duration = clock::format_duration(started.elapsed());
    if let Err(error) = result {
        log(&format!(
            "ERROR: migration aborted (duration {duration}): {error:#}"
        ));
        bail!("migration aborted");
    }
    log(&format!(
        "migration finished successfuly (duration {duration})"
    ));
    Ok(())
}

fn log(text: &str) {
    println!("{} {text}", clock::log_timestamp());
}

fn storage_of(volume: &str) -> &str {
    volume.split(':').next().unwrap_or_default()
}

/// The backing file of a qcow2 image. The header has the offset and the length of its name.
fn backing_file(image: &Path) -> Option<String> {
    let mut header = Vec::new();
    fs::File::open(image)
        .ok()?
        .take(4096)
        .read_to_end(&mut header)
        .ok()?;
    let fields = header.strip_prefix(b"QFI\xfb")?;
    let offset = usize::try_from(u64::from_be_bytes(fields.get(4..12)?.try_into().ok()?)).ok()?;
    let length = usize::try_from(u32::from_be_bytes(fields.get(12..16)?.try_into().ok()?)).ok()?;
    let name = header.get(offset..)?.get(..length)?;
    if offset == 0 {
        return None;
    }
    Some(String::from_utf8_lossy(name).into_owned())
}

fn address_of(host: &Host, target: &str) -> Result<String> {
    let members: serde_json::Value =
        serde_json::from_slice(&fs::read(host.path("/etc/pve/.members"))?)?;
    let node = &members["nodelist"][target];
    if node.is_null() {
        return Err(die(2, format!("no such cluster node '{target}'")));
    }
    match node["ip"].as_str() {
        Some(address) => Ok(address.to_owned()),
        None => host
            .resolve(target)
            .map_err(|error| die(11, error.to_string())),
    }
}

impl Migration<'_> {
    fn move_vm(&self) -> Result<()> {
        let id = self.guest.id;
        let config = self.guest.config();
        let mut devices = config.numbered_settings(&["usb", "hostpci", "serial", "parallel"]);
        ensure!(
            devices.all(|(_, value)| value == "spice"),
            "can't migrate VM which uses local devices"
        );

        for volume in self.volumes().keys().filter(|volume| volume.contains(':')) {
            pvesm::require_on_both(self.host, storage_of(volume), &self.host.name())?;
            ensure!(
                pvesm::volume_path(self.host, volume)?.exists(),
                "volume '{volume}' does not exist"
            );
        }

        log(&format!(
            "starting migration of VM {id} to node '{}' ({})",
            self.target, self.target_address
        ));
        self.guest.set_lock(Some("migrate"))?;
        log("copying disk images");
        let copied = self
            .copy_disks()
            .map_err(|error| self.abort(1, anyhow!("Failed to sync data - {error:#}")))?;
        if self.is_live {
            self.start_on_target()
                .map_err(|error| self.abort(2, error))?;
        }

        for file in &copied {
            fs::remove_file(file)?;
        }
        let moved = self.move_config()?;
        if self.is_live {
            self.guest.stop(self.host)?;
            self.run_on_target(&["qm", "resume", &id.to_string(), "--skiplock"])?;
        }
        moved.set_lock(None)
    }

    /// Logs the failure and unlocks the guest, which stays on this node. Returns `error`.
    fn abort(&self, phase: u8, error: anyhow::Error) -> anyhow::Error {
        log(&format!("ERROR: {error:#}"));
        log(&format!("aborting phase {phase} - cleanup resources"));
        if let Err(error) = self.guest.set_lock(None) {
            log(&format!("ERROR: {error:#}"));
        }
        error
    }

    /// The volumes of the guest and of its snapshots, and whether each is a CD.
    fn volumes(&self) -> BTreeMap<String, bool> {
        let mut volumes = BTreeMap::new();
        for section in self.guest.config_text.split("\n[").map(VmConfig::parse) {
            volumes.extend(
                section
                    .drives()
                    .map(|drive| (drive.volume.to_owned(), drive.is_cdrom())),
            );
            volumes.extend(
                section
                    .values
                    .get("vmstate")
                    .map(|volume| (volume.clone(), false)),
            );
        }
        volumes.remove("none");
        volumes
    }

    /// Copies every image with the guest's VMID on a storage that is not shared, whether the guest
    /// uses it or not, over any file of that name on the target. Returns the source files.
    fn copy_disks(&self) -> Result<Vec<PathBuf>> {
        let mut local = BTreeSet::from_iter(pvesm::local_volumes_of(self.host, self.guest.id));
        for volume in &local {
            pvesm::require_on_both(self.host, storage_of(volume), self.target)?;
        }

        for (volume, is_cdrom) in self.volumes() {
            ensure!(
                !volume.starts_with('/'),
                "cant migrate local file/device '{volume}'"
            );
            ensure!(volume != "cdrom", "cant migrate local cdrom drive");
            pvesm::require_on_both(self.host, storage_of(&volume), self.target)?;
            if pvesm::is_shared(self.host, &volume)? {
                continue;
            }

            ensure!(!is_cdrom, "can't migrate local cdrom '{volume}'");
            let owner = volume.rsplit([':', '/']).nth(1).unwrap_or_default();
            ensure!(
                owner == self.guest.id.to_string(),
                "can't migrate volume '{volume}' - owned by other VM (owner = VM {owner})"
            );
            local.insert(volume);
        }
        ensure!(
            !self.is_live || local.is_empty(),
            "can't do online migration - VM uses local disks"
        );

        for volume in &local {
            if let Some(parent) = backing_file(&pvesm::volume_path(self.host, volume)?) {
                bail!("can't migrate '{volume}' as it's a clone of '{parent}'");
            }
        }

        let mut files = Vec::new();
        for volume in &local {
            let file = pvesm::volume_path(self.host, volume)?;
            println!("{}", file.file_name().unwrap_or_default().display());
            self.host.run(
                "rsync",
                &["--relative", &file.to_string_lossy(), &self.target_root()],
            )?;
            files.push(file);
        }
        Ok(files)
    }

    /// The target runs a paused process of the guest before it owns the guest.
    fn start_on_target(&self) -> Result<()> {
        let id = self.guest.id.to_string();
        log(&format!(
            "starting VM {id} on remote node '{}'",
            self.target
        ));
        self.run_on_target(&[
            "qm",
            "start",
            &id,
            "--skiplock",
            "--migratedfrom",
            &self.host.name(),
        ])?;

        log("starting ssh migration tunnel");
        log("starting online/live migration on localhost:60000");
        log("migrate_set_speed: 8589934592");
        log("migrate_set_downtime: 0.1");
        std::thread::sleep(TRANSFER_TIME);
        log("migration status: completed");
        Ok(())
    }

    fn move_container(&self) -> Result<()> {
        ensure!(
            !self.is_live,
            "the stand-in of pvectl does not migrate a running container"
        );
        let id = self.guest.id;
        let private = match self.guest.value("VE_PRIVATE=") {
            "" => format!("/var/lib/vz/private/{id}"),
            private => private.replace("$VEID", &id.to_string()),
        };
        let (storage, is_shared) = pvesm::storage_of_container(self.host, Path::new(&private))
            .context("can't determine assigned storage")?;
        pvesm::require_on_both(self.host, &storage, self.target)?;

        log(&format!(
            "starting migration of CT {id} to node '{}' ({})",
            self.target, self.target_address
        ));

        let mut copied = None;
        if is_shared {
            log(&format!("container data is on shared storage '{storage}'"));
        } else {
            log("starting rsync phase 1");
            // As in the real program, whatever the target has in that directory is lost.
            let directory = self.host.path(&private);
            let source = directory.to_string_lossy();
            self.host.run(
                "rsync",
                &["-a", "--delete", "--relative", &source, &self.target_root()],
            )?;
            copied = Some(directory);
        }

        log("dump 2nd level quota");
        log(&format!(
            "initialize container on remote node '{}'",
            self.target
        ));
        self.move_config()?;
        log("initializing remote quota");
        log("turn on remote quota");
        log("load 2nd level quota");
        log("turn off remote quota");
        log("start final cleanup");
        if let Some(directory) = copied {
            fs::remove_dir_all(directory)?;
        }
        Ok(())
    }

    /// Makes the target the guest's owner, and returns the guest as it is there.
    fn move_config(&self) -> Result<Guest> {
        let directory = super::config_directory(self.host, self.target, self.guest.kind);
        let file = directory.join(
            self.guest
                .config_path
                .file_name()
                .context("a configuration has a name")?,
        );
        fs::rename(&self.guest.config_path, &file).map_err(|error| {
            anyhow!(
                "Failed to move config to node '{}' - rename failed: {}",
                self.target,
                strerror(&error)
            )
        })?;
        Ok(Guest {
            config_path: file,
            ..self.guest.clone()
        })
    }

    fn target_root(&self) -> String {
        format!("root@{}:/", self.target_address)
    }

    fn run_on_target(&self, argv: &[&str]) -> Result<()> {
        self.host.run(
            "ssh",
            &[&[self.target_address.as_str(), "-o", "BatchMode=yes"], argv].concat(),
        )
    }
}
