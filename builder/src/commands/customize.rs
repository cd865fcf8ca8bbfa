//! `cias-builder customize`: puts another site onto an image that was built, in place.

use std::fs::{File, OpenOptions};
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use cias_host::interrupt::Interrupt;
use cias_host::modes;
use cias_host::outcome::ErrorClass;
use cias_site::Site;
use cias_site::region::{self, COPY_SIZE};
use cias_site::schema::releases::{OLDEST_RELEASE, is_too_old, keys_newer_than, version_numbers};
use clap::Args;
use rustix::fs::{Advice, FlockOperation, OFlags, fadvise, flock};
use rustix::io::Errno;
use serde::Serialize;

use crate::formats::iso9660::{IsoImage, is_drive};
use crate::image::gateway_archive::GatewayArchive;
use crate::image::manifest::Manifest;
use crate::image::plan::AddedFile;
use crate::image::site_files::BootScreen;
use crate::image::{gateway_archive, manifest, plan, site_files, template_images};
use crate::io::{output, quote};
use crate::payload::shipped::{OmittedProgram, PackageSelection};
use crate::source::secrets::SecretsArgs;
use crate::source::{family, site_fit};

/// Arguments of `customize`.
#[derive(Debug, Args)]
pub struct CustomizeArgs {
    /// The ISO that `build` made, or the USB drive that it was written to (such as /dev/sdb)
    #[arg(value_name = "ISO")]
    pub iso: PathBuf,
    /// The new site file
    #[arg(long, value_name = "FILE")]
    pub site: PathBuf,
    /// Where the site's secrets come from.
    #[command(flatten)]
    pub secrets: SecretsArgs,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// The site that the image has afterwards.
#[derive(Debug, Serialize)]
struct CustomizeReport {
    iso: String,
    /// Name of the site's cluster.
    site: String,
    /// The id that `build` would report for this site.
    build_id: String,
    /// Whether anything had to be written.
    changed: bool,
}

/// Replaces the site. Everything is checked before the first byte is written.
pub fn run(args: &CustomizeArgs) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let change = interrupt.exit_on_signal_during(|| SiteChange::prepare(args))?;

    modes::make_private(&change.target.file).with_context(|| args.iso.display().to_string())?;

    // From here on Ctrl-C has to wait: writing takes only milliseconds.
    change.target.write_and_verify(&change.writes)?;

    for note in &change.notes {
        output::note(note);
    }
    let report = change.report;

    let unchanged = if report.changed { "" } else { ", as before" };
    let (iso, site, build) = (&report.iso, &report.site, &report.build_id);
    let text = format!("{iso}: site {site}, build {build}{unchanged}\n");
    output::print_result(args.json, &report, &text)
}

/// A checked change of site, with the locked file or drive that it is for.
struct SiteChange {
    target: LockedImage,
    writes: Vec<PendingWrite>,
    report: CustomizeReport,
    notes: Vec<String>,
}

impl SiteChange {
    fn prepare(args: &CustomizeArgs) -> Result<Self> {
        let (iso, site_path) = (&args.iso, &args.site);
        let loaded = args.secrets.load_site(site_path)?;
        let cias_files = IsoImage::open_partially(iso, &|directory| directory == plan::CIAS_DIR)?;
        let target = LockedImage::open(iso)?;

        // Read the site only now that the lock keeps others from changing it.
        let (current_copy, payload) =
            region::decode_with_index(&site_files::read_region(&cias_files)?)
                .with_context(|| format!("reading the site on {}", iso.display()))?;
        let manifest_bytes =
            site_files::read_manifest(&cias_files, &payload)?.ok_or_else(|| {
                let what = format!("{} was changed after the build", manifest::MANIFEST_PATH);
                ErrorClass::BadInput.error(format!(
                    "{}: {what}; copy or build the image again",
                    iso.display()
                ))
            })?;
        let manifest = Manifest::from_bytes(&manifest_bytes)?;
        require_recent_image(args, &manifest.builder)?;
        let image =
            open_needed_directories(iso, &manifest, family::of(&cias_files).name_table_paths())?;

        let screen = match BootScreen::of_built_iso(&image, &manifest)? {
            Some(screen) if can_read_site(&manifest.builder, &loaded.text) => screen,
            _ => return Err(other_version_error(args, &manifest.builder)),
        };
        site_fit::require_site_fits_iso(&loaded, site_path, &args.secrets, &image, iso)?;
        gateway_archive::require_gateway_for_site(
            &loaded.site,
            GatewayArchive::on_iso(&cias_files, iso).as_ref(),
        )?;
        template_images::require_on_iso(&loaded.site, &cias_files)?;

        // The node program of an older image has other defaults.
        let mut text = cias_site::former_defaults::for_both_releases(&loaded.text)?;
        if manifest.builder == manifest::BUILDER_VERSION || !can_read_site(&manifest.builder, &text)
        {
            text.clone_from(&loaded.text);
        }
        let (build_id, files) = screen.site_files(&loaded.site, &text, &manifest_bytes)?;
        let mut notes = loaded.warnings.clone();
        let old_site = payload.site()?;
        notes.extend(require_packages(args, &image, &old_site, &loaded.site)?);
        notes.extend(crate::payload::ceph::check_release(&loaded.site, iso, &[])?);
        if loaded.site.secrets.key != old_site.secrets.key {
            notes.push(
                "the site key is another one: with this ISO left in, servers that it installed \
                 before stop at a refusal instead of starting their system"
                    .to_owned(),
            );
        }

        let writes = plan_writes(&image, files, current_copy)?;
        let report = CustomizeReport {
            iso: iso.display().to_string(),
            site: loaded.site.site.cluster_name,
            build_id,
            changed: !writes.is_empty(),
        };
        Ok(Self {
            target,
            writes,
            report,
            notes,
        })
    }
}

