//! What the stand-ins for `qm` and `pct` share: finding, starting and stopping a guest. Read in the
//! source; no transcript has a running guest.

pub mod boot;
pub mod cloud_image;
pub mod identity;
pub mod migrate;
pub mod pct;
pub mod qm;
pub mod restore;
mod settings;
pub mod vzdump;

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::options::Options;
use super::{ha, nodes, storage};
use crate::db::vm::GuestKind;
use crate::failure::die;
use crate::guests::config::{Drive, VmConfig};
use crate::guests::{Guest, config_directory, find_guest, local_guests};
use crate::host::Host;
use crate::pvesm;

/// How messages call a guest.
const fn noun(kind: GuestKind) -> &'static str {
    match kind {
        GuestKind::Qemu => "VM",
        GuestKind::OpenVz | GuestKind::Lxc => "CT",
    }
}

fn vmid(options: &Options) -> Result<u32> {
    options.number("vmid", 100)?.context("no VMID")
}

/// A guest of this node.
pub fn find(host: &Host, kind: GuestKind, id: u32) -> Result<Guest> {
    find_guest(host, kind, &id.to_string()).map_err(|_| {
        let directory = match kind {
            GuestKind::Qemu => "qemu-server",
            GuestKind::OpenVz | GuestKind::Lxc => "lxc",
        };
        let file = format!("nodes/{}/{directory}/{id}.conf", host.name());
        die(2, format!("Configuration file '{file}' does not exist"))
    })
}

/// The virtual machines and containers of this node, by VMID.
pub fn all_local(host: &Host) -> Vec<Guest> {
    let mut guests = local_guests(host, GuestKind::Qemu);
    guests.extend(local_guests(host, GuestKind::Lxc));
    guests.sort_by_key(|guest| guest.id);
    guests
}

/// The disks and CD drives of a virtual machine, or the mount points of a container.
fn drives(config: &VmConfig) -> impl Iterator<Item = Drive<'_>> {
    config.drives().chain(config.mount_points())
}

fn name(guest: &Guest) -> String {
    match (guest.kind, guest.value("name:"), guest.value("hostname:")) {
        (GuestKind::Qemu, "", _) => format!("VM {}", guest.id),
        (GuestKind::Qemu, name, _) => name.to_owned(),
        (_, _, "") => format!("CT{}", guest.id),
        (_, _, name) => name.to_owned(),
    }
}

/// In MiB, from `4096` or `current=4096`.
fn memory(guest: &Guest) -> u64 {
    let mut parts = guest.value("memory:").split(',');
    let found = parts.find_map(|part| part.trim_start_matches("current=").parse().ok());
    found.unwrap_or(512)
}

fn state(host: &Host, guest: &Guest) -> &'static str {
    match guest.pid(host) {
        Some(_) => "running",
        None => "stopped",
    }
}

/// This node's guests of one kind, as the API lists them.
pub fn list(host: &Host, kind: GuestKind) -> Vec<Value> {
    let entry = |guest: &Guest| {
        let mut entry = json!({
            "vmid": guest.id,
            "name": name(guest),
            "status": state(host, guest),
            "maxmem": memory(guest) << 20,
            "template": u8::from(guest.value("template:") == "1"),
        });
        if !guest.value("lock:").is_empty() {
            entry["lock"] = guest.value("lock:").into();
        }
        entry
    };
    local_guests(host, kind).iter().map(entry).collect()
}

fn require_unlocked(guest: &Guest) -> Result<()> {
    match guest.value("lock:") {
        "" => Ok(()),
        lock => bail!("{} is locked ({lock})", noun(guest.kind)),
    }
}

/// Takes a VMID for a new guest, with a configuration that has only a lock and an identity.
fn reserve(host: &Host, kind: GuestKind, id: u32) -> Result<Guest> {
    if let Some(owner) = nodes::guests(host).get(&id) {
        let noun = noun(owner.kind);
        bail!("{noun} {id} already exists on node '{}'", owner.node);
    }
    let file = config_directory(host, &host.name(), kind).join(format!("{id}.conf"));
    identity::claim_vmid(host, id)?;
    identity::write_config(&file, &VmConfig::parse("lock: create"))?;
    find(host, kind, id)
}

/// Starts a guest. Unlike on 3.2, that needs quorum.
pub fn start(host: &Host, guest: &Guest) -> Result<()> {
    nodes::require_quorum(host)?;
    ensure!(
        guest.value("template:") != "1",
        "you can't start a {} if it's a template",
        noun(guest.kind)
    );
    require_unlocked(guest)?;
    launch(host, guest, false)
}

fn launch(host: &Host, guest: &Guest, is_paused: bool) -> Result<()> {
    for mount in guest.config().mount_points() {
        if let Some((id, _)) = mount.volume.split_once(':') {
            storage::activate_by_id(host, id)?;
        }
        let path = pvesm::volume_path(host, mount.volume)?;
        ensure!(path.exists(), "volume '{}' does not exist", mount.volume);
    }
    require_snippet(host, guest.value("hookscript:"))?;
    for drive in guest.config().drives().filter(Drive::is_cloud_init) {
        // A live migration takes the image along.
        for option in guest.value("cicustom:").split(',').filter(|_| !is_paused) {
            require_snippet(host, option.rsplit('=').next().unwrap_or(option))?;
        }
        let image = pvesm::volume_path(host, drive.volume)?;
        fs::create_dir_all(image.with_file_name(""))?;
        fs::write(image, "a stand-in for the generated image\n")?;
    }
    guest.launch(host, is_paused)?;
    leave_control_group(host, guest)
}

