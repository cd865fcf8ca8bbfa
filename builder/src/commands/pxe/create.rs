//! `cias-builder pxe ISO --out DIR`: makes the directory that servers install from over the
//! network. The site region is removed from the image, and kept in a private subdirectory.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use cias_machine::install::netboot::{self, ImageInfo};
use cias_site::region;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tempfile::TempDir;

use super::PxeArgs;
use super::directory::{DESCRIPTION_FILE, NetbootDir};
use super::layout::ImageLayout;
use super::memory;
use super::menu::{self, LOADER_MENUS};
use super::older_directory::OlderDirectory;
use super::unattended_boot::UnattendedBoot;
use crate::formats::cpio;
use crate::formats::iso9660::{IsoEntry, IsoImage};
use crate::image::manifest;
use crate::io::cache::readable_temp_dir;
use crate::io::progress::ProgressPhase;
use crate::io::workdir::{refuse_special_file, require_parent_directory};
use crate::payload::node_program;

/// Ctrl-C is checked after each chunk.
const COPY_CHUNK_BYTES: u64 = 8 << 20;
/// Reflinks share whole blocks of this size.
const REFLINK_BLOCK_BYTES: u64 = 4096;
/// The devices that the node program needs in the initramfs. Numbers: Linux
/// `Documentation/devices.txt`.
const EARLY_DEVICES: [(&str, (u32, u32)); 4] = [
    ("dev/console", (5, 1)),
    ("dev/kmsg", (1, 11)),
    ("dev/null", (1, 3)),
    ("dev/urandom", (1, 9)),
];

/// Makes the directory. After an error or Ctrl-C nothing is left behind, and an older directory is
/// as it was.
pub(crate) fn create(args: &PxeArgs, iso: &Path, out: &Path) -> Result<NetbootDir> {
    let interrupt = Interrupt::install()?;
    require_parent_directory("--out", out)?;
    require_replaceable(out, args.force)?;
    let older = OlderDirectory::claim(out)?;
    let program = node_program::load(args.firstboot.as_deref())?;
    let image = IsoImage::open(iso)?;
    let file = File::open(iso)?;
    let content = IsoParts::extract(&image, iso, program.len() as u64)?;

    let work = readable_temp_dir(files::parent_dir(out), ".cias-pxe-")?;
    let directory = NetbootDir {
        path: work.path().to_owned(),
        ..content.description.clone()
    };
    write_small_files(&directory, &content, &image)?;

    let mut phase = ProgressPhase::start("pack", content.layout.served_bytes);
    // The image may hold a Zentyal archive, with its password hashes and host keys.
    files::write_with(&directory.served_path(menu::IMAGE_FILE), 0o600, |to| {
        let IsoParts { layout, about, .. } = &content;
        write_image_cpio(&file, layout, to, &program, about, &mut |bytes| {
            phase.add(bytes);
            interrupt.check()
        })
    })?;
    phase.finish();

    if let Some(older) = &older {
        older.copy_server_list_to(&directory)?;
    }
    interrupt.check()?;
    // Something else may have taken the name while the image was copied.
    require_replaceable(out, args.force)?;
    put_in_place(&work, out)?;

    // The temporary name now belongs to the older directory, if there was one.
    if let Err(error) = files::remove_dir_all(work.path()) {
        log::warn!("{error:#}; it has the older site's secrets, so remove it as root");
    }
    NetbootDir::open(out)
}

