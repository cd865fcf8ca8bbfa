//! `cias-builder inspect`: every probe of an image, with its reason.

use crate::embedded;
use crate::family::{self, Family, OtherVersion};
use crate::iso9660::Image;
use crate::original::Original;
use crate::packages;
use crate::plan;
use crate::probes::{self, Finding, Level};
use crate::progress::Progress;
use crate::storage::{Selection, Without};
use anyhow::{Context, Result};
use cias_firstboot::diagnostics;
use cias_firstboot::host::interrupt::Interrupt;
use cias_firstboot::host::outcome::Class;
use cias_firstboot::site::Site;
use cias_firstboot::site::region;
use serde::Serialize;
use std::mem;
use std::path::{Path, PathBuf};

/// What was found.
#[derive(Debug, Serialize)]
pub struct Report {
    /// Layout, if known.
    pub family: Option<Family>,
    /// SHA-256 of the image.
    pub sha256: String,
    /// Whether `build` would take it.
    pub usable: bool,
    /// All probes.
    pub probes: Vec<Finding>,
    /// The sentence for an ISO of another version, on which the probes of Proxmox VE 3.2 are not run.
    #[serde(skip)]
    other_version: Option<String>,
}

/// The site on an image that was built.
#[derive(Debug, Serialize)]
pub struct SiteReport {
    /// Id of the build.
    pub build_id: String,
    /// What the site file means; secrets are left out.
    pub site: Site,
    /// The site file as it is on the image. In the place of each secret stands `[redacted]`.
    pub site_toml: String,
}

/// Reads the site on the image at `path`.
pub fn site(path: &Path) -> Result<SiteReport> {
    let reading = || format!("reading the site on {}", path.display());
    let image = Image::open_part(path, &|folder| folder == plan::FOLDER)?;
    let payload =
        region::decode(&embedded::region(&image).with_context(reading)?).with_context(reading)?;
    let site = payload.site().with_context(reading)?;
    let site_toml = diagnostics::without_secrets(&payload.site_toml).with_context(reading)?;
    Ok(SiteReport {
        build_id: payload.build_id,
        site,
        site_toml,
    })
}

/// Runs all probes on the image at `path`, with the packages in `folders` added and the programs in `without`
/// left out. An unusable image is no error here.
pub fn inspect(
    path: &Path,
    folders: &[PathBuf],
    without: &[Without],
    wanted: Option<&str>,
    progress: Progress,
    interrupt: &Interrupt,
) -> Result<Report> {
    let mut original = Original::open(path)?;
    let given = packages::given(mem::take(&mut original.added), folders)?;
    let image = &original.image;
    let other_version = OtherVersion::of(path)
        .filter(|other| !other.is_buildable)
        .map(|other| other.sentence);

    let mut phase = progress.phase("hash", original.size());
    let (sha256, zeros) = original.hash(interrupt, &mut phase)?;
    phase.done();

    let mut probes = vec![probes::checksum(&sha256, wanted)];
    if let Some(sentence) = &other_version {
        probes.push(Finding {
            probe: 1,
            name: "layout",
            level: Level::Fatal,
            found: sentence.clone(),
        });
    } else {
        probes.push(probes::storage::to_be_built(Selection::for_image(
            image, &given, without,
        )));
        probes.extend(probes::survey(image, Some(given)).findings);
        probes.push(probes::whole(image, &zeros, interrupt));
    }
    if original.taken_out.is_some() {
        probes.extend(probes::storage::as_built(&Image::open(path)?));
    }
    probes.sort_by_key(|finding| finding.probe);

    Ok(Report {
        family: family::detect(image).ok(),
        sha256,
        usable: probes.iter().all(|finding| finding.level != Level::Fatal),
        probes,
        other_version,
    })
}

impl Report {
    /// Refuses the image at `path`, which this report is about, unless it is usable.
    pub fn require_usable(&self, path: &Path) -> Result<()> {
        if self.usable {
            return Ok(());
        }
        let fatal = || {
            format!(
                "{} can't be used, the reasons are marked FATAL",
                path.display()
            )
        };
        Err(Class::BadInput.error(self.other_version.clone().unwrap_or_else(fatal)))
    }

    /// The report as text.
    pub fn text(&self) -> String {
        let line = |finding: &Finding| {
            let level = match finding.level {
                Level::Ok => "ok",
                Level::Note => "note",
                Level::Fatal => "FATAL",
            };
            format!(
                "{level:>5}  {:>2} {}: {}\n",
                finding.probe, finding.name, finding.found
            )
        };
        let lines: String = self.probes.iter().map(line).collect();
        lines
            + if self.usable {
                "usable\n"
            } else {
                "not usable\n"
            }
    }
}
