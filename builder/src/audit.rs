//! `cias-builder inspect --verify`: is a built image still what was built?
//!
//! The site region is signed with the site key and has the hash of the manifest. The manifest has
//! the hashes of all added files and of the stock ISO, which is read out of the built one (see
//! [`crate::vendor`]). So every file is covered, and the image is read once.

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
use cias_host::interrupt::Interrupt;
use cias_host::outcome::Class;
use cias_site::region::{self, Payload};
use serde::Serialize;
use std::collections::HashMap;
use std::path::Path;
use std::rc::Rc;

/// An error lists at most this many findings.
const NAMED: usize = 8;

/// The description of an intact image.
#[derive(Debug, Serialize)]
pub struct Report {
    pub build_id: String,
    /// The program that built the image.
    pub builder: String,
    /// SHA-256 of the stock ISO.
    pub source_sha256: String,
    /// How many files were added.
    pub added: usize,
    /// How many entries come from the stock ISO, including directories and links.
    pub originals: usize,
    /// How many of those entries are files.
    pub vendor_files: usize,
}

/// Verifies the image at `path`. With a site `key`, the image must also belong to that site.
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

/// Like [`audit`], for an image that is a [`Source`].
pub fn audit_source(
    source: Rc<dyn Source>,
    key: Option<&str>,
    progress: Progress,
    interrupt: &Interrupt,
) -> Result<Report> {
    let built = Made {
        bytes: Shared(Rc::clone(&source)),
        image: Image::from_source(Box::new(Shared(source)))?,
    };
    let (payload, manifest_bytes) = built.manifest(key)?;
    let manifest = Manifest::from_bytes(&manifest_bytes)?;
    let plan = manifest.plan()?;

    let mut phase = progress.phase("verify", built.image.size());
    let mut findings = built.added(&plan, &manifest.files, interrupt, &mut phase)?;
    findings.extend(built.of_site(&payload, &manifest, &manifest_bytes)?);

    // If a file that describes the stock ISO was changed, there is nothing to compare with.
    let is_description_damaged = findings
        .iter()
        .any(|(path, _)| path == manifest::VENDOR_SECTORS || path == sums::PATH);
    let (originals, vendor_files) = if is_description_damaged {
        (0, 0)
    } else {
        built.originals(&plan, &manifest, &mut findings, interrupt, &mut phase)?
    };
    phase.done();

    if !findings.is_empty() {
        return Err(refusal(&findings));
    }
    Ok(Report {
        build_id: payload.build_id,
        builder: manifest.builder,
        source_sha256: manifest.source.sha256,
        added: plan.added.len(),
        originals,
        vendor_files,
    })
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
    /// The site region's payload and the manifest, after checking the region's signature and the
    /// manifest's hash.
    fn manifest(&self, key: Option<&str>) -> Result<(Payload, Vec<u8>)> {
        let payload = region::decode(&embedded::region(&self.image)?)?;
        let found = payload.site()?.secrets.key;
        if key.is_some_and(|wanted| wanted != found) {
            return Err(Class::BadInput.error(format!(
                "{} is sealed with another site key than that of --site; this is another site's \
                 image",
                region::PATH
            )));
        }
        let manifest = embedded::manifest(&self.image, &payload)?;
        let manifest = manifest.ok_or_else(|| refusal(&[changed(manifest::PATH)]))?;
        Ok((payload, manifest))
    }

    /// Compares the files that depend on the site with what a build would write.
    fn of_site(&self, payload: &Payload, manifest: &Manifest, text: &[u8]) -> Result<Vec<Finding>> {
        let Some(screen) = Screen::of(&self.image, manifest)? else {
            // An earlier version built the image. For those, the signature and the hashes are
            // enough.
            return Ok(Vec::new());
        };
        let (_, files) = screen.filled(&payload.site()?, &payload.site_toml, text)?;
        let mut findings = Vec::new();
        for file in files {
            let Some(entry) = self.image.get(&file.path) else {
                continue;
            };
            if self.image.read(entry, region::SIZE as u64)? != file.bytes {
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

    /// Compares the stock files and the boot loader with the stock ISO. Returns how many entries
    /// the stock ISO has, and how many of those are files.
    fn originals(
        &self,
        plan: &Plan,
        manifest: &Manifest,
        findings: &mut Vec<Finding>,
        interrupt: &Interrupt,
        phase: &mut Phase,
    ) -> Result<(usize, usize)> {
        let read_file = |path: &str| {
            let entry = self
                .image
                .get(path)
                .with_context(|| format!("finding {path}"))?;
            self.image.read(entry, manifest::KEPT_LIMIT)
        };
        let sectors = read_file(manifest::VENDOR_SECTORS)?;
        let vendor = Vendor::new(
            self.bytes.clone(),
            manifest.source.bytes,
            &manifest.vendor_sectors,
            &sectors,
        )?;
        let stock = Image::from_source(Box::new(vendor.clone()))?;

        let mut sums = Sums::new(sums::stretches(&stock)?);
        let (found, _) = copy::hash_and_show(
            &mut Stream::new(&vendor),
            |bytes| sums.update(bytes),
            interrupt,
            phase,
        )?;
        if found != manifest.source.sha256 {
            let names = sums.changed(&stock, &read_file(sums::PATH)?);
            for &path in &names {
                let moved = plan.moved.iter().find(|moved| moved.from == path);
                findings.push(changed(moved.map_or(path, |moved| &moved.to)));
            }
            if names.is_empty() {
                findings.push((
                    String::new(),
                    "bytes between the stock files were changed".to_owned(),
                ));
            }
        }

        let boot = plan::boot_files(&stock)?;
        for result in [
            verify::tree(&stock, &self.image, plan, &boot),
            verify::boots(&stock, &self.image, &boot),
        ] {
            if let Err(error) = result {
                findings.push((String::new(), format!("{error:#}")));
            }
        }

        let file_count = stock
            .entries()
            .filter(|entry| entry.kind == Kind::File)
            .count();
        Ok((stock.entries().count(), file_count))
    }
}
