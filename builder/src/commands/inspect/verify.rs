//! `cias-builder inspect --verify`: is a built image still what was built?
//!
//! The site region is signed with the site key and has the hash of the manifest. The manifest has
//! the hashes of all added files and of the stock ISO, which is read out of the built one (see
//! [`crate::image::stock_view`]). So every file is covered, and the image is read once.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use cias_site::region::{self, RegionPayload};
use serde::Serialize;

use crate::formats::iso9660::{ByteSource, FileSource, IsoImage, StoredBytes};
use crate::image::crc_table::CrcTable;
use crate::image::manifest::{FileRecord, Manifest};
use crate::image::plan::BuildPlan;
use crate::image::site_files::BootScreen;
use crate::image::stock_view::StockView;
use crate::image::{crc_table, manifest, site_files};
use crate::io::copy;
use crate::io::progress::ProgressPhase;
use crate::remaster::verify;
use crate::source::family;

/// An error lists at most this many findings.
const MAX_LISTED_FINDINGS: usize = 8;

/// The description of an intact image.
#[derive(Debug, Serialize)]
pub struct VerifyReport {
    pub build_id: String,
    /// The program that built the image.
    pub builder: String,
    /// SHA-256 of the stock ISO.
    pub(crate) source_sha256: String,
    /// How many files were added.
    pub added: usize,
    /// How many entries come from the stock ISO, including directories and links.
    #[serde(rename = "originals")]
    pub(crate) stock_entries: usize,
    /// How many of those entries are files.
    #[serde(rename = "vendor_files")]
    pub(crate) stock_files: usize,
}

/// Verifies the image at `path`. With a site `key`, the image must also belong to that site.
pub(crate) fn verify_iso(
    path: &Path,
    key: Option<&str>,
    interrupt: &Interrupt,
) -> Result<VerifyReport> {
    let verifying = || format!("verifying {}", path.display());
    let source = FileSource::open(path).with_context(verifying)?;
    verify_source(Arc::new(source), key, interrupt).with_context(verifying)
}

/// Like [`verify_iso`], for an image that is a [`ByteSource`].
pub fn verify_source(
    source: Arc<dyn ByteSource>,
    key: Option<&str>,
    interrupt: &Interrupt,
) -> Result<VerifyReport> {
    let built = IsoImage::read_partially(source, &|_| true)?;
    let (payload, manifest_bytes) = read_signed_manifest(&built, key)?;
    let manifest = Manifest::from_bytes(&manifest_bytes)?;
    let plan = manifest.to_plan()?;

    let mut phase = ProgressPhase::start("verify", built.size());
    let mut findings = check_added_files(&built, &plan, &manifest.files, interrupt, &mut phase)?;
    findings.extend(check_site_files(
        &built,
        &payload,
        &manifest,
        &manifest_bytes,
    )?);

    // If a file that describes the stock ISO was changed, there is nothing to compare with.
    let is_description_damaged = findings
        .iter()
        .any(|(path, _)| path == manifest::STOCK_SECTORS_PATH || path == crc_table::CRC_TABLE_PATH);
    if is_description_damaged {
        phase.finish();
        return Err(damage_error(&findings));
    }

    let (stock, damage) = check_stock_files(&built, &plan, &manifest, interrupt, &mut phase)?;
    findings.extend(damage);
    phase.finish();

    if !findings.is_empty() {
        return Err(damage_error(&findings));
    }
    Ok(VerifyReport {
        build_id: payload.build_id,
        builder: manifest.builder,
        source_sha256: manifest.source.sha256,
        added: plan.added.len(),
        stock_entries: stock.entries().count(),
        stock_files: stock.files().count(),
    })
}

/// A path and what is wrong with it.
type Damage = (String, String);

fn damage_error(findings: &[Damage]) -> anyhow::Error {
    let mut named: Vec<String> = findings
        .iter()
        .take(MAX_LISTED_FINDINGS)
        .map(|(_, what)| what.clone())
        .collect();
    if findings.len() > MAX_LISTED_FINDINGS {
        named.push(format!("{} more", findings.len() - MAX_LISTED_FINDINGS));
    }

    ErrorClass::BadInput.error(format!(
        "{}; the image is damaged, copy or build it again",
        named.join(", ")
    ))
}

fn changed_file(path: &str) -> Damage {
    let what = format!("{path} was changed after the build");
    (path.to_owned(), what)
}

