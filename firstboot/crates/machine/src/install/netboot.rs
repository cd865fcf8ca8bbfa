//! The first process of a network boot.
//!
//! The boot loader has loaded two files into memory: the ISO image with a blank site region, and
//! the region for this server. The kernel starts this program instead of Proxmox's `/init`. It
//! writes the region into the image, and then Proxmox's `/init` goes on as if booted from a CD.
//!
//! Nothing is mounted yet, so this code needs no `/proc`. Messages go through the kernel log, which
//! appears on every console.
#![expect(
    clippy::disallowed_methods,
    reason = "it changes a file in place, in the memory of this boot"
)]

use std::ffi::{CString, OsStr};
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_host::{files, text};
use cias_site::region;
use serde::{Deserialize, Serialize};

/// The path of this program, for the kernel's `rdinit=`.
pub const NETBOOT_PROGRAM: &str = "/cias-netboot";
/// The builder's description of the image, as JSON.
pub const IMAGE_INFO_FILE: &str = "/cias-netboot.json";
/// The ISO image. Proxmox's `/init` looks for this name.
pub const IMAGE_FILE: &str = "/proxmox.iso";
/// The site's region.
pub const SITE_REGION_FILE: &str = "/cias-site.bin";

/// The script that starts Proxmox's installer.
const STOCK_INIT: &str = "/init";
/// The kernel's log. Priority 0 is shown whatever `quiet` says.
const KERNEL_LOG: &str = "/dev/kmsg";
/// The firmware and the kernel reserve some memory, so the kernel may report up to a sixteenth
/// less.
const RESERVED_MEMORY_DIVISOR: u64 = 16;

/// The builder's description of the image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageInfo {
    /// The offset of the site's region in the image.
    #[serde(rename = "region")]
    pub region_offset: u64,
    /// The memory that a server needs, in MiB.
    #[serde(rename = "memory")]
    pub required_memory_mib: u64,
    /// Empty unless the whole image would be too large for the boot loader.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub relocations: Vec<Relocation>,
}

/// A part of the image's end that is served in the place of a file that the installer never reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relocation {
    pub served_at: u64,
    pub belongs_at: u64,
    pub bytes: u64,
}

/// Was this program started by the kernel of a network boot?
pub fn is_netboot_init(name: Option<&OsStr>) -> bool {
    name == Some(OsStr::new(NETBOOT_PROGRAM)) && std::process::id() == 1
}

/// Writes the site into the image and executes Proxmox's `/init`. On failure, reports why and waits
/// for ever, because the kernel panics when its first process ends.
pub fn start() -> ! {
    let failure = match embed_site_region(&Sysroot::default(), total_memory_mib())
        .and_then(|()| exec_stock_init())
    {
        Ok(never) => match never {},
        Err(error) => error,
    };
    print_to_consoles(&format!(
        "the installation over the network stopped: {failure:#}. Ctrl-Alt-Del restarts this server."
    ));
    loop {
        std::thread::park();
    }
}

/// Writes the site's region into the image, if both are complete and `memory` (in MiB) is enough.
pub fn embed_site_region(root: &Sysroot, memory: u64) -> Result<()> {
    let info = std::fs::read(root.path(IMAGE_INFO_FILE))
        .with_context(|| format!("reading {IMAGE_INFO_FILE}"))?;
    let info: ImageInfo = serde_json::from_slice(&info).map_err(|_| {
        ErrorClass::BadInput.error(format!(
            "{IMAGE_INFO_FILE} is damaged; start this server again"
        ))
    })?;

    let too_little_memory = |what: &str| {
        ErrorClass::Refused.error(format!(
            "{what}: this server has {memory} MiB of memory, and an installation over the network needs {} MiB; \
             install it from a CD or a USB drive, or add memory",
            info.required_memory_mib
        ))
    };
    if memory < info.required_memory_mib - info.required_memory_mib / RESERVED_MEMORY_DIVISOR {
        return Err(too_little_memory("the memory is too small"));
    }

    // The boot loader loads the site last, so it is the first thing missing when memory runs out.
    // The image's length proves nothing: the kernel sets a file's length before it fills the file.
    let site = std::fs::read(root.path(SITE_REGION_FILE)).unwrap_or_default();
    if site.len() != region::REGION_SIZE {
        return Err(too_little_memory(
            "the image and the site's data have not arrived whole",
        ));
    }

    let image = OpenOptions::new()
        .read(true)
        .write(true)
        .open(root.path(IMAGE_FILE))
        .context("opening the image")?;
    for relocation in &info.relocations {
        move_back(&image, relocation).context("restoring the end of the image")?;
    }
    write_region(&image, info.region_offset, &site)
        .context("putting the site's data into the image")?;

    // A running program may remove its own file.
    for path in [SITE_REGION_FILE, IMAGE_INFO_FILE, NETBOOT_PROGRAM] {
        files::remove(&root.path(path))?;
    }
    Ok(())
}

fn move_back(image: &File, relocation: &Relocation) -> Result<()> {
    let mut bytes = vec![0; usize::try_from(relocation.bytes)?];
    image.read_exact_at(&mut bytes, relocation.served_at)?;
    image.write_all_at(&bytes, relocation.belongs_at)?;
    Ok(())
}