/// Refuses a `new` site for which `build` would add a package that the image lacks, and returns
/// what else its cluster would not do. A package that the `old` site lacks too was left out on
/// purpose, with `--without`.
fn require_packages(
    args: &CustomizeArgs,
    partial_image: &IsoImage,
    old: &Site,
    new: &Site,
) -> Result<Vec<String>> {
    // Most changes concern no package, and need not wait for the image's list of them.
    let rules = family::of(partial_image).package_rules();
    let usual = PackageSelection::for_any_image(rules, &[], &[])?;
    if usual.clone().for_site(old)? == usual.for_site(new)? && new.gateway.is_none() {
        return Ok(Vec::new());
    }

    let image = IsoImage::open(&args.iso)?;
    PackageSelection::for_image(&image, &[], &[OmittedProgram::Keepalived])?
        .require_fits_site(new)?;

    let lacking = PackageSelection::for_image(&image, &[], &[])?;
    let left_out = lacking.clone().for_site(old)?.shipped_names();
    let lacking = lacking.for_site(new)?;
    let mut missing = lacking.shipped_names();
    missing.retain(|name| !left_out.contains(name));
    if missing.is_empty() {
        return Ok(lacking.limitations());
    }
    let problem = format!("lacks {}, which this site needs", missing.join(", "));
    Err(build_again_error(args, &problem))
}

/// Opens the image without reading more of its tree than is needed, so that its size does not
/// matter. `tables` are the paths of the installer's tables.
fn open_needed_directories(path: &Path, manifest: &Manifest, tables: &[&str]) -> Result<IsoImage> {
    let of_site = manifest
        .files
        .iter()
        .filter(|file| file.sha256.is_none())
        .map(|file| file.path.as_str());
    let wanted: Vec<&str> = of_site.chain(tables.iter().copied()).collect();
    let is_parent_of = |directory: &str, file: &str| {
        file.strip_prefix(directory)
            .is_some_and(|rest| rest.starts_with('/'))
    };
    let image = IsoImage::open_partially(path, &|directory| {
        wanted.iter().any(|file| is_parent_of(directory, file))
    })?;

    // If a directory on the way is a symbolic link, the whole tree is needed.
    if wanted.iter().all(|file| image.resolve(file).is_some()) {
        Ok(image)
    } else {
        IsoImage::open(path)
    }
}

/// Refuses the image of a release whose keys are no longer known.
fn require_recent_image(args: &CustomizeArgs, builder: &str) -> Result<()> {
    if !manifest::release_of(builder).is_some_and(|release| is_too_old(&release)) {
        return Ok(());
    }
    let problem = format!(
        "was built by {builder}, and only images of {OLDEST_RELEASE} or later can be customized"
    );
    Err(build_again_error(args, &problem))
}

/// Can the node program on an image that `builder` made read the site file `site_toml`? `customize`
/// does not replace that program.
fn can_read_site(builder: &str, site_toml: &str) -> bool {
    if builder == manifest::BUILDER_VERSION {
        return true;
    }
    let release = manifest::release_of(builder);
    if release > version_numbers(env!("CARGO_PKG_VERSION")) {
        return false;
    }
    release.is_some_and(|release| {
        keys_newer_than(site_toml, &release).is_ok_and(|keys| keys.is_empty())
    })
}

fn other_version_error(args: &CustomizeArgs, builder: &str) -> anyhow::Error {
    let problem = format!(
        "was built by another version ({builder}), whose programs may not understand this site"
    );
    build_again_error(args, &problem)
}

