//! The commands that make a template from a cloud image (docs/dev/facts-pve-9.md 6.4).

use std::time::Duration;

use anyhow::Result;
use cias_host::runner::{Command, Runner};
use cias_host::system::Sysroot;
use cias_site::template::TemplateConfig;

use super::commands::as_task;
use crate::storage::Storage;

/// For downloading or importing an image.
const TRANSFER_TIMEOUT: Duration = Duration::from_hours(2);

/// A clone inherits these. With `onboot` it becomes a resource of HA, while a template is never
/// started. Cloud images expect a serial port, and some have no driver for an IDE or SATA drive.
const SETTINGS: &str = "--template 1 --onboot 1 --ostype l26 --cpu x86-64-v2-AES --cores 2 \
    --memory 2048 --serial0 socket --scsihw virtio-scsi-single --boot order=scsi0 \
    --net0 virtio,bridge=vmbr0 --ipconfig0 ip=dhcp";

/// Downloads `url` to the file `name` on the storage `local`, through the proxy of `datacenter.cfg`.
/// The exit code is 0 even after a failure, but only a file that has the `checksum` gets that name.
///
/// Proxmox VE would fill the system disk, on which pmxcfs then fails, so a file ends at `max_bytes`.
pub fn download(url: &str, checksum: &str, name: &str, max_bytes: u64) -> Command {
    let algorithm = format!("sha{}", checksum.len() * 4);
    let limit = Command::new("prlimit").args([&format!("--fsize={max_bytes}"), "--"]);
    Command::new("pvesh")
        .args(["create", "/nodes/localhost/storage/local/download-url"])
        .args(["--content", "import", "--filename", name, "--url", url])
        .args(["--checksum-algorithm", &algorithm, "--checksum", checksum])
        .timeout(TRANSFER_TIMEOUT)
        .wrapped_in(limit.program(), limit.arguments())
}

/// Makes the whole template in one call. Its VMID has only a placeholder until the disks are
/// complete, whereas `qm template` would mark a VM before it converts the disks.
pub fn create(
    template: &TemplateConfig,
    storage: &str,
    definition: &Storage,
    ssh_keys: &[String],
) -> Command {
    // A raw file cannot have snapshots.
    let format = definition.directory().map_or("", |_| ",format=qcow2");
    // The import of a path ends by making a base image, which LVM cannot. That of a volume does not.
    let image = if definition.kind == "lvm" {
        format!("local:import/{}", template.image_name())
    } else {
        template.image_on_node()
    };
    let disk = format!("{storage}:0,import-from={image},discard=on{format}");
    let command = as_task(Command::new("qm"))
        .args([
            "create",
            &template.vmid.to_string(),
            "--name",
            &template.name,
        ])
        .args(["--scsi0", &disk, "--scsi1", &format!("{storage}:cloudinit")])
        .args(SETTINGS.split(' '))
        .timeout(TRANSFER_TIMEOUT);
    if ssh_keys.is_empty() {
        return command;
    }
    command
        .args(["--sshkeys", "/dev/stdin"])
        .stdin(ssh_keys.join("\n"))
}

/// Whether [`create`] is at work on this node. `qm`, its task and `qemu-img` each outlive a caller
/// that is killed, and the first and the last name the image.
pub fn is_being_created(root: &Sysroot, vmid: u32) -> bool {
    let names_image = |words: &[&str]| words.iter().any(|it| it.contains("import/cias-"));
    super::local::is_being_moved(root, vmid) || !root.find_processes(names_image).is_empty()
}

/// The disks on `storage` that belong to `vmid`, whether or not there is such a guest.
pub fn disks_of(runner: &dyn Runner, storage: &str, vmid: u32) -> Result<Vec<String>> {
    let list = Command::new("pvesm")
        .args(["list", storage, "-content", "images"])
        .args(["-vmid", &vmid.to_string()]);
    let table = runner.run(&list)?.stdout;
    let volumes = table.lines().filter_map(|row| row.split(' ').next());
    let is_volume = |word: &&str| word.starts_with(&format!("{storage}:"));
    Ok(volumes.filter(is_volume).map(str::to_owned).collect())
}
