//! A stand-in for `qm migrate` and `pct migrate` of Proxmox VE 9.
//!
//! From transcript 03: a stopped machine without disks. The rest was read in the source. No memory
//! moves: the guest's process on the target goes on from its disks. A running guest with local disks
//! is stopped while they are copied.

use std::fs::{self, File};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::{drives, noun, require_unlocked, shut_down_or_stop};
use crate::db::vm::GuestKind;
use crate::guests::config::Drive;
use crate::guests::{Guest, config_directory};
use crate::host::Host;
use crate::pve9::nodes::{self, Node};
use crate::pve9::options::Options;
use crate::pve9::{read_text, storage};
use crate::{clock, pvesm};

/// A number in this file makes each migration from this node take at least so many seconds.
const DURATION_FILE: &str = "/etc/pve-standins-migration-seconds";
/// The part of that time which is left for the stand-in's own work.
const SWITCH_OVER: Duration = Duration::from_secs(1);

fn log(text: &str) {
    println!("{} {text}", clock::date_and_time());
}

/// Returns the target, unless the command line is refused at once.
pub fn check_request(host: &Host, guest: &Guest, options: &Options) -> Result<Node> {
    let target = options.text("target");
    if target == host.name() {
        return Err(options.invalid("target", "target is local node."));
    }
    nodes::require_quorum(host)?;
    let target = nodes::find(host, target)?;
    require_unlocked(guest)?;

    if guest.pid(host).is_some() {
        let is_online = options.is_on("online");
        if guest.kind == GuestKind::Qemu {
            ensure!(is_online, "can't migrate running VM without --online");
        } else {
            ensure!(
                !is_online,
                "lxc live migration is currently not implemented"
            );
            ensure!(
                options.is_on("restart"),
                "running container can only be migrated in restart mode"
            );
        }
    }
    Ok(target)
}

/// Moves a guest, which runs on the target if it ran here.
pub fn migrate(host: &Host, guest: &Guest, target: &Node, with_local_disks: bool) -> Result<()> {
    let started = Instant::now();
    let least = Duration::from_secs(read_text(host, DURATION_FILE).trim().parse().unwrap_or(0));
    let result = local_volumes(host, guest, target, with_local_disks).and_then(|volumes| {
        ensure!(
            target.run(host, &["true"]).is_ok(),
            "Can't connect to destination address using public key"
        );
        log(&format!(
            "starting migration of {} {} to node '{}' ({})",
            noun(guest.kind),
            guest.id,
            target.name,
            target.address.as_deref().unwrap_or_default()
        ));
        guest.set_lock(Some("migrate"))?;
        std::thread::sleep(least.saturating_sub(started.elapsed() + SWITCH_OVER));
        transfer(host, guest, target, &volumes).inspect_err(|_| {
            // A guest that has arrived has no file here any more, and stays locked.
            if guest.config_path.exists() {
                let _ = guest.set_lock(None);
            }
        })
    });

    std::thread::sleep(least.saturating_sub(started.elapsed()));
    let duration = clock::format_duration(started.elapsed());
    if let Err(error) = result {
        log(&format!(
            "ERROR: migration aborted (duration {duration}): {error:#}"
        ));
        bail!("migration aborted");
    }
    log(&format!(
        "migration finished successfully (duration {duration})"
    ));
    Ok(())
}

/// The volumes that must be copied. Fails if something keeps the guest on this node.
fn local_volumes(
    host: &Host,
    guest: &Guest,
    target: &Node,
    with_local_disks: bool,
) -> Result<Vec<String>> {
    let config = guest.config();
    let mut devices = config.numbered_settings(&["hostpci", "parallel", "serial", "usb"]);
    if let Some((key, _)) = devices.find(|(_, value)| !["socket", "spice"].contains(value)) {
        bail!("can't migrate VM which uses local devices: {key}");
    }

    let is_live = guest.kind == GuestKind::Qemu && guest.pid(host).is_some();
    let mut volumes = Vec::new();
    let unused = config.numbered_settings(&["unused"]);
    let unused = unused.map(|(key, value)| Drive::new(key, value));
    for drive in drives(&config)
        .chain(unused)
        .filter(|drive| drive.volume != "none")
    {
        let volume = drive.volume;
        let refusal = |why: &str| anyhow::anyhow!("can't migrate local disk '{volume}': {why}");
        let Some((id, _)) = volume.split_once(':') else {
            if drive.option("shared") == Some("1") {
                continue;
            }
            return Err(refusal("local file/device"));
        };

        let storage = storage::find(host, id)?;
        storage::require_enabled(&storage, &host.name())?;
        storage::require_enabled(&storage, &target.name)?;
        if storage.is_shared() {
            continue;
        }
        if drive.is_cdrom() && !drive.is_cloud_init() {
            return Err(refusal("local cdrom image"));
        }
        if is_live && !with_local_disks && has_guests_data(&drive) {
            return Err(refusal(
                "can't live migrate attached local disks without with-local-disks option",
            ));
        }
        volumes.push(volume.to_owned());
    }
    Ok(volumes)
}

