//! `cias-builder pxe ISO --out DIR`: makes the directory that servers install from over the
//! network.
//!
//! The site region is removed from the image and kept in a private subdirectory. So nothing that is
//! served to everyone holds a secret.

use super::menu::{self, LOADERS, Start};
use super::{cpio, memory};
use crate::iso9660::{BLOCK, Image};
use crate::plan::{self, PACKAGES};
use crate::progress::Progress;
use crate::{binary, bootmenu, manifest};
use anyhow::{Context, Result};
use cias_host::files;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::Class;
use cias_machine::install::netboot::{self, About};
use cias_site::region;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::{Deserialize, Serialize};
use std::fs::{File, Permissions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// Raised when a reader of an older version could misread the directory.
const FORMAT: u32 = 1;
/// The file that describes the directory.
const DESCRIPTION: &str = "pxe.json";
/// The files that are served to everyone.
const SERVED: &str = "served";
/// The menus, which a person may edit.
const MENUS: &str = "menus";
/// The first boot loaders, which `serve` writes.
pub const TFTP: &str = "tftp";
/// The site's data and the list of servers, which are never served as files.
const PRIVATE: &str = "private";
/// Ctrl-C is checked after each chunk.
const STEP: u64 = 8 << 20;
/// Reflinks share whole blocks of this size.
const SHARED: u64 = 4096;
/// The devices that the node program needs in the initramfs. Numbers: Linux
/// `Documentation/devices.txt`.
const DEVICES: [(&str, (u32, u32)); 4] = [
    ("dev/console", (5, 1)),
    ("dev/kmsg", (1, 11)),
    ("dev/null", (1, 3)),
    ("dev/urandom", (1, 9)),
];

/// A directory that `pxe` has made.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Folder {
    pub format: u32,
    /// The build that servers install.
    pub build_id: String,
    /// The memory that a server needs, in MiB.
    pub memory_mib: u64,
    /// How many bytes a server downloads.
    pub loaded_bytes: u64,
    /// How many initrds come before the image.
    pub initrds: usize,
    /// The value of `serial` in the stock menu.
    pub serial: Option<String>,
    #[serde(skip)]
    pub path: PathBuf,
}

impl Folder {
    pub fn open(path: &Path) -> Result<Self> {
        let shown = path.display();
        let text = std::fs::read(path.join(DESCRIPTION)).map_err(|_| {
            Class::BadInput.error(format!(
                "found no {DESCRIPTION} in {shown}, wanted a directory that `cias-builder pxe \
                 ISO --out {shown}` made"
            ))
        })?;
        let path = path
            .canonicalize()
            .with_context(|| format!("opening {shown}"))?;
        match serde_json::from_slice::<Self>(&text) {
            Ok(described) if described.format == FORMAT => Ok(Self { path, ..described }),
            _ => Err(Class::BadInput.error(format!(
                "{shown} is of another version of cias-builder; make it again"
            ))),
        }
    }

    /// The path of a file that anyone may download.
    pub fn served(&self, name: &str) -> PathBuf {
        self.path.join(SERVED).join(name)
    }

    pub fn menu(&self, name: &str) -> PathBuf {
        self.path.join(MENUS).join(name)
    }

    /// The path of a file that only the owner may read.
    pub fn private(&self, name: &str) -> PathBuf {
        self.path.join(PRIVATE).join(name)
    }
}

pub struct Request<'a> {
    /// An image that `build` made.
    pub iso: &'a Path,
    pub out: &'a Path,
    /// Whether an older directory is replaced.
    pub force: bool,
    /// The node program, if not the embedded one.
    pub firstboot: Option<&'a Path>,
}

