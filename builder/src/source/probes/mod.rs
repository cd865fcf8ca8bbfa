//! The probes: what is checked on an image before a build (docs/dev/facts.md 7,
//! docs/dev/facts-pve-9.md).
//!
//! Probes 12 to 15 need a running machine and are scenarios of the lab.

mod additions;
mod initrd;
mod installer;
mod kernel;
mod layout;
pub(super) mod pve3;
pub(super) mod pve9;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use cias_host::text;
use serde::Serialize;

use crate::formats::iso9660::IsoImage;
use crate::image::plan::{BootFiles, ByteRange};
use crate::io::output::list_or;
use crate::payload::local_debs;
use crate::payload::local_debs::LocalDeb;
use crate::payload::shipped::{OmittedProgram, PackageSelection};
use crate::source::damage::ZeroRuns;
use crate::source::stock_iso::StockIso;
use crate::source::{damage, family};

/// How a probe ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ProbeLevel {
    Ok,
    /// Worth knowing, but no obstacle.
    Note,
    /// An installation from this image would fail.
    Fatal,
}

/// Result of one probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ProbeFinding {
    /// The probe's number; 0 is the comparison with the known installers (docs/dev/facts.md 7.1).
    pub probe: u8,
    /// What was checked.
    pub name: &'static str,
    pub level: ProbeLevel,
    /// What was found, and what it means.
    pub found: String,
}

/// How a probe ended, and what it found.
type Verdict = (ProbeLevel, String);

impl ProbeFinding {
    /// The finding of a probe. It is fatal if the probe failed.
    fn new(probe: u8, name: &'static str, verdict: Result<Verdict>) -> Self {
        let (level, found) =
            verdict.unwrap_or_else(|error| (ProbeLevel::Fatal, format!("{error:#}")));
        // Names and labels come from the image, so make them safe to print.
        Self {
            probe,
            name,
            level,
            found: text::line(&found),
        }
    }
}

/// All probes of an image, and the parts that a build needs of them.
#[derive(Debug, Default)]
pub struct ProbeResults {
    /// Results in the order of the list.
    pub findings: Vec<ProbeFinding>,
    /// Where boot loader and menu are.
    pub boot: Option<BootFiles>,
    /// Version of the kernel that boots.
    pub kernel: Option<String>,
    /// Name of the installer, if it is a known one.
    pub installer: Option<&'static str>,
    /// What a build overwrites.
    pub(crate) overwritten: Option<Vec<ByteRange>>,
}

impl ProbeResults {
    fn add(&mut self, probe: u8, name: &'static str, verdict: Result<Verdict>) {
        self.findings.push(ProbeFinding::new(probe, name, verdict));
    }

    /// Adds the verdict of a probe that also finds something for the build, and returns that part.
    fn add_with_part<T>(
        &mut self,
        probe: u8,
        name: &'static str,
        found: Result<(T, Verdict)>,
    ) -> Option<T> {
        let (part, verdict) = match found {
            Ok((part, verdict)) => (Some(part), Ok(verdict)),
            Err(error) => (None, Err(error)),
        };
        self.add(probe, name, verdict);
        part
    }

    /// An error with every fatal finding, if there is one.
    pub(crate) fn require_usable(&self) -> Result<()> {
        let mut fatal = Vec::new();
        for finding in &self.findings {
            if finding.level == ProbeLevel::Fatal {
                let (probe, name) = (finding.probe, finding.name);
                fatal.push(format!("probe {probe} ({name}): {}", finding.found));
            }
        }
        if fatal.is_empty() {
            return Ok(());
        }

        Err(ErrorClass::BadInput.error(format!(
            "the image can't be used: {}; use the stock ISO of {}; if this is one, take a newer CIAS \
             or an earlier ISO",
            fatal.join("; "),
            family::SUPPORTED_RELEASES
        )))
    }

    /// The notes, for the user.
    pub fn notes(&self) -> Vec<String> {
        let notes = self
            .findings
            .iter()
            .filter(|finding| finding.level == ProbeLevel::Note);
        notes
            .map(|finding| format!("{}: {}", finding.name, finding.found))
            .collect()
    }
}

