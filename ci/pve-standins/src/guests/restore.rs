//! A stand-in for `qmrestore`. As a task of Proxmox VE it logs to stdout, the reason for a failure
//! included.
//!
//! Unlike the real one, it gives an empty disk to each drive of an archive that `vma create` made
//! from a bare configuration, and it restores disks below 64 KiB, on which the real `vma` crashes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::config::VmConfig;
use super::{Guest, find_guest};
use crate::args::Args;
use crate::db::vm::GuestKind;
use crate::failure::die;
use crate::host::Host;
use crate::platform::Platform;
use crate::vma::header::{GUEST_CONFIG_NAME, VmaHeader};
use crate::vma::{self, extents};
use crate::{clock, etc_pve, pve9, pvesm};

pub struct RestoreJob {
    pub host: Host,
    pub id: u32,
    pub storage: Option<String>,
    /// The guest that `-force` replaces.
    pub replaced: Option<Guest>,
    /// The command line of the real program's unpacker, for the messages.
    pub unpack_command: String,
}

/// A disk that is being restored.
struct NewDisk {
    volume: String,
    path: PathBuf,
    file: File,
    size: u64,
}

/// Like the real program, notices only at the very end that another node has the VMID.
pub fn run(mut args: Args) -> Result<u8> {
    let host = Host::new();
    let storage = args.take_value("-storage");
    let is_forced = args.take_value("-force").is_some();
    let is_unique = args.take_value("-unique").is_some();
    let (archive, id) = args
        .take_first()
        .zip(args.take_first())
        .context("400 not enough arguments")?;
    args.require_empty()?;

    etc_pve::require_quorum(&host)?;
    let path = host.path(&archive);
    if !path.is_file() {
        return Err(die(2, format!("can't find file '{archive}'")));
    }
    let replaced = find_guest(&host, GuestKind::Qemu, &id).ok();
    if let Some(guest) = &replaced {
        if !is_forced {
            return Err(die(
                25,
                format!("unable to restore vm {id}: config file already exists"),
            ));
        }
        ensure!(
            guest.pid(&host).is_none(),
            "unable to restore vm {id}: vm is running"
        );
    }

    let is_compressed = path.extension().is_some_and(|ending| ending == "gz");
    let temporary = format!("/var/tmp/vzdumptmp{}", std::process::id());
    let unpacker = if is_compressed {
        format!("zcat {archive}|vma extract -v -r {temporary}.fifo - {temporary}")
    } else {
        format!("vma extract -v -r {temporary}.fifo {archive} {temporary}")
    };
    println!("restore vma archive: {unpacker}");

    let restore = RestoreJob {
        host,
        id: id.parse()?,
        storage,
        replaced,
        unpack_command: unpacker,
    };
    let filter = if is_compressed { "zcat" } else { "cat" };
    let mut config = restore.unpack(&path, filter, &|_| Ok(()))?;
    if is_unique {
        renew_mac_addresses(&mut config)?;
    }
    restore.write_config(config)?;
    Ok(0)
}

impl RestoreJob {
    /// Writes the disks, and returns the configuration that names them. The program `filter`
    /// decompresses the archive. `begin` gets the archive's configuration before anything is changed.
    pub fn unpack(
        &self,
        archive: &Path,
        filter: &str,
        begin: &dyn Fn(&VmConfig) -> Result<()>,
    ) -> Result<VmConfig> {
        let mut reader = self.host.command(filter);
        let mut reader = reader
            .stdin(File::open(archive)?)
            .stdout(Stdio::piped())
            .spawn()?;
        let mut input = reader
            .stdout
            .take()
            .context("finding the archive's stream")?;

        let mut disks = BTreeMap::new();
        let result = self.extract(&mut input, &mut disks, begin);
        drop(input);
        reader.wait()?;

        if result.is_err() {
            for disk in disks.values() {
                fs::remove_file(&disk.path)?;
                println!("temporary volume '{}' sucessfuly removed", disk.volume);
            }
        }
        result
    }

    /// Adds each disk that it creates to `disks`, by device name, so that the caller can clean up.
    fn extract(
        &self,
        input: &mut impl Read,
        disks: &mut BTreeMap<String, NewDisk>,
        begin: &dyn Fn(&VmConfig) -> Result<()>,
    ) -> Result<VmConfig> {
        let header = VmaHeader::read(input).map_err(|error| self.report_unpack_failure(&error))?;
        let text = header.config(GUEST_CONFIG_NAME)?;
        println!("CFG: size: {} name: {GUEST_CONFIG_NAME}", text.len());
        for device in &header.devices {
            println!(
                "DEV: dev_id={} size: {} devname: {}",
                device.id, device.size, device.name
            );
        }
        println!("CTIME: {}", clock::ctime(header.created));

        let archived = VmConfig::parse(&String::from_utf8_lossy(text));
        begin(&archived)?;
        let config = self.allocate_disks(&header, archived, disks)?;

        let files: BTreeMap<u8, &File> = header
            .devices
            .iter()
            .map(|device| (device.id, &disks[&device.name].file))
            .collect();
        let mut written = 0;
        let extracted = extents::read(input, &header, |id, offset, block| {
            written += block.len() as u64;
            Ok(files[&id].write_all_at(block, offset)?)
        });
        extracted
            .map_err(|error| self.report_unpack_failure(&anyhow!("restore failed - {error:#}")))?;

        for disk in disks.values() {
            disk.file.set_len(disk.size)?;
            disk.file.sync_all()?;
        }

        let total: u64 = disks.values().map(|disk| disk.size).sum();
        let sparse = total.saturating_sub(written);
        let permille = (sparse * 1000).checked_div(total).unwrap_or_default();
        println!(
            "total bytes read {total}, sparse bytes {sparse} ({}.{}%)",
            permille / 10,
            permille % 10
        );
        Ok(config)
    }

