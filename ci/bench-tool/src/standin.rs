//! A stand-in for Proxmox's ISO: the same size and layout, with made-up content that does not
//! compress.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_builder::io::copy;
use cias_builder::io::copy::hash_bytes;
use cias_builder::io::progress::ProgressPhase;
use cias_host::files;
use cias_host::interrupt::Interrupt;

use crate::image_generator;

/// Part of the cache key, with the source of the image generator. Change it when the content
/// changes.
const CONTENT_VERSION: &str =
    "3: 250 packages of 1 MB, base system of 300 MB, 6000 compressed files of 14 KB";

#[derive(Clone, Debug)]
pub struct StandinImage {
    pub iso: PathBuf,
    pub bytes: u64,
    pub sha256: String,
}

/// Returns the image of Proxmox VE 3.2, which is created once and cached below `work`.
pub fn cached_image(work: &Path) -> Result<StandinImage> {
    cached(work, CONTENT_VERSION, |directory| {
        let tree = directory.join("tree");
        image_generator::common::live_root_tree(&tree);
        fill_tree(&tree)?;
        Ok(image_generator::common::master(directory, &tree))
    })
}

/// Returns the image with this `content_version`. If it is not cached below `work`, `make` makes it
/// in an empty directory.
pub fn cached(
    work: &Path,
    content_version: &str,
    make: impl FnOnce(&Path) -> Result<PathBuf>,
) -> Result<StandinImage> {
    let key =
        hash_bytes(format!("{content_version}\n{}", image_generator::GENERATOR_SOURCE).as_bytes());
    let iso = work.join(format!("vendor-{}.iso", &key[..16]));
    if !iso.exists() {
        eprintln!(
            "bench: making a stand-in for Proxmox's ISO, {}",
            iso.display()
        );
        let directory =
            tempfile::tempdir_in(work).context("making a directory for the image's tree")?;
        let new_iso = make(directory.path())?;
        fs::File::open(&new_iso)
            .and_then(|file| file.sync_all())
            .context("syncing the image")?;
        fs::rename(&new_iso, &iso)
            .with_context(|| format!("moving the image to {}", iso.display()))?;
    }

    let mut file = fs::File::open(&iso).with_context(|| format!("reading {}", iso.display()))?;
    let mut phase = ProgressPhase::start("hash", 0);
    let (sha256, bytes) = copy::hash_reader(&mut file, &Interrupt::default(), &mut phase)?;
    Ok(StandinImage { iso, bytes, sha256 })
}

/// Adds `count` packages to the `tree` of an ISO, each with `size` bytes of noise.
pub fn add_packages(tree: &Path, count: u32, size: usize, noise: &mut PseudoRandom) -> Result<()> {
    let packages = tree.join("proxmox/packages");
    for number in 0..count {
        let name = format!("filler-{number}");
        let mut deb = image_generator::common::deb(&name, "1.0");
        // dpkg skips members whose names begin with "_"; see deb(5).
        let header = format!(
            "{:<16}{:<12}{:<6}{:<6}{:<8}{size:<10}`\n",
            "_noise", 0, 0, 0, 100_644
        );
        deb.extend(header.bytes());
        deb.extend(noise.bytes(size));
        write_file(&packages.join(format!("{name}_1.0_amd64.deb")), &deb)?;
    }
    Ok(())
}

/// Fills the tree up to the size of Proxmox's ISO.
fn fill_tree(tree: &Path) -> Result<()> {
    let mut noise = PseudoRandom(0x0C1A_5000);
    add_packages(tree, 250, 1_000_000, &mut noise)?;

    for number in 0..6000 {
        write_file(
            &tree.join(format!("usr/lib/noise/{:02}/{number}", number / 100)),
            &noise.bytes(14_000),
        )?;
    }
    inflate_base_system(&tree.join("proxmox/pve-base.tar"), &mut noise)
}

/// Puts 300 MB of files before the base system's package list: the worst order for a reader.
fn inflate_base_system(path: &Path, noise: &mut PseudoRandom) -> Result<()> {
    let small = fs::read(path).with_context(|| format!("reading {}", path.display()))?;
    let file = fs::File::create(path).with_context(|| format!("writing {}", path.display()))?;
    let mut archive = tar::Builder::new(file);
    let writing = || format!("writing {}", path.display());

    for number in 0..3000 {
        let mut header = tar::Header::new_gnu();
        header.set_size(100_000);
        header.set_mode(0o644);
        let bytes = noise.bytes(100_000);
        archive
            .append_data(&mut header, format!("./usr/lib/noise-{number}"), &*bytes)
            .with_context(writing)?;
    }

    let mut old = tar::Archive::new(&*small);
    for entry in old.entries().with_context(writing)? {
        let entry = entry.with_context(writing)?;
        let header = entry.header().clone();
        archive.append(&header, entry).with_context(writing)?;
    }
    archive.finish().with_context(writing)
}

pub fn write_file(path: &Path, bytes: &[u8]) -> Result<()> {
    if let Some(directory) = path.parent().filter(|directory| !directory.exists()) {
        files::create_dir(directory, 0o755)?;
    }
    fs::write(path, bytes).with_context(|| format!("writing {}", path.display()))
}

/// Bytes that look random and are always the same: splitmix64 (Steele, Lea and Flood, 2014).
pub struct PseudoRandom(pub u64);

impl PseudoRandom {
    pub fn bytes(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(count + 8);
        while bytes.len() < count {
            self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
            let mut value = self.0;
            value = (value ^ (value >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
            value = (value ^ (value >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
            bytes.extend((value ^ (value >> 31)).to_le_bytes());
        }
        bytes.truncate(count);
        bytes
    }
}
