//! Stand-ins for `import-from`, cloud-init's drive and keys, base images, and `qm clone --full`.
//! Read in the source. An image is copied without conversion.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{find, identity, require_unlocked, reserve, settings, vmid};
use crate::db::vm::GuestKind::Qemu;
use crate::guests::Guest;
use crate::guests::config::VmConfig;
use crate::host::Host;
use crate::pve9::options::Options;
use crate::pve9::{nodes, storage};
use crate::pvesm::volume_path;

pub const QCOW2_MAGIC: &[u8] = b"QFI\xfb";

/// While this file exists, an import stays unfinished, as that of a large image does.
const SLOW_IMPORT_MARKER: &str = "/run/pve-standins-slow-import";

/// Fills the new `volume` from the file `source`, and returns its size.
pub(super) fn import(host: &Host, source: &str, volume: &str) -> Result<u64> {
    while host.path(SLOW_IMPORT_MARKER).exists() {
        std::thread::sleep(Duration::from_millis(200));
    }
    let target = volume_path(host, volume)?;
    let copied = fs::read(host.path(source)).and_then(|bytes| fs::write(&target, bytes));
    if copied.is_err() {
        fs::remove_file(&target)?;
    }
    copied.context("copy failed")?;
    Ok(target.metadata()?.len())
}

/// Makes a template's new `volume` a base image, and returns its name.
pub(super) fn make_base(host: &Host, volume: &str) -> Result<String> {
    let base = volume.replace("/vm-", "/base-");
    let target = volume_path(host, &base)?;
    ensure!(
        !target.exists(),
        "file '{}' already exists",
        target.display()
    );
    fs::rename(volume_path(host, volume)?, target)?;
    Ok(base)
}

/// Makes the drive that a value `STORAGE:cloudinit` asks for.
pub(super) fn create_drive(host: &Host, guest: &Guest, config: &mut VmConfig) -> Result<()> {
    for value in config.values.values_mut() {
        let Some(id) = value.strip_suffix(":cloudinit") else {
            continue;
        };
        let volume = format!("{id}:{0}/vm-{0}-cloudinit.raw", guest.id);
        let path = volume_path(host, &volume)?;
        fs::create_dir_all(path.with_file_name(""))?;
        fs::File::create_new(&path)
            .with_context(|| format!("disk image '{}' already exists", path.display()))?;
        *value = format!("{volume},media=cdrom");
    }
    Ok(())
}

/// The option `sshkeys` names a file, whose content the configuration has in the encoding of a URL.
pub(super) fn read_keys(options: &mut Options) -> Result<()> {
    if let Some(value) = options.values.get_mut("sshkeys") {
        let encode = |byte: u8| match char::from(byte) {
            letter if letter.is_ascii_alphanumeric() || "-._~".contains(letter) => {
                letter.to_string()
            }
            _ => format!("%{byte:02X}"),
        };
        *value = fs::read(&value)?.into_iter().map(encode).collect();
    }
    Ok(())
}

pub(super) fn clone(host: &Host, options: &Options) -> Result<()> {
    ensure!(
        options.is_on("full"),
        "the stand-in of qm makes only full clones"
    );
    nodes::require_quorum(host)?;
    let source = find(host, Qemu, vmid(options)?)?;
    require_unlocked(&source)?;
    let id = options.number("newid", 100)?.context("no VMID")?;
    let guest = reserve(host, Qemu, id)?;

    let original = source.config();
    let mut config = original.clone();
    config
        .values
        .retain(|key, _| !["meta", "smbios1", "template", "vmgenid"].contains(&&**key));
    config
        .values
        .insert("name".into(), options.text("name").into());
    for drive in original.drives() {
        let (storage, _) = drive.volume.split_once(':').context("not a volume")?;
        let setting = if drive.is_cloud_init() {
            format!("{storage}:cloudinit")
        } else {
            let (volume, _) = storage::allocate(host, storage, id)?;
            fs::write(
                volume_path(host, &volume)?,
                fs::read(volume_path(host, drive.volume)?)?,
            )?;
            original.values[drive.key].replace(drive.volume, &volume)
        };
        config.values.insert(drive.key.into(), setting);
    }
    for (key, nic) in original.numbered_settings(&["net"]) {
        let (model, rest) = nic.split_once('=').context("a NIC without an address")?;
        let options = rest.trim_start_matches(|c| c != ',');
        config
            .values
            .insert(key.into(), format!("{model}{options}"));
    }
    settings::complete(host, &guest, &mut config)?;
    settings::add_machine_defaults(&mut config)?;
    identity::write_config(&guest.config_path, &config)
}
