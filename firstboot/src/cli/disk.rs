//! `cias disk`.

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_operations::run_operation;
use cias_operations::storage::disk;
use cias_state::shared_storage::SharedStorage;
use cias_storage::ceph;
use cias_storage::disks::DataDisks;
use clap::Subcommand;

use super::OutputArgs;
use super::operations::{ConfirmArgs, after_help, print_report};
use super::print::print;

#[derive(Debug, Subcommand)]
pub enum DiskCommand {
    /// Show each disk of this node, and its use or why it has none
    ///
    /// Changes nothing. Needs root.
    #[command(after_long_help = "\
Exit codes: 0 shown; 1 not root; 3 /etc/cias/site.toml is missing or wrong;
6 another `cias` is at work on the disks.

Examples:
  cias disk list
  cias disk list --json")]
    List(OutputArgs),
    /// Give a disk or a file system to the shared storage
    ///
    /// Formats a disk and mounts it below /data, unless it is in use, or a guest, a storage or
    /// /etc/fstab names it. A file system that you have mounted directly below /data is used as it
    /// is, and so is a disk that was removed. Also calls off a removal. Needs root.
    ///
    /// With Ceph, the disk gets an OSD instead. An OSD of this cluster is used as it is.
    #[command(after_long_help = after_help(&["cias disk add /dev/sdc --dry-run", "cias disk add /dev/sdd --wipe", "cias disk add /data/big"]))]
    Add {
        /// A whole disk by any of its paths, or a mount point
        disk: String,
        /// Format the disk even if it holds foreign data, which is lost
        #[arg(long)]
        wipe: bool,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Drain a data disk, and stop using it
    ///
    /// Waits until the disk's chunks are on other nodes, while guests run. A disk that CIAS has
    /// formatted is then unmounted and leaves /etc/fstab. Also removes a disk that is dead or
    /// missing, if each chunk has another copy. Erases no file system. Needs root.
    ///
    /// With Ceph, waits until other OSDs have the data, and then destroys the OSD and wipes its
    /// disk. An OSD that is down is purged, if all data is available without it.
    #[command(after_long_help = after_help(&["cias disk remove /data/disk2 --dry-run", "cias disk remove /dev/sdc"]))]
    Remove {
        /// The disk by any of its paths, its mount point, or its OSD such as osd.3
        disk: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

pub(super) fn dispatch(root: &Sysroot, command: DiskCommand) -> Result<()> {
    match command {
        DiskCommand::List(output) => list(root, output),
        DiskCommand::Add {
            disk,
            wipe,
            confirm,
        } => {
            let disk = disk.trim_end_matches('/');
            let report = run_operation(root, "cias disk add", |local_node| {
                disk::add(local_node, disk, wipe, confirm.confirmation())
            })?;
            print_report(confirm.output, &report)
        }
        DiskCommand::Remove { disk, confirm } => {
            confirm.run(root, "disk remove", |local_node, confirmation| {
                disk::remove(local_node, disk.trim_end_matches('/'), confirmation)
            })
        }
    }
}

fn list(root: &Sysroot, output: OutputArgs) -> Result<()> {
    root.require_root("cias disk list")?;
    let site = cias_site::installed::load(root)?;
    let _muted = cias_host::logging::mute();
    let runner = cias_platform::programs::quiet_runner();
    let system = System::new(root.clone(), &runner);
    let list = if SharedStorage::of(root, &site).has_ceph() {
        ceph::disks::list(&system, &site)?
    } else {
        DataDisks::new(&site).list(&system)?
    };
    print(output.json, &list, || list.to_string())
}