/// Writes the region at `offset`. If that space is not blank, this is not the expected image.
fn write_region(image: &File, offset: u64, site: &[u8]) -> Result<()> {
    let mut existing = vec![0; site.len()];
    image.read_exact_at(&mut existing, offset)?;
    if existing.iter().any(|byte| *byte != 0) {
        return Err(ErrorClass::BadInput.error(
            "the image already has data there; make the directory again with `cias-builder pxe` on your workstation",
        ));
    }
    image.write_all_at(site, offset)?;
    Ok(())
}

/// Executes Proxmox's `/init` with the arguments that the kernel gave to this program.
fn exec_stock_init() -> Result<std::convert::Infallible> {
    let given_args = std::env::args_os()
        .skip(1)
        .map(|arg| CString::new(arg.as_bytes()));
    let argv: Vec<CString> = std::iter::once(CString::new(STOCK_INIT))
        .chain(given_args)
        .collect::<Result<_, _>>()?;
    nix::unistd::execv(&argv[0], &argv).with_context(|| format!("starting {STOCK_INIT}"))
}

/// The memory that the kernel counts, in MiB.
pub(crate) fn total_memory_mib() -> u64 {
    nix::sys::sysinfo::sysinfo().map_or(0, |info| info.ram_total() >> 20)
}

/// Shows a message on all consoles.
fn print_to_consoles(message: &str) {
    let line = text::line(message);
    let written = OpenOptions::new()
        .write(true)
        .open(KERNEL_LOG)
        .and_then(|mut kernel_log| {
            // The kernel cuts long lines.
            wrap_line(&line, 200)
                .iter()
                .try_for_each(|part| kernel_log.write_all(format!("<0>cias: {part}\n").as_bytes()))
        });
    if written.is_err() {
        eprintln!("cias: {line}");
    }
}

/// Wraps a line between words, so that each part has at most `max_len` bytes or is a single word.
fn wrap_line(line: &str, max_len: usize) -> Vec<String> {
    let mut parts = vec![String::new()];
    for word in line.split(' ') {
        match parts.last_mut() {
            Some(part) if part.is_empty() => part.push_str(word),
            Some(part) if part.len() + word.len() < max_len => {
                part.push(' ');
                part.push_str(word);
            }
            _ => parts.push(word.to_owned()),
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    const REGION_OFFSET: u64 = 4096;
    const IMAGE_SIZE: u64 = REGION_OFFSET + region::REGION_SIZE as u64 + 100;

    /// The files that the kernel has unpacked, with a region of `site` bytes.
    fn unpacked_files(site: usize) -> (tempfile::TempDir, Sysroot) {
        let directory = tempfile::tempdir().unwrap();
        let root = Sysroot::new(directory.path());
        let info = ImageInfo {
            region_offset: REGION_OFFSET,
            required_memory_mib: 1600,
            relocations: Vec::new(),
        };
        std::fs::write(
            root.path(IMAGE_INFO_FILE),
            serde_json::to_vec(&info).unwrap(),
        )
        .unwrap();
        File::create(root.path(IMAGE_FILE))
            .unwrap()
            .set_len(IMAGE_SIZE)
            .unwrap();
        std::fs::write(root.path(SITE_REGION_FILE), vec![7; site]).unwrap();
        std::fs::write(root.path(NETBOOT_PROGRAM), "").unwrap();
        (directory, root)
    }

    #[test]
    fn the_region_is_embedded_and_only_the_image_remains() {
        let (directory, root) = unpacked_files(region::REGION_SIZE);
        embed_site_region(&root, 1536).unwrap();
        let mut image = Vec::new();
        File::open(root.path(IMAGE_FILE))
            .unwrap()
            .read_to_end(&mut image)
            .unwrap();
        let (before, rest) = image.split_at(4096);
        let (site, after) = rest.split_at(region::REGION_SIZE);
        assert!(
            before.iter().chain(after).all(|byte| *byte == 0) && site.iter().all(|byte| *byte == 7)
        );
        assert_eq!(
            (
                image.len() as u64,
                std::fs::read_dir(directory.path()).unwrap().count()
            ),
            (IMAGE_SIZE, 1)
        );
    }

    #[test]
    fn too_little_memory_or_a_missing_region_is_reported() {
        for (site, memory, wanted) in [
            (
                region::REGION_SIZE,
                1499,
                "too small: this server has 1499 MiB of memory, and an installation over the network needs 1600 MiB",
            ),
            (0, 4000, "have not arrived whole: this server has 4000 MiB"),
        ] {
            let (_directory, root) = unpacked_files(site);
            let error = format!("{:#}", embed_site_region(&root, memory).unwrap_err());
            assert!(error.contains(wanted), "{error}");
            assert!(root.exists(SITE_REGION_FILE), "something was removed");
        }
    }

    #[test]
    fn a_long_message_is_broken_between_words() {
        assert_eq!(wrap_line("ab cd efghijk l", 6), ["ab cd", "efghijk", "l"]);
        assert_eq!(wrap_line("", 6), [""]);
    }
}