    fn report_unpack_failure(&self, error: &anyhow::Error) -> anyhow::Error {
        println!("{}", vma::fatal_message(error));
        anyhow!("command '{}' failed: got signal 5", self.unpack_command)
    }

    /// Makes an empty disk for each drive in the archive, and returns the configuration that names
    /// them.
    fn allocate_disks(
        &self,
        header: &VmaHeader,
        mut archived: VmConfig,
        disks: &mut BTreeMap<String, NewDisk>,
    ) -> Result<VmConfig> {
        let notes = archived.take_backup_notes();
        for device in &header.devices {
            let is_mapped = notes
                .iter()
                .any(|note| note.contains(&format!(":{}:", device.name)));
            ensure!(
                is_mapped,
                "found no device mapping information for device '{}'",
                device.name
            );
        }

        let mut config = archived.clone();
        config.values.retain(|key, _| {
            !["lock", "parent", "template"].contains(&&**key) && !key.starts_with("unused")
        });
        for drive in archived.drives().filter(|drive| !drive.is_cdrom()) {
            if drive.is_excluded_from_backup() {
                config.comment_out(drive.key);
                continue;
            }
            // The real program keeps the line of any other disk that the archive lacks.
            if !archived.is_backed_up(&drive) {
                continue;
            }

            self.free_replaced_disk(drive.key)?;
            let name = format!("drive-{}", drive.key);
            let size = header
                .devices
                .iter()
                .find(|device| device.name == name)
                .map_or(0, |device| device.size);
            let archived_storage = drive
                .volume
                .split_once(':')
                .map_or("local", |(storage, _)| storage);
            let disk =
                self.create_disk(self.storage.as_deref().unwrap_or(archived_storage), size)?;

            println!("new volume ID is '{}'", disk.volume);
            println!(
                "map '{name}' to '{}' (write zeros = 0)",
                disk.path.display()
            );
            config.values.insert(
                drive.key.to_owned(),
                drive.restored_setting(&disk.volume, size),
            );
            disks.insert(name, disk);
        }

        if let Some(device) = header
            .devices
            .iter()
            .find(|device| !disks.contains_key(&device.name))
        {
            bail!(
                "the archived configuration has no drive for the device '{}'",
                device.name
            );
        }
        Ok(config)
    }

    fn free_replaced_disk(&self, key: &str) -> Result<()> {
        let config = self.replaced.as_ref().map_or_default(Guest::config);
        if let Some(drive) = config
            .drives()
            .find(|drive| drive.key == key && !drive.is_cdrom())
        {
            fs::remove_file(pvesm::volume_path(&self.host, drive.volume)?)?;
        }
        Ok(())
    }

    fn create_disk(&self, storage: &str, size: u64) -> Result<NewDisk> {
        let id = self.id;
        let first_number = match Platform::current() {
            Platform::Pve3 => 1,
            Platform::Pve9 => {
                pve9::storage::activate_for(&self.host, storage, "images")?;
                0
            }
        };
        for number in first_number..100 {
            let volume = format!("{storage}:{id}/vm-{id}-disk-{number}.raw");
            let path = pvesm::volume_path(&self.host, &volume)?;
            if !path.exists() {
                fs::create_dir_all(path.with_file_name(""))?;
                return Ok(NewDisk {
                    file: File::create(&path)?,
                    volume,
                    path,
                    size,
                });
            }
        }
        bail!("unable to allocate an image name for VM {id} in storage '{storage}'")
    }

    /// Makes every other image of the VMID an unused disk.
    pub fn add_unused_disks(&self, config: &mut VmConfig) {
        let mut unused = pvesm::volumes_of(&self.host, self.id);
        unused.retain(|volume| config.drives().all(|drive| drive.volume != volume));
        for (number, volume) in unused.into_iter().enumerate() {
            config.values.insert(format!("unused{number}"), volume);
        }
    }

    /// If this fails, the new disks and the temporary file stay behind.
    fn write_config(&self, mut config: VmConfig) -> Result<()> {
        self.add_unused_disks(&mut config);
        let file = super::config_directory(&self.host, &self.host.name(), GuestKind::Qemu)
            .join(format!("{}.conf", self.id));
        let temporary = file.with_extension(format!("conf.{}.tmp", std::process::id()));
        fs::write(&temporary, config.to_string())
            .map_err(|_| anyhow!("unable to write config for VM {}", self.id))?;
        fs::rename(&temporary, &file)
            .map_err(|_| anyhow!("unable to commit configuration file '{}'", file.display()))
    }
}

/// Gives each NIC, such as `net0: virtio=52:54:00:12:34:56,bridge=vmbr0`, a random address.
pub fn renew_mac_addresses(config: &mut VmConfig) -> Result<()> {
    let mut renewed = Vec::new();
    for (key, value) in config.numbered_settings(&["net"]) {
        let Some(old) = value
            .split(['=', ','])
            .find(|word| word.matches(':').count() == 5)
        else {
            continue;
        };

        let mut bytes = [0; 6];
        getrandom::fill(&mut bytes)
            .ok()
            .context("no random numbers")?;
        // Unicast, and locally administered.
        bytes[0] = (bytes[0] & 0xfe) | 0x02;
        let new = bytes.map(|byte| format!("{byte:02X}")).join(":");
        renewed.push((key.to_owned(), value.replace(old, &new)));
    }
    config.values.extend(renewed);
    Ok(())
}