/// The error for an image that has this `problem`, and so must be built again.
fn build_again_error(args: &CustomizeArgs, problem: &str) -> anyhow::Error {
    ErrorClass::BadInput.error(format!(
        "{} {problem}; nothing was written. Build it again from itself: \
         `{} build --iso {} --site {}{} --out new.iso`",
        args.iso.display(),
        quote::own_command(),
        quote::path(&args.iso),
        quote::path(&args.site),
        args.secrets.as_option()
    ))
}

/// Bytes to be written at one offset of the image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingWrite {
    pub offset: u64,
    pub bytes: Vec<u8>,
}

/// The writes that give the image these `files`. Each must be synced before the next begins.
///
/// The site region has two copies, of which `current` is in force. That copy stays intact until the
/// other holds the new site, so a power cut leaves the complete old or new site.
pub fn plan_writes(
    image: &IsoImage,
    files: impl IntoIterator<Item = AddedFile>,
    current: usize,
) -> Result<Vec<PendingWrite>> {
    let mut writes = Vec::new();
    for file in files {
        let entry = image.require(&file.path)?;
        let found = image.read(entry, region::REGION_SIZE as u64)?;
        let [extent] = entry.extents[..] else {
            bail!("{} lies in several pieces", file.path)
        };
        ensure!(
            found.len() == file.bytes.len(),
            "{} has another length than the new one",
            file.path
        );

        let offset = extent.offset();
        let mut pieces: Vec<_> = found
            .chunks(COPY_SIZE)
            .zip(file.bytes.chunks(COPY_SIZE))
            .enumerate()
            .collect();
        if current == 0 {
            pieces.reverse();
        }
        for (index, (old, new)) in pieces {
            if old != new {
                writes.push(PendingWrite {
                    offset: offset + (index * COPY_SIZE) as u64,
                    bytes: new.to_vec(),
                });
            }
        }
    }
    Ok(writes)
}

/// A file or drive that this process has locked for writing.
struct LockedImage {
    file: File,
    path: PathBuf,
}

impl LockedImage {
    fn open(path: &Path) -> Result<Self> {
        let shown = path.display();
        // The kernel refuses to open a mounted drive exclusively.
        let flags = if is_drive(path) {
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
            let remedy = match Errno::from_io_error(&error) {
                Some(Errno::BUSY) => "unmount it first",
                _ => "make it writable, or build a new image",
            };
            ErrorClass::Refused.error(format!("{shown} can't be changed ({error}); {remedy}"))
        })?;

        // Other errors are ignored: a file system without locks is no reason to stop.
        let locked = flock(&file, FlockOperation::NonBlockingLockExclusive);
        if locked == Err(Errno::WOULDBLOCK) {
            return Err(ErrorClass::TryLater.error(format!(
                "another program is changing {shown}; wait for it, then run this again"
            )));
        }

        Ok(Self {
            file,
            path: path.to_owned(),
        })
    }

    /// Makes the writes in order, syncing after each, and then reads all of them back.
    fn write_and_verify(&self, writes: &[PendingWrite]) -> Result<()> {
        let shown = self.path.display();
        let writing = || {
            format!("writing the site to {shown}, which has the old or the new one; run this again")
        };
        for PendingWrite { offset, bytes } in writes {
            self.file
                .write_all_at(bytes, *offset)
                .with_context(writing)?;
            self.file.sync_data().with_context(writing)?;
        }

        for PendingWrite { offset, bytes } in writes {
            let length = NonZeroU64::new(bytes.len() as u64);
            // Read from the device, not from the page cache. This is only a hint, so an error does
            // no harm.
            let _ = fadvise(&self.file, *offset, length, Advice::DontNeed);
            let mut found = vec![0; bytes.len()];
            self.file
                .read_exact_at(&mut found, *offset)
                .with_context(writing)?;
            if found != *bytes {
                return Err(ErrorClass::Failed.error(format!(
                    "{shown} reads back otherwise than it was written at byte {offset}: the \
                     drive is worn out, take another"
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
            (manifest::BUILDER_VERSION, "[notify]\nfrom = 'a'\n", true),
            (
                "cias-builder 0.5.0",
                "[notify]\nmail = 'a'\n# from = 'a'\n",
                true,
            ),
            ("cias-builder 0.5.0", "[[storage]]\nname = 'a'\n", true),
            ("cias-builder 0.5.0", "[notify]\nfrom = 'a'\n", false),
            (
                "cias-builder 0.5.0",
                "guests = { cluster_nodes = [] }\n",
                false,
            ),
            ("cias-builder 0.5.0", "notify.from = 'a'\n", false),
            ("cias-builder 9.0.0", "", false),
            ("another tool", "", false),
        ] {
            assert_eq!(can_read_site(builder, site), wanted, "{builder}: {site}");
        }
    }
}
