//! Stand-ins for `qm migrate`, which stops a running guest and starts it on the other node, and for `qmrestore`, whose disks are empty
//! unless the archive has one.

use std::fs;

use anyhow::{Context, Result, ensure};

use super::Guest;
use super::disks::Archive;
use crate::args::Args;
use crate::db::vm::Kind;
use crate::host::Host;
use crate::pvesm;

const NO_QUORUM: &str = "cluster not ready - no quorum?";

/// Copies the disks of the storage `local` to the node `target`, and then gives it the configuration.
pub fn migrate(host: &Host, guest: &Guest, target: &str, is_online: bool) -> Result<()> {
    ensure!(target != host.name(), "target is local node.");
    ensure!(pvesm::is_quorate(host), NO_QUORUM);
    let members: serde_json::Value = serde_json::from_slice(&fs::read(host.path("/etc/pve/.members"))?)?;
    let address = members["nodelist"][target]["ip"]
        .as_str()
        .with_context(|| format!("no such cluster node '{target}'"))?;
    guest.require_unlocked()?;
    let runs = guest.pid(host).is_some();
    ensure!(!runs || is_online, "cant migrate running VM without --online");
    let local = guest.volumes().filter(|volume| volume.starts_with("local:"));
    let disks = local.map(|volume| pvesm::file_of(host, volume)).collect::<Result<Vec<_>>>()?;
    ensure!(!runs || disks.is_empty(), "can't do online migration - VM uses local disks");
    guest.stop(host)?;
    for disk in &disks {
        host.run("rsync", &["--relative", &disk.to_string_lossy(), &format!("root@{address}:/")])?;
    }
    let below = guest.file.strip_prefix(host.path("/etc/pve/local"))?;
    fs::rename(&guest.file, host.path(&format!("/etc/pve/nodes/{target}")).join(below))?;
    if runs {
        host.run("ssh", &["-o", "BatchMode=yes", address, "qm", "start", &guest.id.to_string()])?;
    }
    Ok(disks.iter().try_for_each(fs::remove_file)?)
}

/// Like the vendor's it notices only at its end that another node has the guest's number.
pub fn restore(mut args: Args) -> Result<u8> {
    let (host, storage) = (Host::new(), args.value("-storage"));
    let [is_forced, is_unique] = ["-force", "-unique"].map(|option| args.value(option).is_some());
    let (archive, id) = args.next().zip(args.next()).context("400 not enough arguments")?;
    args.end()?;
    ensure!(pvesm::is_quorate(&host), NO_QUORUM);
    let file = host.path(&format!("/etc/pve/local/qemu-server/{id}.conf"));
    if let Ok(present) = super::find(&host, Kind::Qemu, &id) {
        ensure!(is_forced, "unable to restore vm {id}: config file already exists");
        ensure!(present.pid(&host).is_none(), "unable to restore vm {id}: vm is running");
        present
            .volumes()
            .try_for_each(|volume| anyhow::Ok(fs::remove_file(pvesm::file_of(&host, volume)?)?))?;
    }
    let mut archive = Archive::open(&host.path(&archive))?;
    let old = Guest { id: id.parse()?, kind: Kind::Qemu, file, text: archive.config()? };
    let mut text = old.text.clone();
    for volume in old.volumes() {
        let storage = storage.as_deref().or(volume.split(':').next()).unwrap_or_default();
        let mut names = (1..100).map(|number| format!("{storage}:{id}/vm-{id}-disk-{number}.raw"));
        let new = names
            .find(|name| pvesm::file_of(&host, name).is_ok_and(|disk| !disk.exists()))
            .context("unable to allocate an image")?;
        let disk = pvesm::file_of(&host, &new)?;
        fs::create_dir_all(disk.with_file_name(""))?;
        archive.extract(&disk)?;
        text = text.replace(volume, &new);
    }
    if is_unique {
        text = text.replace("=52:54:00:", &format!("=52:54:{:02X}:", std::process::id() % 255 + 1));
    }
    Guest { text, ..old }.lock(false).map(|()| 0)
}