/// Writes everything but the image.
fn write_small_files(directory: &NetbootDir, content: &IsoParts, image: &IsoImage) -> Result<()> {
    directory.create_subdirectories()?;
    directory.write_description()?;
    files::write(&directory.site_path(), &content.region, 0o600)?;

    for (loader, name) in LOADER_MENUS {
        let menu = content.boot.install_menu(loader);
        files::write(&directory.menu_path(name), menu, 0o644)?;
    }

    for (path, name) in served_boot_files(&content.boot) {
        let entry = image
            .resolve(path)
            .with_context(|| format!("finding {path} on the image"))?;
        let mut from = image.reader(entry)?;
        files::write_with(&directory.served_path(&name), 0o644, |to| {
            let bytes = io::copy(&mut from, to).with_context(|| format!("copying {path}"))?;
            // Under UEFI the kernel joins the initrds without a gap, and finds an archive only at a
            // multiple of four bytes.
            if directory.firmwares.has_uefi() && name != menu::KERNEL_FILE {
                to.write_all(cpio::padding(bytes))
                    .with_context(|| format!("copying {path}"))?;
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// Renames the new directory to `out`. An older one is swapped with it atomically where the file
/// system can, so that one of them is there at any time.
fn put_in_place(work: &TempDir, out: &Path) -> Result<()> {
    if out.exists() {
        match renameat_with(CWD, work.path(), CWD, out, RenameFlags::EXCHANGE) {
            Ok(()) => return files::sync_parent_dir(out),
            Err(error) => log::debug!("can't swap {} atomically: {error}", out.display()),
        }
        files::remove_dir_all(out)?;
    }
    files::rename(work.path(), out)
}

/// Refuses to write over anything but an older directory of ours, and that only with `force`.
fn require_replaceable(out: &Path, force: bool) -> Result<()> {
    refuse_special_file(out)?;

    let shown = out.display();
    let Ok(found) = out.symlink_metadata() else {
        return Ok(());
    };
    let is_empty = std::fs::read_dir(out).is_ok_and(|mut entries| entries.next().is_none());
    let is_ours = found.is_dir() && out.join(DESCRIPTION_FILE).exists();
    if (found.is_dir() && is_empty) || (is_ours && force) {
        return Ok(());
    }

    let remedy = if is_ours {
        "give --force to replace it, which keeps its list of servers"
    } else {
        "choose another --out"
    };
    Err(ErrorClass::Refused.error(format!("{shown} exists already; {remedy}")))
}

/// What the directory needs from the ISO.
struct IsoParts {
    description: NetbootDir,
    boot: UnattendedBoot,
    about: ImageInfo,
    layout: ImageLayout,
    region: Vec<u8>,
}

impl IsoParts {
    fn extract(image: &IsoImage, iso: &Path, program_bytes: u64) -> Result<Self> {
        let refuse = |what: &str| {
            ErrorClass::BadInput.error(format!(
                "{}: {what}: use an ISO that `cias-builder build` made",
                iso.display()
            ))
        };
        let site = image
            .get(region::REGION_PATH)
            .ok_or_else(|| refuse("it carries no site"))?;
        let [extent] = site.extents[..] else {
            return Err(refuse("its site lies in several pieces"));
        };
        let region = image.read(site, region::REGION_SIZE as u64)?;
        let payload = region::decode(&region)?;
        if image.get(manifest::MANIFEST_PATH).is_none() {
            return Err(refuse("it has no manifest"));
        }

        let boot = UnattendedBoot::of(image, program_bytes)?;

        let boot_files = served_boot_files(&boot).filter_map(|(path, _)| image.resolve(path));
        let other_bytes = program_bytes + boot_files.map(IsoEntry::size).sum::<u64>();
        let max_image_bytes = memory::MAX_LOADED_BYTES.saturating_sub(other_bytes);
        let layout = ImageLayout::plan(image.size(), boot.unused_ranges.clone(), max_image_bytes);
        let loaded_bytes = layout.served_bytes + other_bytes;

        if loaded_bytes > memory::MAX_LOADED_BYTES.min(cpio::MAX_FILE_BYTES) {
            return Err(ErrorClass::BadInput.error(format!(
                "{} has {} MiB, wanted at most {} for a boot over the network, where its kernel \
                 finds no more; build it with fewer packages, or with gateway.url in place of \
                 --gateway, or install from a CD or a USB drive",
                iso.display(),
                loaded_bytes >> 20,
                memory::MAX_LOADED_BYTES >> 20
            )));
        }

        let about = ImageInfo {
            region_offset: extent.offset(),
            required_memory_mib: boot.memory_mib,
            relocations: layout.relocations.clone(),
        };
        let directory = NetbootDir {
            format: boot.firmwares.directory_format(),
            build_id: payload.build_id,
            memory_mib: boot.memory_mib,
            loaded_bytes,
            initrds: boot.initrds.len(),
            serial: boot.serial.clone(),
            firmwares: boot.firmwares,
            path: PathBuf::new(),
        };
        Ok(Self {
            description: directory,
            boot,
            about,
            layout,
            region,
        })
    }
}

/// Kernel and initrds: their paths on the image, and their names in the directory.
fn served_boot_files(boot: &UnattendedBoot) -> impl Iterator<Item = (&String, String)> {
    let initrds = boot.initrds.iter().zip((0..).map(menu::initrd_file));
    std::iter::once((&boot.kernel, menu::KERNEL_FILE.to_owned())).chain(initrds)
}

/// Writes the cpio archive with the node program, and the image with a zeroed site region.
fn write_image_cpio(
    image: &File,
    layout: &ImageLayout,
    mut to: &File,
    program: &[u8],
    about: &ImageInfo,
    on_progress: &mut dyn FnMut(u64) -> Result<()>,
) -> Result<()> {
    let name = |path: &str| path.trim_start_matches('/').to_owned();
    let mut head = cpio::directory("dev");
    for (path, numbers) in EARLY_DEVICES {
        head.extend(cpio::char_device(path, numbers));
    }

    let program_name = name(netboot::NETBOOT_PROGRAM);
    head.extend(cpio::small_file(&program_name, 0o755, program));
    let file = cpio::file_header(&name(netboot::IMAGE_FILE), 0o600, layout.served_bytes);
    // Spaces after the description align the image, so that the file system can share its blocks.
    let mut text = serde_json::to_vec(about).context("describing the image")?;
    let described = |text: &[u8]| cpio::small_file(&name(netboot::IMAGE_INFO_FILE), 0o644, text);
    while !((head.len() + described(&text).len() + file.len()) as u64)
        .is_multiple_of(REFLINK_BLOCK_BYTES)
    {
        text.push(b' ');
    }
    head.extend(described(&text));
    head.extend(file);

    to.write_all(&head)?;
    let region_end = about.region_offset + region::REGION_SIZE as u64;
    for part in layout.served_ranges() {
        let blank_start = about.region_offset.clamp(part.start, part.end);
        let blank_end = region_end.clamp(part.start, part.end);
        copy_range(image, to, part.start..blank_start, on_progress)?;
        io::copy(&mut io::repeat(0).take(blank_end - blank_start), &mut to)?;
        copy_range(image, to, blank_end..part.end, on_progress)?;
    }
    to.write_all(cpio::padding(layout.served_bytes))?;
    to.write_all(&cpio::trailer())?;
    Ok(())
}

/// Copies a range of the image, which the file system may do without reading it.
fn copy_range(
    mut image: &File,
    mut to: &File,
    part: Range<u64>,
    on_progress: &mut dyn FnMut(u64) -> Result<()>,
) -> Result<()> {
    let mut at = image.seek(SeekFrom::Start(part.start))?;
    while at < part.end {
        let mut chunk = image.take(COPY_CHUNK_BYTES.min(part.end - at));
        let count = io::copy(&mut chunk, &mut to).context("copying the image")?;
        anyhow::ensure!(count > 0, "the image became shorter while it was copied");
        at += count;
        on_progress(count)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use cias_host::system::Sysroot;

    use super::*;

    #[test]
    fn the_server_restores_a_shortened_image_and_no_part_of_the_site_is_served() {
        const SECRET: u8 = 255;
        let directory = tempfile::tempdir().unwrap();
        let root = Sysroot::new(directory.path());
        let site = vec![SECRET; region::REGION_SIZE];
        let filler: Vec<u8> = (0..251).cycle().take(1000).collect();
        let image = [&filler[..], &site, &filler[..150]].concat();
        files::write(&root.path("/iso"), &image, 0o600).unwrap();

        // The moved end begins inside the site's region.
        let layout = ImageLayout::plan(image.len() as u64, vec![0..101, 101..300], 0);
        let about = ImageInfo {
            region_offset: 1000,
            required_memory_mib: 1,
            relocations: layout.relocations.clone(),
        };
        let iso = File::open(root.path("/iso")).unwrap();
        files::write_with(&root.path("/served"), 0o600, |to| {
            write_image_cpio(&iso, &layout, to, b"", &about, &mut |_| Ok(()))
        })
        .unwrap();

        let mut cpio = Command::new("cpio");
        cpio.args(["-i", "--quiet", "-F", "served", "cias*", "proxmox.iso"]);
        assert!(cpio.current_dir(&directory).status().unwrap().success());
        let on_server = || std::fs::read(root.path(netboot::IMAGE_FILE)).unwrap();
        assert_eq!(on_server().len(), image.len() - 300);
        assert!(!on_server().contains(&SECRET));

        files::write(&root.path(netboot::SITE_REGION_FILE), site, 0o600).unwrap();
        netboot::embed_site_region(&root, 1).unwrap();
        assert!(on_server()[300..] == image[300..]);
    }
}
