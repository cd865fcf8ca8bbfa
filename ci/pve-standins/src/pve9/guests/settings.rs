//! Stand-ins for `create` and `set` of `qm` and `pct`.
//!
//! From transcript 03: `qm create`. The rest was read in the source. Values are not validated, every
//! new disk is raw, a change to a running guest is not left pending, and a new container is empty.

use std::fs;

use anyhow::{Context, Result, ensure};

use super::{
    cloud_image, find, identity, noun, random_bytes, random_uuid, require_unlocked, reserve, start,
    vmid,
};
use crate::db::vm::GuestKind;
use crate::guests::Guest;
use crate::guests::config::VmConfig;
use crate::host::Host;
use crate::pve9::options::Options;
use crate::pve9::{nodes, storage};
use crate::pvesm::schema::split_list;
use crate::{clock, pvesm};

/// Options that are no settings of the guest.
const NOT_SETTINGS: [&str; 6] = [
    "delete",
    "ostemplate",
    "skiplock",
    "start",
    "storage",
    "vmid",
];

fn settings(options: &Options) -> VmConfig {
    let mut config = VmConfig::default();
    config.values.clone_from(&options.values);
    config
        .values
        .retain(|key, _| !NOT_SETTINGS.contains(&key.as_str()));
    config
}

/// The drives that ask for a new disk, as `local:4` does: key, storage, and size in GiB.
fn wanted_disks(config: &VmConfig) -> Vec<(String, String, f64)> {
    super::drives(config)
        .filter_map(|drive| {
            let (storage, size) = drive.volume.split_once(':')?;
            Some((drive.key.into(), storage.into(), size.parse().ok()?))
        })
        .collect()
}

fn require_storages(host: &Host, kind: GuestKind, options: &Options) -> Result<()> {
    let (content, what) = match kind {
        GuestKind::Qemu => ("images", "vm images"),
        GuestKind::OpenVz | GuestKind::Lxc => ("rootdir", "container directories"),
    };
    for (_, id, _) in wanted_disks(&settings(options)) {
        if !storage::holds(&storage::find(host, &id)?, content) {
            let why = format!("storage '{id}' does not support {what}");
            return Err(options.invalid("storage", &why));
        }
    }
    Ok(())
}

/// Makes the disks and the MAC addresses that the settings ask for.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a size in KiB, which is rounded up first"
)]
pub(super) fn complete(host: &Host, guest: &Guest, config: &mut VmConfig) -> Result<()> {
    for (key, storage, gibibytes) in wanted_disks(config) {
        let mut size = (gibibytes * 1024.0 * 1024.0).ceil() as u64 * 1024;
        let (mut volume, file) = storage::allocate(host, &storage, guest.id)?;
        file.set_len(size)?;
        let path = pvesm::volume_path(host, &volume)?;
        println!(
            "Formatting '{}', fmt=raw size={size} preallocation=off",
            path.display()
        );

        let drive = crate::guests::config::Drive::new(&key, &config.values[&key]);
        let source = drive.option("import-from");
        if let Some(source) = source {
            size = cloud_image::import(host, source, &volume)?;
        }
        if config.values.get("template").is_some_and(|it| it == "1") {
            volume = cloud_image::make_base(host, &volume)?;
        }
        let setting = drive.restored_setting(&volume, size);
        let setting = setting.replace(",format=raw", "");
        let setting = setting.replace(&format!(",import-from={}", source.unwrap_or_default()), "");
        if guest.kind == GuestKind::Qemu {
            println!("{key}: successfully created disk '{setting}'");
        }
        config.values.insert(key, setting);
    }
    cloud_image::create_drive(host, guest, config)?;

    for (key, value) in &mut config.values {
        let model = value.split(',').next().unwrap_or_default().to_owned();
        if key.starts_with("net") && !model.contains('=') {
            let [a, b, c] = random_bytes()?;
            value.insert_str(model.len(), &format!("=BC:24:11:{a:02X}:{b:02X}:{c:02X}"));
        }
    }
    Ok(())
}

pub(super) fn add_machine_defaults(config: &mut VmConfig) -> Result<()> {
    let is_disk = |key: &&str| !key.starts_with("efidisk") && !key.starts_with("tpmstate");
    let disk = config.drives().map(|drive| drive.key).find(is_disk);
    let nic = config.numbered_settings(&["net"]).next();
    let order: Vec<&str> = disk.into_iter().chain(nic.map(|(key, _)| key)).collect();

    let meta = format!("creation-qemu=11.0.0,ctime={}", clock::unix_now());
    let mut defaults = vec![
        ("meta", meta),
        ("smbios1", format!("uuid={}", random_uuid()?)),
        ("vmgenid", random_uuid()?),
    ];
    if !order.is_empty() {
        defaults.push(("boot", format!("order={}", order.join(";"))));
    }
    for (key, value) in defaults {
        config.values.entry(key.to_owned()).or_insert(value);
    }
    Ok(())
}

pub fn create(host: &Host, kind: GuestKind, options: &Options) -> Result<()> {
    let id = vmid(options)?;
    nodes::require_quorum(host)?;
    require_storages(host, kind, options)?;
    let guest = reserve(host, kind, id)
        .map_err(|error| anyhow::anyhow!("unable to create {} {id} - {error:#}", noun(kind)))?;

    let mut config = settings(options);
    if let Err(error) = complete(host, &guest, &mut config) {
        fs::remove_file(&guest.config_path)?;
        return Err(error);
    }
    if kind == GuestKind::Qemu {
        add_machine_defaults(&mut config)?;
    } else {
        let meta = format!("ctime={}", clock::unix_now());
        config.values.insert("meta".to_owned(), meta);
    }
    identity::write_config(&guest.config_path, &config)?;

    if options.is_on("start") {
        start(host, &find(host, kind, id)?)?;
    }
    Ok(())
}

pub fn set(host: &Host, kind: GuestKind, options: &Options) -> Result<()> {
    let guest = find(host, kind, vmid(options)?)?;
    let mut changes = settings(options);
    let deleted = split_list(options.text("delete"));
    ensure!(
        !changes.values.is_empty() || !deleted.is_empty(),
        "no options specified"
    );
    if !options.is_on("skiplock") {
        require_unlocked(&guest)?;
    }
    require_storages(host, kind, options)?;

    if kind == GuestKind::Qemu {
        let given = options.values.iter().filter(|(key, _)| *key != "vmid");
        let words: Vec<String> = given.map(|(k, v)| format!("-{k} {v}")).collect();
        println!("update VM {}: {}", guest.id, words.join(" "));
    }
    complete(host, &guest, &mut changes)?;

    let mut config = guest.config();
    config.values.retain(|key, _| !deleted.contains(key));
    config.values.append(&mut changes.values);
    identity::write_config(&guest.config_path, &config).context("writing the configuration")
}
