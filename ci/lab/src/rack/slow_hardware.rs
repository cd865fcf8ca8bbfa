//! Ordinary hardware for a server: links of 1 Gbit/s, and disks whose flush takes 8 ms.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use nix::mount::{MntFlags, umount2};
use storage_lab::{GIGABIT_QDISC, SLOW_FLUSH, SlowDisk, output_of};

use super::server::DISK_FILES;
use super::{Rack, RackServer};
use crate::net::LabNetwork;

impl Rack<'_> {
    /// Takes effect at each server's next boot.
    pub(crate) fn use_slow_hardware(&mut self) {
        self.has_slow_hardware = true;
        for server in &mut self.servers {
            server.has_slow_hardware = true;
        }
    }
}

/// Covers the disk images in `directory`, before their server boots.
pub(super) fn cover_disks(directory: &Path) -> Result<Vec<SlowDisk>> {
    let mut disks = Vec::new();
    for name in DISK_FILES {
        let disk = SlowDisk::mount(
            &|program: &str| Command::new(program),
            &directory.join(name),
        )?;
        disk.set_flush_time(Some(SLOW_FLUSH));
        disks.push(disk);
    }
    Ok(disks)
}

/// Undoes [`cover_disks`] for all but the server, whose loop devices keep the slow disks open.
pub(super) fn uncover_disks(directory: &Path) -> Result<()> {
    for name in DISK_FILES {
        umount2(&directory.join(name), MntFlags::MNT_DETACH)
            .with_context(|| format!("uncovering the disk {name}"))?;
    }
    Ok(())
}

/// Limits both directions of the link of a server that has just booted, and lets its system disk
/// get flushes, which other servers do without.
pub(super) fn finish_boot(server: &RackServer, net: &LabNetwork) -> Result<()> {
    let limit = |device: &str| format!("qdisc add dev {device} root {GIGABIT_QDISC}");
    net.run(&cias_host::runner::Command::new("tc").args(limit(&server.port()).split(' ')))?;
    output_of(server.host_programs()?("tc").args(limit("bond0").split(' ')))?;

    server.run("/usr/bin/mount -o remount,barrier=1 /dev/xvda /")?;
    Ok(())
}
