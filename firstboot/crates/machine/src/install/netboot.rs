//! The first process of a network boot.
//!
//! The boot loader has loaded two files into memory: the ISO image with a blank site region, and the
//! region for this server. The kernel starts this program instead of Proxmox's `/init`. It writes the
//! region into the image, and then Proxmox's `/init` goes on as if booted from a CD.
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
use serde::{Deserialize, Serialize};

use cias_host::files;
use cias_host::outcome::Class;
use cias_host::system::Sysroot;
use cias_host::text;
use cias_site::region;

/// The path of this program, for the kernel's `rdinit=`.
pub const PROGRAM: &str = "/cias-netboot";
/// The builder's description of the image, as JSON.
pub const ABOUT: &str = "/cias-netboot.json";
/// The ISO image. Proxmox's `/init` looks for this name.
pub const IMAGE: &str = "/proxmox.iso";
/// The site's region.
pub const SITE: &str = "/cias-site.bin";

/// The script that starts Proxmox's installer.
const INIT: &str = "/init";
/// The kernel's log. Priority 0 is shown whatever `quiet` says.
const KERNEL_LOG: &str = "/dev/kmsg";
/// The firmware and the kernel reserve some memory, so the kernel may report up to a sixteenth less.
const KEPT: u64 = 16;

/// The builder's description of the image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct About {
    /// The offset of the site's region in the image.
    pub region: u64,
    /// The memory that a server needs, in MiB.
    pub memory: u64,
}

/// Was this program started by the kernel of a network boot?
pub fn is_called(name: Option<&OsStr>) -> bool {
    name == Some(OsStr::new(PROGRAM)) && std::process::id() == 1
}

/// Writes the site into the image and executes Proxmox's `/init`. On failure, reports why and waits
/// for ever, because the kernel panics when its first process ends.
pub fn start() -> ! {
    let failure = match prepare(&Sysroot::default(), memory()).and_then(|()| go_on()) {
        Ok(never) => match never {},
        Err(error) => error,
    };
    say(&format!(
        "the installation over the network stopped: {failure:#}. Ctrl-Alt-Del restarts this server."
    ));
    loop {
        std::thread::park();
    }
}

/// Writes the site's region into the image, if both are complete and `memory` (in MiB) is enough.
pub fn prepare(root: &Sysroot, memory: u64) -> Result<()> {
    let about = std::fs::read(root.path(ABOUT)).with_context(|| format!("reading {ABOUT}"))?;
    let about: About = serde_json::from_slice(&about).map_err(|_| {
        Class::BadInput.error(format!("{ABOUT} is damaged; start this server again"))
    })?;

    let too_little_memory = |what: &str| {
        Class::Refused.error(format!(
            "{what}: this server has {memory} MiB of memory, and an installation over the network needs {} MiB; \
             install it from a CD or a USB drive, or add memory",
            about.memory
        ))
    };
    if memory < about.memory - about.memory / KEPT {
        return Err(too_little_memory("the memory is too small"));
    }

    // The boot loader loads the site last, so it is the first thing missing when memory runs out.
    // The image's length proves nothing: the kernel sets a file's length before it fills the file.
    let site = std::fs::read(root.path(SITE)).unwrap_or_default();
    if site.len() != region::SIZE {
        return Err(too_little_memory(
            "the image and the site's data have not arrived whole",
        ));
    }

    let image = OpenOptions::new()
        .read(true)
        .write(true)
        .open(root.path(IMAGE))
        .context("opening the image")?;
    put(&image, about.region, &site).context("putting the site's data into the image")?;

    // A running program may remove its own file.
    for path in [SITE, ABOUT, PROGRAM] {
        files::remove(&root.path(path))?;
    }
    Ok(())
}

/// Writes the region at `offset`. If that space is not blank, this is not the expected image.
fn put(image: &File, offset: u64, site: &[u8]) -> Result<()> {
    let mut existing = vec![0; site.len()];
    image.read_exact_at(&mut existing, offset)?;
    if existing.iter().any(|byte| *byte != 0) {
        return Err(Class::BadInput.error(
            "its place is taken; make the directory again with `cias-builder pxe` on your workstation",
        ));
    }
    image.write_all_at(site, offset)?;
    Ok(())
}

