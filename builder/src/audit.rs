//! `cias-builder inspect --verify`: is a built image still what was built?
//!
//! The site region is sealed with the site key and has the hash of the manifest. The manifest has the hashes
//! of all added files and of the vendor's image, which is read out of the built one (see [`crate::vendor`]).
//! So every file is covered, and the image is read once.

use crate::copy;
use crate::embedded::{self, Screen};
use crate::iso9660::{FileSource, Image, Kind, Source};
use crate::manifest::{self, FileRecord, Manifest};
use crate::plan::{self, Plan};
use crate::progress::{Phase, Progress};
use crate::sums::{self, Sums};
use crate::vendor::{Shared, Stream, Vendor};
use crate::verify;
use anyhow::{Context, Result};
use cias_firstboot::host::interrupt::Interrupt;
use cias_firstboot::host::outcome::Class;
use cias_firstboot::site::region::{self, Payload};
use serde::Serialize;
use std::collections::HashMap;
use std::path::Path;
use std::rc::Rc;

/// How many findings an error names.
const NAMED: usize = 8;

/// What an intact image says of itself.
#[derive(Debug, Serialize)]
pub struct Report {
    /// Name of the build.
    pub build_id: String,
    /// The program that built it.
    pub builder: String,
    /// SHA-256 of the vendor's image.
    pub source_sha256: String,
    /// How many files were added.
    pub added: usize,
    /// How many entries are the vendor's, with folders and links.
    pub originals: usize,
    /// How many of them are files.
    pub vendor_files: usize,
}

/// Checks the image at `path`; with a `key` it must also be an image of the site that has this site key.
pub fn audit(
    path: &Path,
    key: Option<&str>,
    progress: Progress,
    interrupt: &Interrupt,
) -> Result<Report> {
    let verifying = || format!("verifying {}", path.display());
    let source = FileSource::open(path).with_context(verifying)?;
    audit_source(Rc::new(source), key, progress, interrupt).with_context(verifying)
}

/// The same for an image that is a [`Source`].
pub fn audit_source(
    source: Rc<dyn Source>,
    key: Option<&str>,
    progress: Progress,
    interrupt: &Interrupt,
) -> Result<Report> {
    let made = Made {
        bytes: Shared(Rc::clone(&source)),
        image: Image::from_source(Box::new(Shared(source)))?,
    };
    let (payload, text) = made.manifest(key)?;
    let manifest = Manifest::from_bytes(&text)?;
    let plan = manifest.plan()?;
    let mut phase = progress.phase("verify", made.image.size());
    let mut findings = made.added(&plan, &manifest.files, interrupt, &mut phase)?;
    findings.extend(made.of_site(&payload, &manifest, &text)?);
    let mut originals = 0;
    let mut vendor_files = 0;
    // If a file that describes the vendor's image was changed, there is nothing to compare with.
    if ![manifest::VENDOR_SECTORS, sums::PATH]
        .iter()
        .any(|path| findings.iter().any(|(found, _)| found == path))
    {
        (originals, vendor_files) =
            made.originals(&plan, &manifest, &mut findings, interrupt, &mut phase)?;
    }
    phase.done();
    if findings.is_empty() {
        let builder = manifest.builder;
        let source_sha256 = manifest.source.sha256;
        let added = plan.added.len();
        let build_id = payload.build_id;
        return Ok(Report {
            build_id,
            builder,
            source_sha256,
            added,
            originals,
            vendor_files,
        });
    }
    Err(refusal(&findings))
}

/// A path and what is wrong with it.
type Finding = (String, String);

fn refusal(findings: &[Finding]) -> anyhow::Error {
    let mut named: Vec<&str> = findings
        .iter()
        .take(NAMED)
        .map(|(_, what)| what.as_str())
        .collect();
    let more = format!("{} more", findings.len().saturating_sub(NAMED));
    if findings.len() > NAMED {
        named.push(&more);
    }
    Class::BadInput.error(format!(
        "{}; the image is damaged, copy or build it again",
        named.join(", ")
    ))
}

fn changed(path: &str) -> Finding {
    (
        path.to_owned(),
        format!("{path} was changed after the build"),
    )
}

/// An image that was built.
struct Made {
    bytes: Shared,
    image: Image,
}