/// Makes the directory. After an error or Ctrl-C nothing is left behind, and an older directory is
/// as it was.
pub fn make(request: &Request, progress: Progress, interrupt: &Interrupt) -> Result<Folder> {
    let Request {
        iso,
        out,
        force,
        firstboot,
    } = *request;
    replaceable(out, force)?;
    let program = binary::load(firstboot)?;
    let image = Image::open(iso)?;
    let file = File::open(iso)?;
    let content = Content::of(&image, iso)?;

    let parent = match out.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    let work = tempfile::Builder::new()
        .prefix(".cias-pxe-")
        .permissions(Permissions::from_mode(0o755))
        .tempdir_in(parent)
        .with_context(|| format!("making a temporary directory in {}", parent.display()))?;
    let directory = Folder {
        path: work.path().to_owned(),
        ..content.folder
    };
    for (name, mode) in [(SERVED, 0o755), (MENUS, 0o755), (PRIVATE, 0o700)] {
        files::make_folder(&directory.path.join(name), mode)?;
    }

    files::write(&directory.private("site.bin"), &content.region, 0o600)?;
    for (loader, name) in LOADERS {
        files::write(&directory.menu(name), content.start.menu(loader), 0o644)?;
    }

    for (path, name) in &content.boot {
        let entry = image
            .resolve(path)
            .with_context(|| format!("finding {path} on the image"))?;
        let mut from = image.reader(entry)?;
        files::write_by(&directory.served(name), 0o644, |to| {
            io::copy(&mut from, to).with_context(|| format!("copying {path}"))?;
            Ok(())
        })?;
    }

    let mut phase = progress.phase("pack", image.size());
    files::write_by(&directory.served(menu::IMAGE), 0o644, |to| {
        pack(
            &file,
            image.size(),
            to,
            &program,
            content.about,
            &mut |bytes| {
                phase.add(bytes);
                interrupt.check()
            },
        )
    })?;
    phase.done();

    let text = serde_json::to_string_pretty(&directory).context("describing the directory")?;
    files::write(&directory.path.join(DESCRIPTION), text + "\n", 0o644)?;
    interrupt.check()?;
    put_in_place(&work, out)?;
    // The temporary name now belongs to the older directory, if there was one. Dropping removes it.
    drop(work);
    Folder::open(out)
}

/// Renames the new directory to `out`. An older one is swapped with it atomically where the file
/// system can, so that one of them is there at any time.
fn put_in_place(work: &TempDir, out: &Path) -> Result<()> {
    if out.exists() {
        match renameat_with(CWD, work.path(), CWD, out, RenameFlags::EXCHANGE) {
            Ok(()) => return files::sync_folder_of(out),
            Err(error) => log::debug!("can't swap {} atomically: {error}", out.display()),
        }
        files::remove_folder(out)?;
    }
    files::rename(work.path(), out)
}

/// Refuses to write over anything but an older directory of ours, and that only with `force`.
fn replaceable(out: &Path, force: bool) -> Result<()> {
    let shown = out.display();
    let Ok(found) = out.symlink_metadata() else {
        return Ok(());
    };
    let is_empty = std::fs::read_dir(out).is_ok_and(|mut entries| entries.next().is_none());
    let is_ours = found.is_dir() && out.join(DESCRIPTION).exists();
    if (found.is_dir() && is_empty) || (is_ours && force) {
        return Ok(());
    }

    let remedy = if is_ours {
        "give --force to replace it and its list of servers"
    } else {
        "choose another --out"
    };
    Err(Class::Refused.error(format!("{shown} exists already; {remedy}")))
}

/// What the directory needs from the ISO.
struct Content {
    folder: Folder,
    start: Start,
    about: About,
    region: Vec<u8>,
    /// Kernel and initrds: their paths on the image, and their names in the directory.
    boot: Vec<(String, String)>,
}