/// Executes Proxmox's `/init` with the arguments that the kernel gave to this program.
fn go_on() -> Result<std::convert::Infallible> {
    let given_args = std::env::args_os()
        .skip(1)
        .map(|arg| CString::new(arg.as_bytes()));
    let argv: Vec<CString> = std::iter::once(CString::new(INIT))
        .chain(given_args)
        .collect::<Result<_, _>>()?;
    nix::unistd::execv(&argv[0], &argv).with_context(|| format!("starting {INIT}"))
}

/// The memory that the kernel counts, in MiB.
pub fn memory() -> u64 {
    nix::sys::sysinfo::sysinfo().map_or(0, |info| info.ram_total() >> 20)
}

/// Shows a message on all consoles.
fn say(message: &str) {
    let line = text::line(message);
    let written = OpenOptions::new()
        .write(true)
        .open(KERNEL_LOG)
        .and_then(|mut kernel_log| {
            // The kernel cuts long lines.
            words_of(&line, 200)
                .iter()
                .try_for_each(|part| kernel_log.write_all(format!("<0>cias: {part}\n").as_bytes()))
        });
    if written.is_err() {
        eprintln!("cias: {line}");
    }
}

/// Wraps a line between words, so that each part has at most `max_len` bytes or is a single word.
fn words_of(line: &str, max_len: usize) -> Vec<String> {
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

    const AT: u64 = 4096;
    const BYTES: u64 = AT + region::SIZE as u64 + 100;

    /// The files that the kernel has unpacked, with a region of `site` bytes.
    fn arrived(site: usize) -> (tempfile::TempDir, Sysroot) {
        let directory = tempfile::tempdir().unwrap();
        let root = Sysroot::new(directory.path());
        let about = About {
            region: AT,
            memory: 1600,
        };
        std::fs::write(root.path(ABOUT), serde_json::to_vec(&about).unwrap()).unwrap();
        File::create(root.path(IMAGE))
            .unwrap()
            .set_len(BYTES)
            .unwrap();
        std::fs::write(root.path(SITE), vec![7; site]).unwrap();
        std::fs::write(root.path(PROGRAM), "").unwrap();
        (directory, root)
    }

    #[test]
    fn the_site_comes_to_its_place_and_nothing_is_left_beside_the_image() {
        let (directory, root) = arrived(region::SIZE);
        prepare(&root, 1536).unwrap();
        let mut image = Vec::new();
        File::open(root.path(IMAGE))
            .unwrap()
            .read_to_end(&mut image)
            .unwrap();
        let (before, rest) = image.split_at(4096);
        let (site, after) = rest.split_at(region::SIZE);
        assert!(
            before.iter().chain(after).all(|byte| *byte == 0) && site.iter().all(|byte| *byte == 7)
        );
        assert_eq!(
            (
                image.len() as u64,
                std::fs::read_dir(directory.path()).unwrap().count()
            ),
            (BYTES, 1)
        );
    }

    #[test]
    fn a_server_that_lacks_something_is_told_what() {
        for (site, memory, wanted) in [
            (
                region::SIZE,
                1499,
                "too small: this server has 1499 MiB of memory, and an installation over the network needs 1600 MiB",
            ),
            (0, 4000, "have not arrived whole: this server has 4000 MiB"),
        ] {
            let (_directory, root) = arrived(site);
            let error = format!("{:#}", prepare(&root, memory).unwrap_err());
            assert!(error.contains(wanted), "{error}");
            assert!(root.has(SITE), "something was removed");
        }
    }

    #[test]
    fn a_long_message_is_broken_between_words() {
        assert_eq!(words_of("ab cd efghijk l", 6), ["ab cd", "efghijk", "l"]);
        assert_eq!(words_of("", 6), [""]);
    }
}