/// `volume` is empty for a guest without that snippet. No hook script is run.
fn require_snippet(host: &Host, volume: &str) -> Result<()> {
    if let Some((id, name)) = volume.split_once(':') {
        let file = storage::activate_by_id(host, id)?.join(name);
        ensure!(file.exists(), "snippet '{volume}' does not exist");
    }
    Ok(())
}

/// A guest has a control group of its own, so that it outlives the unit that started it. The
/// empty group stays afterwards, which a real container's does only after a failure.
fn leave_control_group(host: &Host, guest: &Guest) -> Result<()> {
    if !host.path("/run/systemd/system").exists() {
        return Ok(());
    }
    let group = host.path(&match guest.kind {
        GuestKind::Qemu => format!("/sys/fs/cgroup/qemu.slice/{}.scope", guest.id),
        GuestKind::OpenVz | GuestKind::Lxc => format!("/sys/fs/cgroup/lxc/{}", guest.id),
    });
    let pid = guest.pid(host).context("start failed")?;
    fs::create_dir_all(&group)
        .and_then(|()| fs::write(group.join("cgroup.procs"), pid.to_string()))
        .with_context(|| format!("moving the guest to {}", group.display()))
}

/// Shuts a guest down, and stops it if that takes longer than `limit`.
pub fn shut_down_or_stop(host: &Host, guest: &Guest, limit: Duration) -> Result<()> {
    if let Err(error) = guest.shut_down(host, limit) {
        eprintln!("{error:#}");
    }
    guest.stop(host)
}

/// The commands that `qm` and `pct` have in common.
fn run_common(host: &Host, kind: GuestKind, command: &str, options: &Options) -> Result<()> {
    let guest = find(host, kind, vmid(options)?)?;
    if ha::is_managed(host, guest.id) && ask_ha(host, &guest, command, options)? {
        return Ok(());
    }

    match command {
        "status" => println!("status: {}", state(host, &guest)),
        "config" => print!("{}", guest.config().without_snapshots()),
        "unlock" => guest.set_lock(None)?,
        "start" => start(host, &guest)?,
        "migrate" => {
            let target = migrate::check_request(host, &guest, options)?;
            migrate::migrate(host, &guest, &target, options.is_on("with-local-disks"))?;
        }
        "destroy" => destroy(host, &guest)?,
        _ => {
            if kind == GuestKind::Lxc {
                ensure!(guest.pid(host).is_some(), "CT {} not running", guest.id);
            }
            if !options.is_on("skiplock") {
                require_unlocked(&guest)?;
            }
            let limit = Duration::from_secs(options.number("timeout", 0)?.unwrap_or(60).into());
            if command == "shutdown" && options.is_on("forceStop") {
                return shut_down_or_stop(host, &guest, limit);
            }
            if command == "shutdown" {
                guest.shut_down(host, limit)?;
            }
            guest.stop(host)?;
        }
    }
    Ok(())
}

/// For a guest of HA, a command only asks the manager, and returns before anything has happened.
/// Returns whether the command is such a one.
fn ask_ha(host: &Host, guest: &Guest, command: &str, options: &Options) -> Result<bool> {
    let subject = format!("{} {}", noun(guest.kind), guest.id);
    let resource = ha::resource_id(guest.kind, guest.id);
    match command {
        "start" => {
            nodes::require_quorum(host)?;
            println!("Requesting HA start for {subject}");
            ha::request_state(host, &resource, "started")?;
        }
        "stop" | "shutdown" => {
            println!("Requesting HA stop for {subject}");
            let default = if command == "stop" { "0" } else { "60" };
            let limit = options.get("timeout").unwrap_or(default);
            ha::queue_command(host, &format!("stop {resource} {limit}"))?;
        }
        "migrate" => {
            let target = migrate::check_request(host, guest, options)?.name;
            println!("Requesting HA migration for {subject} to node {target}");
            ha::queue_command(host, &format!("migrate {resource} {target}"))?;
        }
        "destroy" => {
            bail!("unable to remove {subject} - used in HA resources and purge parameter not set.")
        }
        _ => return Ok(false),
    }
    Ok(true)
}

fn destroy(host: &Host, guest: &Guest) -> Result<()> {
    require_unlocked(guest)?;
    ensure!(
        guest.pid(host).is_none(),
        "{} {} is running - destroy failed",
        noun(guest.kind),
        guest.id
    );
    nodes::require_quorum(host)?;
    remove_volumes(host, guest)?;
    Ok(fs::remove_file(&guest.config_path)?)
}

/// Removes the volumes that the guest uses and owns.
fn remove_volumes(host: &Host, guest: &Guest) -> Result<()> {
    let own = format!(":{}/", guest.id);
    for drive in drives(&guest.config()).filter(|drive| drive.volume.contains(&own)) {
        if let Err(error) = fs::remove_file(pvesm::volume_path(host, drive.volume)?) {
            eprintln!("Could not remove disk '{}': {error}", drive.volume);
        }
    }
    Ok(())
}

fn random_bytes<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes)
        .ok()
        .context("no random numbers")?;
    Ok(bytes)
}

pub fn random_uuid() -> Result<String> {
    let mut text = format!("{:032x}", u128::from_be_bytes(random_bytes()?));
    for at in [8, 13, 18, 23] {
        text.insert(at, '-');
    }
    Ok(text)
}