/// Whether the guest may write to a drive.
fn has_guests_data(drive: &Drive) -> bool {
    !drive.is_cdrom() && !drive.key.starts_with("unused")
}

/// Whether QEMU copies this volume of a running guest. The copy then gets the first free name.
fn is_mirrored(guest: &Guest, volume: &str) -> bool {
    let config = guest.config();
    config
        .drives()
        .any(|drive| drive.volume == volume && has_guests_data(&drive) && drive.key != "tpmstate0")
}

fn transfer(host: &Host, guest: &Guest, target: &Node, volumes: &[String]) -> Result<()> {
    let id = guest.id.to_string();
    let program = if guest.kind == GuestKind::Qemu {
        "qm"
    } else {
        "pct"
    };
    let was_running = guest.pid(host).is_some();
    let mut config = guest.config();
    let is_copied = |drive: &Drive| volumes.iter().any(|volume| volume == drive.volume);
    let has_local_disk = drives(&config).any(|drive| has_guests_data(&drive) && is_copied(&drive));
    let is_live = was_running && guest.kind == GuestKind::Qemu && !has_local_disk;
    if !is_live {
        shut_down_or_stop(host, guest, Duration::from_mins(3))?;
    }

    for volume in volumes {
        let name = if was_running && is_mirrored(guest, volume) {
            let (storage, _) = volume.split_once(':').unwrap_or_default();
            format!("{storage}:{id}/vm-{id}-disk-0.raw")
        } else {
            volume.clone()
        };
        let copy = copy_volume(host, target, volume, &name)?;
        // Search the original settings, because an earlier copy may have got this volume's name.
        let mut settings = guest.config().values.into_iter();
        if let Some((key, setting)) = settings.find(|(_, setting)| setting.starts_with(volume)) {
            config
                .values
                .insert(key, setting.replacen(volume, &copy, 1));
        }
    }
    if is_live {
        log(&format!(
            "starting VM {id} on remote node '{}'",
            target.name
        ));
        target.run(host, &["qm", "start", &id, "--migratedfrom", &host.name()])?;
    }

    let moved = config_directory(host, &target.name, guest.kind).join(format!("{id}.conf"));
    fs::rename(&guest.config_path, &moved)
        .with_context(|| format!("Failed to move config to node '{}'", target.name))?;
    guest.stop(host)?;
    super::identity::write_config(&moved, &config)?;
    for volume in volumes {
        fs::remove_file(pvesm::volume_path(host, volume)?)?;
    }

    match (was_running, is_live) {
        (false, _) => Ok(()),
        (true, true) => target.run(host, &["qm", "resume", &id]),
        (true, false) => target.run(host, &[program, "start", &id]),
    }
}

/// Returns the name of the copy, which is `name` unless the target has such a volume already.
fn copy_volume(host: &Host, target: &Node, volume: &str, name: &str) -> Result<String> {
    log(&format!("found local disk '{volume}' (attached)"));
    let mut import = target.ssh(host)?;
    import.args(["pvesm", "import", name, "raw", "-"]);
    import.stdin(File::open(pvesm::volume_path(host, volume)?)?);
    let output = import.stderr(Stdio::inherit()).output()?;

    let text = String::from_utf8_lossy(&output.stdout);
    let copy = text.split('\'').nth(1).filter(|_| output.status.success());
    let copy = copy.with_context(|| format!("storage migration for '{volume}' failed"))?;
    Ok(copy.to_owned())
}