impl Made {
    /// What the region holds, and the manifest, after checking the region's seal and the manifest's hash.
    fn manifest(&self, key: Option<&str>) -> Result<(Payload, Vec<u8>)> {
        let payload = region::decode(&embedded::region(&self.image)?)?;
        let found = payload.site()?.secrets.key;
        if key.is_some_and(|wanted| wanted != found) {
            return Err(Class::BadInput.error(format!(
                "{} is sealed with another site key than that of --site; this is another site's image",
                region::PATH
            )));
        }
        let manifest = embedded::manifest(&self.image, &payload)?;
        let manifest = manifest.ok_or_else(|| refusal(&[changed(manifest::PATH)]))?;
        Ok((payload, manifest))
    }

    /// Compares the files that follow from the site with what a build would write.
    fn of_site(&self, payload: &Payload, manifest: &Manifest, text: &[u8]) -> Result<Vec<Finding>> {
        let Some(screen) = Screen::of(&self.image, manifest)? else {
            // An earlier version built it. There the seal and the hashes are enough.
            return Ok(Vec::new());
        };
        let (_, files) = screen.filled(&payload.site()?, &payload.site_toml, text)?;
        let mut findings = Vec::new();
        for file in files {
            let entry = self.image.get(&file.path);
            let found = entry
                .map(|entry| self.image.read(entry, region::SIZE as u64))
                .transpose()?;
            if found.is_some_and(|found| found != file.bytes) {
                findings.push(changed(&file.path));
            }
        }
        Ok(findings)
    }

    /// Compares every added file with its hash and its mode.
    fn added(
        &self,
        plan: &Plan,
        records: &[FileRecord],
        interrupt: &Interrupt,
        phase: &mut Phase,
    ) -> Result<Vec<Finding>> {
        let wanted = records
            .iter()
            .filter_map(|record| Some((&record.path, record.sha256.as_ref()?)));
        let wanted: HashMap<&String, &String> = wanted.collect();
        let mut findings = Vec::new();
        for added in &plan.added {
            let entry = match verify::entry(&self.image, added) {
                Ok(entry) => entry,
                Err(error) => {
                    findings.push((added.path.clone(), error.to_string()));
                    continue;
                }
            };
            if let Some(&wanted) = wanted.get(&added.path) {
                let (found, _) = copy::hash(&mut self.image.stored(entry), interrupt, phase)
                    .with_context(|| format!("reading {}", added.path))?;
                if &found != wanted {
                    findings.push(changed(&added.path));
                }
            }
        }
        Ok(findings)
    }

    /// Compares the vendor's files and the boot loader with the vendor's image. Returns how many entries that
    /// has, and how many of them are files.
    fn originals(
        &self,
        plan: &Plan,
        manifest: &Manifest,
        findings: &mut Vec<Finding>,
        interrupt: &Interrupt,
        phase: &mut Phase,
    ) -> Result<(usize, usize)> {
        let kept = |path: &str| {
            self.image.read(
                self.image
                    .get(path)
                    .with_context(|| format!("finding {path}"))?,
                manifest::KEPT_LIMIT,
            )
        };
        let sectors = kept(manifest::VENDOR_SECTORS)?;
        let vendor = Vendor::new(
            self.bytes.clone(),
            manifest.source.bytes,
            &manifest.vendor_sectors,
            &sectors,
        )?;
        let before = Image::from_source(Box::new(vendor.clone()))?;
        let mut sums = Sums::new(sums::stretches(&before)?);
        let (found, _) = copy::hash_and_show(
            &mut Stream::new(&vendor),
            |bytes| sums.update(bytes),
            interrupt,
            phase,
        )?;
        if found != manifest.source.sha256 {
            let names = sums.changed(&before, &kept(sums::PATH)?);
            let now = |path: &str| {
                plan.moved
                    .iter()
                    .find(|moved| moved.from == path)
                    .map(|moved| moved.to.clone())
            };
            findings.extend(
                names
                    .iter()
                    .map(|path| changed(&now(path).unwrap_or((*path).to_owned()))),
            );
            if names.is_empty() {
                findings.push((
                    String::new(),
                    "bytes between the vendor's files were changed".to_owned(),
                ));
            }
        }
        let boot = plan::boot_files(&before)?;
        for result in [
            verify::tree(&before, &self.image, plan, &boot),
            verify::boots(&before, &self.image, &boot),
        ] {
            findings.extend(
                result
                    .err()
                    .map(|error| (String::new(), format!("{error:#}"))),
            );
        }
        Ok((
            before.entries().count(),
            before
                .entries()
                .filter(|entry| entry.kind == Kind::File)
                .count(),
        ))
    }
}