/// The site region's payload and the manifest, after checking the region's signature and the
/// manifest's hash.
fn read_signed_manifest(built: &IsoImage, key: Option<&str>) -> Result<(RegionPayload, Vec<u8>)> {
    let payload = region::decode(&site_files::read_region(built)?)?;
    let found = payload.site()?.secrets.key;
    if key.is_some_and(|wanted| wanted != found) {
        return Err(ErrorClass::BadInput.error(format!(
            "{} is sealed with another site key than that of --site; this is another site's \
             image",
            region::REGION_PATH
        )));
    }
    let manifest = site_files::read_manifest(built, &payload)?;
    let manifest =
        manifest.ok_or_else(|| damage_error(&[changed_file(manifest::MANIFEST_PATH)]))?;
    Ok((payload, manifest))
}

/// Compares the files that depend on the site with what a build would write.
fn check_site_files(
    built: &IsoImage,
    payload: &RegionPayload,
    manifest: &Manifest,
    text: &[u8],
) -> Result<Vec<Damage>> {
    let Some(screen) = BootScreen::of_built_iso(built, manifest)? else {
        // An earlier version built the image. For those, the signature and the hashes are
        // enough.
        return Ok(Vec::new());
    };
    let (_, files) = screen.site_files(&payload.site()?, &payload.site_toml, text)?;
    let mut findings = Vec::new();
    for file in files {
        let Some(entry) = built.get(&file.path) else {
            continue;
        };
        if built.read(entry, region::REGION_SIZE as u64)? != *file.bytes {
            findings.push(changed_file(&file.path));
        }
    }
    Ok(findings)
}

/// Compares every added file with its hash and its mode.
fn check_added_files(
    built: &IsoImage,
    plan: &BuildPlan,
    records: &[FileRecord],
    interrupt: &Interrupt,
    phase: &mut ProgressPhase,
) -> Result<Vec<Damage>> {
    let wanted = records
        .iter()
        .filter_map(|record| Some((&record.path, record.sha256.as_ref()?)));
    let wanted: HashMap<&String, &String> = wanted.collect();
    let mut findings = Vec::new();
    for added in &plan.added {
        let entry = match verify::checked_entry(built, added) {
            Ok(entry) => entry,
            Err(error) => {
                findings.push((added.path.clone(), error.to_string()));
                continue;
            }
        };
        if let Some(&wanted) = wanted.get(&added.path) {
            let (found, _) = copy::hash_reader(&mut built.stored_bytes(entry), interrupt, phase)
                .with_context(|| format!("reading {}", added.path))?;
            if &found != wanted {
                findings.push(changed_file(&added.path));
            }
        }
    }
    Ok(findings)
}

/// Compares the stock files and the boot loader with the stock ISO. Returns that ISO, and the
/// findings.
fn check_stock_files(
    built: &IsoImage,
    plan: &BuildPlan,
    manifest: &Manifest,
    interrupt: &Interrupt,
    phase: &mut ProgressPhase,
) -> Result<(IsoImage, Vec<Damage>)> {
    let stock_view = StockView::inside(built, manifest)?;
    let stock = IsoImage::from_source(Box::new(stock_view.clone()))?;

    let mut crcs = CrcTable::new(crc_table::data_ranges(&stock)?);
    let mut stream = StoredBytes::all_of(&stock_view);
    let found = copy::hash_and_scan(&mut stream, |bytes| crcs.update(bytes), interrupt, phase)?;
    let mut findings = Vec::new();
    if found != manifest.source.sha256 {
        let table = built.require(crc_table::CRC_TABLE_PATH)?;
        let table = built.read(table, manifest::MAX_RESTORE_DATA_BYTES)?;
        let names = crcs.changed_files(&stock, &table);
        for &path in &names {
            let moved = plan.moved.iter().find(|moved| moved.from == path);
            findings.push(changed_file(moved.map_or(path, |moved| &moved.to)));
        }
        if names.is_empty() {
            let what = "bytes between the stock files were changed";
            findings.push((String::new(), what.to_owned()));
        }
    }

    let family = family::of(&stock);
    let boot = family.find_boot_files(&stock)?;
    for result in [
        verify::require_tree_unchanged(&stock, built, plan, &boot),
        family.require_bootable(&stock, built, &boot),
    ] {
        if let Err(error) = result {
            findings.push((String::new(), format!("{error:#}")));
        }
    }

    Ok((stock, findings))
}
