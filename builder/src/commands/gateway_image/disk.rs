//! The gateway VM's disk. No file system is created here, so this needs no root and writes no
//! dates.
//!
//! | from | what |
//! |---|---|
//! | 0 | GRUB and the partition table |
//! | 1 MiB | the seed: space for the keys and addresses that the Master gives the VM |
//! | 2 MiB | the kernel, and the initrd with all our files |
//! | partition 1 | Debian, read-only |
//! | partition 2 | zeros, which the VM formats for its own data |

use std::fs;
use std::io::{Cursor, Read};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use cias_gateway::script;
use cias_gateway::vm::{SEED_LABEL, SEED_LABEL_OFFSET};
use cias_host::files;
use cias_host::runner::Runner;

use super::debian::DebianSystem;
use crate::formats::cpio;
use crate::io::host_tools::Grub;

pub(crate) const DISK_BYTES: u64 = 4 << 30;

const SECTOR_BYTES: usize = 512;
const MIB: usize = 1 << 20;
const KERNEL_OFFSET: usize = 2 * MIB;
/// Where the partition table begins in the first sector.
const PARTITION_TABLE_OFFSET: usize = 446;
/// The VM reboots after a panic. Programs use the last console, and Proxmox VE shows only that one.
const KERNEL_ARGS: &str = "quiet panic=10 console=ttyS0 console=tty0";

const NODE_PROGRAM_PATH: &str = "usr/sbin/cias-firstboot";
const INIT_SCRIPT: &str = include_str!("../../../../overlay/gateway/init");

/// The files that are laid over Debian's: path, mode and text.
const OVERLAY_FILES: [(&str, u32, &str); 7] = [
    (
        "etc/acpi/PWRF/00000080",
        0o755,
        include_str!("../../../../overlay/gateway/power-button"),
    ),
    ("etc/cias-router/appliance", 0o644, ""),
    ("etc/hosts", 0o644, "127.0.0.1 localhost cias-router\n"),
    (
        "etc/inittab",
        0o644,
        include_str!("../../../../overlay/gateway/inittab"),
    ),
    (
        "etc/ssh/sshd_config",
        0o644,
        include_str!("../../../../overlay/gateway/sshd_config"),
    ),
    (
        "usr/lib/cias/boot",
        0o755,
        include_str!("../../../../overlay/gateway/boot"),
    ),
    (
        "usr/lib/cias/service",
        0o755,
        include_str!("../../../../overlay/gateway/service"),
    ),
];

/// The disk's content up to where only zeros follow, and its length. `scratch` is for temporary
/// files.
pub(crate) fn assemble(
    runner: &dyn Runner,
    system: &DebianSystem,
    program: &[u8],
    scratch: &Path,
) -> Result<(impl Read, u64)> {
    let mut head = vec![0; KERNEL_OFFSET];
    let label_offset = usize::try_from(SEED_LABEL_OFFSET)?;
    head[label_offset..label_offset + SEED_LABEL.len()].copy_from_slice(SEED_LABEL);

    // GRUB loads the kernel and the initrd by their sector numbers.
    let mut append = |bytes: Vec<u8>| {
        let sectors = format!(
            "(hd0){}+{}",
            head.len() / SECTOR_BYTES,
            bytes.len().div_ceil(SECTOR_BYTES)
        );
        head.extend(bytes);
        head.resize(head.len().next_multiple_of(MIB), 0);
        sectors
    };
    let kernel = append(system.read("vmlinuz")?);
    let initrd = append(make_initrd(system, program)?);

    let commands = format!("linux {kernel} {KERNEL_ARGS}\ninitrd {initrd}\nboot\n");
    let loader = make_boot_loader(runner, &commands, scratch)?;
    ensure!(
        loader.len() <= label_offset,
        "GRUB has {} bytes, wanted at most {label_offset}",
        loader.len()
    );
    head[..loader.len()].copy_from_slice(&loader);

    let root = system.open_root_image()?;
    let root_start = head.len() as u64;
    let used = head.len() as u64 + root.metadata()?.len();
    let data_start = used.next_multiple_of(MIB as u64);
    let table = [
        partition_entry(0x80, root_start, data_start)?,
        partition_entry(0, data_start, DISK_BYTES)?,
        vec![0; 32],
    ]
    .concat();
    head[PARTITION_TABLE_OFFSET..SECTOR_BYTES - 2].copy_from_slice(&table);
    Ok((Cursor::new(head).chain(root), used))
}

/// A partition table entry of type Linux, without cylinders and heads.
fn partition_entry(flag: u8, start: u64, end: u64) -> Result<Vec<u8>> {
    let sectors = |bytes: u64| u32::try_from(bytes / SECTOR_BYTES as u64).map(u32::to_le_bytes);
    Ok([
        [flag, 0xfe, 0xff, 0xff],
        [0x83, 0xfe, 0xff, 0xff],
        sectors(start)?,
        sectors(end - start)?,
    ]
    .concat())
}

/// GRUB with these commands. By default its first sector loads the rest from the second sector on.
fn make_boot_loader(runner: &dyn Runner, commands: &str, scratch: &Path) -> Result<Vec<u8>> {
    let config = scratch.join("grub.cfg");
    let core = scratch.join("core.img");
    fs::write(&config, commands).with_context(|| format!("writing {}", config.display()))?;
    let grub = Grub::locate()?;
    let call = grub
        .mkimage("i386-pc")
        .args(["-p", "(hd0)", "-c", &config.to_string_lossy()])
        .args(["-o", &core.to_string_lossy(), "biosdisk", "linux", "boot"]);
    runner.run(&call).context("making the boot loader")?;
    Ok([files::read(&grub.file("boot.img"))?, files::read(&core)?].concat())
}

fn make_initrd(system: &DebianSystem, program: &[u8]) -> Result<Vec<u8>> {
    let mut archive = cpio::directory("dev");
    archive.extend(cpio::char_device("dev/console", (5, 1)));
    archive.extend(cpio::small_file("init", 0o755, INIT_SCRIPT.as_bytes()));
    archive.extend(cpio::small_file("busybox", 0o755, &system.read("busybox")?));
    for name in system.boot_modules()? {
        archive.extend(cpio::small_file(&name, 0o644, &system.read(&name)?));
    }

    let mut add = |path: &str, entry: &dyn Fn(&str) -> Vec<u8>| {
        let path = format!("files/{path}");
        // The kernel creates no missing directory, and does not mind one that comes twice.
        archive.extend(
            path.match_indices('/')
                .flat_map(|(at, _)| cpio::directory(&path[..at])),
        );
        archive.extend(entry(&path));
    };
    for (path, mode, text) in OVERLAY_FILES {
        add(path, &|name| cpio::small_file(name, mode, text.as_bytes()));
    }
    add(NODE_PROGRAM_PATH, &|name| {
        cpio::small_file(name, 0o755, program)
    });

    let scripts = script::SCRIPT_NAMES.map(|name| format!("{}/{name}", script::SCRIPT_DIR));
    for path in scripts.iter().map(String::as_str).chain(["/usr/sbin/cias"]) {
        add(&path[1..], &|name| {
            cpio::symlink(name, &format!("/{NODE_PROGRAM_PATH}"))
        });
    }
    archive.extend(cpio::trailer());
    Ok(archive)
}
