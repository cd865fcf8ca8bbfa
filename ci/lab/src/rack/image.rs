//! The system disk of a server in a container: the base system and the packages of a remastered
//! image.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_builder::formats::iso9660::IsoImage;
use cias_host::runner::{Command, HostRunner, Runner};
use cias_platform::Platform;

use crate::backends::container::WATCHDOG_SCRIPT;
use crate::base::write_file;
use crate::context::Lab;
use crate::harness::install_run;
use crate::harness::unpack::unpack_base_system;
use crate::{cache, site, wait};

const INSTALL_SCRIPT: &str = include_str!("install.sh");

const PVE9_INSTALL_SCRIPT: &str = include_str!("install-pve9.sh");

const MOUNT_SCRIPT: &str = include_str!("mount.sh");

const SYNC_SCRIPT: &str = include_str!("sync.sh");

/// The directory with the disk `system`, a blank disk `data`, the site file and our package
/// `cias.deb`.
pub fn ensure(lab: &Lab) -> Result<PathBuf> {
    ensure_cached(lab, "container", install)
}

/// The same for a server of Proxmox VE 3.2 that was installed by the stock boot label.
pub(crate) fn ensure_installed_by_hand(lab: &Lab) -> Result<PathBuf> {
    ensure_cached(lab, "container-by-hand", |lab, iso, directory| {
        let root = directory.join("root");
        unpack_base_system(&IsoImage::open(iso)?, &root)?;
        // Our package tells the boot labels apart by the kernel's command line.
        write_file(&root, "/proc/cmdline", 0o644, "quiet\n")?;
        install_unpacked(lab, directory)
    })
}

fn ensure_cached(
    lab: &Lab,
    name: &str,
    install: fn(&Lab, &Path, &Path) -> Result<()>,
) -> Result<PathBuf> {
    let directory = lab.directory.join(name);
    let mut parts = install_run::installation_inputs(lab)?;
    parts.extend(
        [
            INSTALL_SCRIPT,
            PVE9_INSTALL_SCRIPT,
            WATCHDOG_SCRIPT,
            MOUNT_SCRIPT,
            SYNC_SCRIPT,
        ]
        .map(Vec::from),
    );
    parts.push(include_str!("image.rs").into());
    if let Some(archive) = &lab.real_programs {
        parts.push(
            std::fs::read(archive).with_context(|| format!("reading {}", archive.display()))?,
        );
    }
    cache::ensure(&directory, &parts, || {
        let iso = directory.join("cluster.iso");
        site::remaster(
            &lab.programs,
            &lab.base,
            &site::make(&lab.programs, &directory, |_| ())?,
            &iso,
        )?;
        install(lab, &iso, &directory)?;
        cache::remove(&iso)
    })?;
    Ok(directory)
}

/// Makes the disks `system` and `data` in `directory` from the remastered image `iso`, and copies
/// our package there.
pub(crate) fn install(lab: &Lab, iso: &Path, directory: &Path) -> Result<()> {
    unpack_base_system(&IsoImage::open(iso)?, &directory.join("root"))?;
    install_unpacked(lab, directory)
}

/// Like [`install`], from an image that has been unpacked to `root` in `directory`.
pub(crate) fn install_unpacked(lab: &Lab, directory: &Path) -> Result<()> {
    let root = directory.join("root");
    write_file(&root, "/usr/sbin/watchdog", 0o755, WATCHDOG_SCRIPT)?;
    if let Some(archive) = &lab.real_programs {
        std::fs::copy(archive, root.join("tmp/proxmox.tar"))?;
    }
    let install_script = match lab.platform() {
        Platform::Pve3 => INSTALL_SCRIPT,
        Platform::Pve9 => PVE9_INSTALL_SCRIPT,
    };

    let run = |command: Command| {
        HostRunner::unrestricted().run(&command.timeout(wait::scaled(Duration::from_mins(10))))
    };
    let shown = |path: &Path| path.display().to_string();
    run(Command::new("unshare").args([
        "--net",
        "--mount",
        "--ipc",
        "--uts",
        "--pid",
        "--fork",
        "chroot",
        &shown(&root),
        "bash",
        "-c",
        install_script,
    ]))?;
    write_file(&root, "/usr/sbin/mount", 0o755, MOUNT_SCRIPT)?;
    add_syncs(&root, lab.platform())?;
    std::fs::copy(root.join("root/cias.deb"), directory.join("cias.deb"))?;

    run(Command::new("mkfs.ext4").args([
        "-q",
        "-d",
        &shown(&root),
        &shown(&directory.join("system")),
        "4G",
    ]))?;
    std::fs::File::create(directory.join("data"))?.set_len(8 << 30)?;
    cache::remove(&root)
}

/// Makes a server sync its disks where a real one does.
fn add_syncs(root: &Path, platform: Platform) -> Result<()> {
    write_file(root, "/usr/sbin/sync", 0o755, SYNC_SCRIPT)?;
    if platform == Platform::Pve9 {
        // In a container, systemd leaves the last sync of a shutdown to the host.
        write_file(
            root,
            "/usr/lib/systemd/system-shutdown/sync",
            0o755,
            SYNC_SCRIPT,
        )?;
        // A real server's host keys are on its disk since the installation.
        write_file(
            root,
            "/etc/systemd/system/lab-ssh-keys.service.d/sync.conf",
            0o644,
            "[Service]\nExecStart=/usr/sbin/sync\n",
        )?;
    }
    Ok(())
}