/// Opens the stock ISO at `path`, and fails unless servers can be installed from it with the
/// packages in `package_dirs`. Also returns which shipped packages a build would add.
pub(crate) fn open_usable_iso(
    path: &Path,
    package_dirs: &[PathBuf],
    without: &[OmittedProgram],
) -> Result<(IsoImage, PackageSelection)> {
    let stock = StockIso::open(path)?;
    let image = stock.image;
    let given = local_debs::collect_local_debs(stock.inherited_debs, package_dirs)?;

    // An error of the selection is reported last: if the image is damaged, the probes say more.
    let selection = PackageSelection::for_image(&image, &given, without);
    run_probes(&image, Some(given))
        .require_usable()
        .with_context(|| format!("looking at {}", path.display()))?;
    Ok((image, selection?))
}

/// Runs all probes; every command validates an image with them. What would end a build or an
/// installation is a fatal finding, not an error, so that one run shows everything. `given` are the
/// packages to be added; a build passes `None`, which leaves out the slow probes: it makes those
/// checks itself, while it copies the image.
pub fn run_probes(image: &IsoImage, given: Option<Vec<LocalDeb>>) -> ProbeResults {
    family::of(image).run_probes(image, given)
}

fn probe_family(image: &IsoImage) -> Result<Verdict> {
    let family = family::require_supported(image)?;
    Ok((ProbeLevel::Ok, family.to_string()))
}

/// The finding on the checksum (probe 16). `found` is that of the whole file, and `wanted` the value
/// of `--sha256`.
pub(crate) fn probe_checksum(stock: &StockIso, found: &str, wanted: Option<&str>) -> ProbeFinding {
    let verdict = |level, comparison: &str| (level, format!("SHA-256 {found}, {comparison}"));
    let verdict = match (wanted, &stock.recorded_sha256) {
        (Some(wanted), _) if wanted == found => Ok(verdict(ProbeLevel::Ok, "as wanted")),
        (Some(wanted), _) => Ok(verdict(ProbeLevel::Fatal, &format!("wanted {wanted}"))),
        (None, None) => stock
            .require_published_sha256(found)
            .map(|origin| verdict(ProbeLevel::Ok, &origin)),
        // Nobody publishes the checksum of a built ISO, and its stock ISO has not been hashed.
        (None, Some(recorded)) => stock
            .require_published_sha256(recorded)
            .map(|_| verdict(ProbeLevel::Note, "compared with nothing (give --verify)")),
    };
    ProbeFinding::new(16, "checksum", verdict)
}

/// The finding on parts that are missing inside the image. `zeros` must have seen the whole image.
pub(crate) fn probe_holes(
    image: &IsoImage,
    zeros: &ZeroRuns,
    interrupt: &Interrupt,
) -> ProbeFinding {
    let intact = (
        ProbeLevel::Ok,
        "none in the files that have a checksum".into(),
    );
    let checked = damage::require_no_holes(image, zeros, interrupt);
    ProbeFinding::new(19, "holes", checked.map(|()| intact))
}

/// What `build` would add with this selection, and what the cluster would then lack.
pub(crate) fn probe_selection(selection: Result<PackageSelection>) -> ProbeFinding {
    let verdict = selection.map(|selection| describe_selection(&selection));
    ProbeFinding::new(20, "storage and failover", verdict)
}

fn describe_selection(selection: &PackageSelection) -> Verdict {
    let added = list_or(&selection.shipped_names(), "nothing");
    let limitations = selection.limitations();
    let level = if limitations.is_empty() {
        ProbeLevel::Ok
    } else {
        ProbeLevel::Note
    };
    let mut sentences = vec![format!("`build` adds {added}")];
    sentences.extend(limitations);
    (level, sentences.join("; "))
}

/// What a cluster lacks that is installed from `built`, an ISO that `build` made. `None` if it
/// lacks nothing.
pub(crate) fn probe_built_iso(built: &IsoImage) -> Option<ProbeFinding> {
    let without = [OmittedProgram::Moosefs, OmittedProgram::Keepalived];
    let text = match PackageSelection::for_image(built, &[], &without) {
        Ok(selection) => selection.limitations().join("; "),
        Err(error) => format!("{error:#}"),
    };
    if text.is_empty() {
        return None;
    }

    let verdict = Ok((ProbeLevel::Note, text));
    Some(ProbeFinding::new(21, "this ISO as it was built", verdict))
}
