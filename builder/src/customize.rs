//! `cias-builder customize`: puts another site onto an image that was built, in place.

use crate::embedded::{self, Screen};
use crate::gateway::archive::{self, Archive};
use crate::iso9660::{BLOCK, Image};
use crate::manifest::{self, Manifest};
use crate::plan::{self, Added};
use crate::{check, cli, output, quote};
use anyhow::{Context, Result, bail, ensure};
use cias_firstboot::host::interrupt::Interrupt;
use cias_firstboot::host::modes;
use cias_firstboot::host::outcome::Class;
use cias_firstboot::site::region::{self, COPY};
use cias_firstboot::site::{self, tables};
use clap::Args;
use rustix::fs::{Advice, FlockOperation, OFlags, fadvise, flock};
use rustix::io::Errno;
use serde::Serialize;
use std::fs::{File, OpenOptions};
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Arguments of `customize`.
#[derive(Debug, Args)]
pub struct CustomizeArgs {
    /// The ISO that `build` made, or the stick that it was written to (such as /dev/sdb)
    #[arg(value_name = "ISO")]
    pub iso: PathBuf,
    /// The new site file
    #[arg(long, value_name = "FILE")]
    pub site: PathBuf,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// What the image carries afterwards.
#[derive(Debug, Serialize)]
struct Report {
    /// The image or drive.
    iso: String,
    /// Name of the site's cluster.
    site: String,
    /// Id of the build, as `build` with this site would tell it.
    build_id: String,
    /// Whether anything had to be written.
    changed: bool,
}

/// Changes the site. Everything is checked before the first byte is written.
pub fn customize(args: &CustomizeArgs) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let change = interrupt.at_once(|| Change::new(args))?;
    // Signals wait from here on: it takes milliseconds.
    let changed = !change.writes.is_empty();
    change.medium.carry_out(&change.writes)?;
    for note in &change.notes {
        eprintln!("note: {note}");
    }
    let Change { build_id, site, .. } = change;
    let report = Report {
        iso: args.iso.display().to_string(),
        site,
        build_id,
        changed,
    };
    if args.json {
        return output::json(&report);
    }
    let Report {
        iso,
        site,
        build_id,
        ..
    } = report;
    let had = if changed { "" } else { ", as before" };
    output::text(&format!("{iso}: site {site}, build {build_id}{had}\n"))
}

/// What is to be done, with the medium that it is done to.
struct Change {
    medium: Medium,
    writes: Vec<Write>,
    site: String,
    build_id: String,
    notes: Vec<String>,
}

impl Change {
    fn new(args: &CustomizeArgs) -> Result<Self> {
        let CustomizeArgs {
            iso, site: path, ..
        } = args;
        let loaded = site::load(path)?;
        let ours = Image::open_part(iso, &|folder| folder == plan::FOLDER)?;
        let medium = Medium::open(iso)?;
        // Read while the medium is locked, so that nobody changes it any more.
        let (current, payload) = region::decode_at(&embedded::region(&ours)?)
            .with_context(|| format!("reading the site on {}", iso.display()))?;
        let text = embedded::manifest(&ours, &payload)?.ok_or_else(|| {
            let what = format!("{} was changed after the build", manifest::PATH);
            Class::BadInput.error(format!(
                "{}: {what}; copy or build the image again",
                iso.display()
            ))
        })?;
        let manifest = Manifest::from_bytes(&text)?;
        let image = open(iso, &manifest)?;
        let screen = Screen::of(&image, &manifest)?;
        let screen = screen.filter(|_| can_read_site(&manifest.builder, &loaded.text));
        let screen = screen.ok_or_else(|| of_another_version(args, &manifest.builder))?;
        check::fits(&loaded, path, &image, iso)?;
        archive::fits(&loaded.site, Archive::on(&ours, iso).as_ref())?;
        let (build_id, files) = screen.filled(&loaded.site, &loaded.text, &text)?;
        let mut notes: Vec<String> = medium.is_open_to_others().into_iter().collect();
        if loaded.site.secrets.key != payload.site()?.secrets.key {
            notes.push(
                "the site key is another one: with this ISO left in, servers that it installed before stop at a refusal instead \
                 of starting their system"
                    .to_owned(),
            );
        }
        let site = loaded.site.site.cluster_name;
        Ok(Self {
            writes: writes(&image, files, current)?,
            medium,
            site,
            build_id,
            notes,
        })
    }
}

/// Opens the image without reading more of its tree than is needed, so that its size does not matter.
fn open(path: &Path, manifest: &Manifest) -> Result<Image> {
    let of_site = manifest
        .files
        .iter()
        .filter(|file| file.sha256.is_none())
        .map(|file| file.path.as_str());
    let wanted: Vec<&str> = of_site.chain([tables::COUNTRIES, tables::ZONES]).collect();
    let leads = |folder: &str, file: &str| {
        file.strip_prefix(folder)
            .is_some_and(|rest| rest.starts_with('/'))
    };
    let image = Image::open_part(path, &|folder| {
        wanted.iter().any(|file| leads(folder, file))
    })?;
    // Where the vendor has linked a folder to another place, the whole tree is needed.
    let is_there = wanted.iter().all(|file| image.resolve(file).is_some());
    if is_there {
        Ok(image)
    } else {
        Image::open(path)
    }
}

/// The keys of a site file that release 0.1.0 refuses as unknown, by section.
const KEYS_SINCE_0_2: [(&str, &str); 3] = [
    ("guests", "watchdog"),
    ("moosefs", "wan_web_view"),
    ("power", "ups"),
];