impl Content {
    fn of(image: &Image, iso: &Path) -> Result<Self> {
        let refuse = |what: &str| {
            Class::BadInput.error(format!(
                "{}: {what}; wanted an ISO that `cias-builder build` made",
                iso.display()
            ))
        };
        let site = image
            .get(region::PATH)
            .ok_or_else(|| refuse("it carries no site"))?;
        let [extent] = site.extents[..] else {
            return Err(refuse("its site lies in several pieces"));
        };
        let region = image.read(site, region::SIZE as u64)?;
        let payload = region::decode(&region)?;
        if image.get(manifest::PATH).is_none() {
            return Err(refuse("it has no manifest"));
        }

        let boot = plan::boot_files(image)?;
        let text = plan::menu_text(image, &boot.menu)?;
        let menu = bootmenu::parse(&text);
        let serial = bootmenu::value_of(&text, "serial").map(str::to_owned);
        let packages = image
            .children(PACKAGES)
            .map(crate::iso9660::Entry::size)
            .sum();
        let memory = memory::needed(image.size(), packages);
        let start = Start::new(&menu, serial.as_deref(), memory)?;

        let label = menu::label(&menu)?;
        let kernel = label
            .kernel
            .as_deref()
            .map(|name| (boot.resolve(name), menu::KERNEL.to_owned()));
        let initrds = label.initrds().into_iter().enumerate();
        let initrds = initrds.map(|(index, name)| (boot.resolve(name), menu::initrd(index)));
        let files: Vec<(String, String)> = kernel.into_iter().chain(initrds).collect();
        let length = |(path, _): &(String, String)| {
            image.resolve(path).map_or(0, crate::iso9660::Entry::size)
        };
        let loaded_bytes = image.size() + files.iter().map(length).sum::<u64>();

        if loaded_bytes > memory::MAX_LOADED.min(cpio::MAX_BYTES) {
            return Err(Class::BadInput.error(format!(
                "{} has {} MiB, wanted at most {} for a boot over the network, where its kernel \
                 finds no more; build it with fewer packages, or install from a CD or a USB \
                 drive",
                iso.display(),
                loaded_bytes >> 20,
                memory::MAX_LOADED >> 20
            )));
        }

        let about = About {
            region: u64::from(extent.block) * BLOCK,
            memory,
        };
        let directory = Folder {
            format: FORMAT,
            build_id: payload.build_id,
            memory_mib: memory,
            loaded_bytes,
            initrds: start.initrds,
            serial,
            path: PathBuf::new(),
        };
        Ok(Self {
            folder: directory,
            start,
            about,
            region,
            boot: files,
        })
    }
}

/// Writes the cpio archive with the node program, and the image with a zeroed site region.
fn pack(
    image: &File,
    bytes: u64,
    mut to: &File,
    program: &[u8],
    about: About,
    on_progress: &mut dyn FnMut(u64) -> Result<()>,
) -> Result<()> {
    let name = |path: &str| path.trim_start_matches('/').to_owned();
    let mut head = cpio::folder("dev");
    for (path, numbers) in DEVICES {
        head.extend(cpio::device(path, numbers));
    }

    head.extend(cpio::whole(&name(netboot::PROGRAM), 0o755, program));
    let file = cpio::file(&name(netboot::IMAGE), 0o600, bytes);
    // Spaces after the description align the image, so that the file system can share its blocks.
    let mut text = serde_json::to_vec(&about).context("describing the image")?;
    let described = |text: &[u8]| cpio::whole(&name(netboot::ABOUT), 0o644, text);
    while !((head.len() + described(&text).len() + file.len()) as u64).is_multiple_of(SHARED) {
        text.push(b' ');
    }
    head.extend(described(&text));
    head.extend(file);

    to.write_all(&head)?;
    copy(image, to, 0..about.region, on_progress)?;
    to.write_all(&vec![0; region::SIZE])?;
    copy(
        image,
        to,
        about.region + region::SIZE as u64..bytes,
        on_progress,
    )?;
    to.write_all(cpio::padding(bytes))?;
    to.write_all(&cpio::end())?;
    Ok(())
}

/// Copies a range of the image, which the file system may do without reading it.
fn copy(
    mut image: &File,
    mut to: &File,
    part: Range<u64>,
    on_progress: &mut dyn FnMut(u64) -> Result<()>,
) -> Result<()> {
    let mut at = image.seek(SeekFrom::Start(part.start))?;
    while at < part.end {
        let count = io::copy(&mut image.take(STEP.min(part.end - at)), &mut to)
            .context("copying the image")?;
        anyhow::ensure!(count > 0, "the image became shorter while it was copied");
        at += count;
        on_progress(count)?;
    }
    Ok(())
}
