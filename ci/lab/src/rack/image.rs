//! The system disk of a server in a container: the base system and the packages of a remastered
//! image.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use cias_builder::formats::iso9660::IsoImage;
use cias_host::runner::{Command, HostRunner, Runner};

use crate::backends::container::WATCHDOG_SCRIPT;
use crate::base::write_file;
use crate::context::Lab;
use crate::harness::install_run;
use crate::harness::unpack::unpack_base_system;
use crate::{cache, site, wait};

const INSTALL_SCRIPT: &str = include_str!("install.sh");

/// The directory with the disk `system`, a blank disk `data`, the site file and our package
/// `cias.deb`.
pub fn ensure(lab: &Lab) -> Result<PathBuf> {
    let directory = lab.directory.join("container");
    let mut parts = install_run::installation_inputs(lab)?;
    parts.extend([INSTALL_SCRIPT, WATCHDOG_SCRIPT, include_str!("image.rs")].map(Vec::from));
    cache::ensure(&directory, &parts, || {
        let iso = directory.join("cluster.iso");
        site::remaster(
            &lab.programs,
            &lab.base,
            &site::make(&lab.programs, &directory, |_| ())?,
            &iso,
        )?;
        install(&iso, &directory)?;
        cache::remove(&iso)
    })?;
    Ok(directory)
}

/// Makes the disks `system` and `data` in `directory` from the remastered image `iso`, and copies
/// our package there.
pub(crate) fn install(iso: &Path, directory: &Path) -> Result<()> {
    let root = directory.join("root");
    unpack_base_system(&IsoImage::open(iso)?, &root)?;
    write_file(&root, "/usr/sbin/watchdog", 0o755, WATCHDOG_SCRIPT)?;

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
        INSTALL_SCRIPT,
    ]))?;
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