/// Can the node program on an image that `builder` made read the site file `site_toml`? `customize` does not replace that program.
fn can_read_site(builder: &str, site_toml: &str) -> bool {
    if builder != "cias-builder 0.1.0" {
        return builder == manifest::BUILDER;
    }

    let Ok(site) = site_toml.parse::<toml_edit::DocumentMut>() else {
        return false;
    };
    !KEYS_SINCE_0_2.iter().any(|(section, key)| {
        site.get(section)
            .and_then(|section| section.get(key))
            .is_some()
    })
}

fn of_another_version(args: &CustomizeArgs, builder: &str) -> anyhow::Error {
    let iso = quote::path(&args.iso);
    let site = quote::path(&args.site);
    Class::BadInput.error(format!(
        "{} was built by another version ({builder}), whose programs may not understand this site; nothing was written. Build \
         it again from itself: `{} build --iso {iso} --site {site} --out new.iso`",
        args.iso.display(),
        cli::program()
    ))
}

/// Bytes that go to one place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// Where on the image.
    pub offset: u64,
    /// What is written there.
    pub bytes: Vec<u8>,
}

/// What has to be written so that the image has `files`, in this order, each on the medium before the next. Copy
/// `current` of the site's region counts now. It stays whole until the other one holds the new site, so that the
/// old or the new site is there, whenever the power goes.
pub fn writes(
    image: &Image,
    files: impl IntoIterator<Item = Added>,
    current: usize,
) -> Result<Vec<Write>> {
    let mut writes = Vec::new();
    for file in files {
        let entry = image
            .get(&file.path)
            .with_context(|| format!("finding {}", file.path))?;
        let found = image.read(entry, region::SIZE as u64)?;
        let [extent] = entry.extents[..] else {
            bail!("{} lies in several pieces", file.path)
        };
        ensure!(
            found.len() == file.bytes.len(),
            "{} has another length than the new one",
            file.path
        );
        let offset = u64::from(extent.block) * BLOCK;
        let mut pieces: Vec<_> = found
            .chunks(COPY)
            .zip(file.bytes.chunks(COPY))
            .enumerate()
            .collect();
        if current == 0 {
            pieces.reverse();
        }
        for (at, (_, new)) in pieces.into_iter().filter(|(_, (old, new))| old != new) {
            writes.push(Write {
                offset: offset + (at * COPY) as u64,
                bytes: new.to_vec(),
            });
        }
    }
    Ok(writes)
}

/// A file or drive that this process alone changes.
struct Medium {
    file: File,
    path: PathBuf,
}

impl Medium {
    fn open(path: &Path) -> Result<Self> {
        let shown = path.display();
        let is_drive = path
            .metadata()
            .is_ok_and(|found| found.file_type().is_block_device());
        // Of a drive that is mounted, the kernel refuses this.
        let flags = if is_drive {
            OFlags::EXCL
        } else {
            OFlags::empty()
        };
        let flags = i32::try_from(flags.bits()).context("opening a drive")?;
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(flags)
            .open(path);
        let file = file.map_err(|error| {
            let way_out = match Errno::from_io_error(&error) {
                Some(Errno::BUSY) => "unmount it first",
                _ => "make it writable, or build a new image",
            };
            Class::Refused.error(format!("{shown} can't be changed ({error}); {way_out}"))
        })?;
        // A file system without locks is no reason to stop.
        if flock(&file, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK) {
            return Err(Class::TryLater.error(format!(
                "another program is changing {shown}; wait for it, then run this again"
            )));
        }
        Ok(Self {
            file,
            path: path.to_owned(),
        })
    }

    /// A sentence if others than the owner can read the site's secrets there.
    fn is_open_to_others(&self) -> Option<String> {
        let found = self
            .file
            .metadata()
            .ok()
            .filter(|found| found.is_file() && found.mode() & 0o077 != 0)?;
        let shown = self.path.display();
        let way_out = modes::way_out(&self.path);
        Some(format!(
            "{shown} holds secrets, and others can read it (mode {:04o}): {way_out}",
            found.mode() & 0o777
        ))
    }

    /// Writes one after the other, each only after the one before is on the medium, and reads all of them back.
    fn carry_out(&self, writes: &[Write]) -> Result<()> {
        let shown = self.path.display();
        let writing = || {
            format!("writing the site to {shown}, which has the old or the new one; run this again")
        };
        for Write { offset, bytes } in writes {
            self.file
                .write_all_at(bytes, *offset)
                .with_context(writing)?;
            self.file.sync_data().with_context(writing)?;
        }
        for Write { offset, bytes } in writes {
            let length = bytes.len() as u64;
            // So that the medium is asked and not the kernel's memory. The kernel may ignore it.
            let _ = fadvise(
                &self.file,
                *offset,
                NonZeroU64::new(length),
                Advice::DontNeed,
            );
            let mut found = vec![0; bytes.len()];
            self.file
                .read_exact_at(&mut found, *offset)
                .with_context(writing)?;
            if found != *bytes {
                return Err(Class::Failed.error(format!(
                    "{shown} reads back otherwise than it was written at byte {offset}: the medium is worn out, take another"
                )));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_of_the_earlier_release_takes_a_site_without_the_new_keys() {
        for (builder, site, wanted) in [
            (manifest::BUILDER, "[power]\nups = []\n", true),
            (
                "cias-builder 0.1.0",
                "[power]\nminutes = 0\n# ups = []\n",
                true,
            ),
            ("cias-builder 0.1.0", "[power]\nups = []\n", false),
            (
                "cias-builder 0.1.0",
                "guests = { watchdog = \"softdog\" }\n",
                false,
            ),
            ("cias-builder 9.0.0", "", false),
        ] {
            assert_eq!(can_read_site(builder, site), wanted, "{builder}: {site}");
        }
    }
}
