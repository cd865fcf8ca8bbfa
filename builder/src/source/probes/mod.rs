//! The probes: what is checked on an image before a build (docs/facts.md 7).
//!
//! Probes 12 to 15 need a running machine and are scenarios of the lab.

mod additions;
mod initrd;
mod installer;
mod kernel;
mod layout;
pub(crate) mod storage;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use cias_host::text;
use serde::Serialize;

use crate::formats::iso9660::IsoImage;
use crate::formats::isolinux;
use crate::image::plan;
use crate::image::plan::{BootFiles, ByteRange};
use crate::payload::local_debs;
use crate::payload::local_debs::LocalDeb;
use crate::payload::shipped::{OmittedProgram, PackageSelection};
use crate::remaster::verify;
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
    /// The probe's number; 0 is the comparison with the known installers (docs/facts.md 7.1).
    pub probe: u8,
    /// What was checked.
    pub name: &'static str,
    pub level: ProbeLevel,
    /// What was found, and what it means.
    pub found: String,
}

impl ProbeFinding {
    fn new(probe: u8, name: &'static str, level: ProbeLevel, found: impl Into<String>) -> Self {
        // Names and labels come from the image, so make them safe to print.
        Self {
            probe,
            name,
            level,
            found: text::line(&found.into()),
        }
    }

    /// The finding of a probe, or a fatal one if the probe failed.
    fn or_fatal(probe: u8, name: &'static str, result: Result<Self>) -> Self {
        result
            .unwrap_or_else(|error| Self::new(probe, name, ProbeLevel::Fatal, format!("{error:#}")))
    }
}

/// All probes of an image, and the parts that a build needs of them.
#[derive(Debug)]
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
    /// An error with every fatal finding, if there is one.
    pub(crate) fn require_usable(&self) -> Result<()> {
        let fatal: Vec<_> = self
            .findings
            .iter()
            .filter(|finding| finding.level == ProbeLevel::Fatal)
            .map(|finding| {
                format!(
                    "probe {} ({}): {}",
                    finding.probe, finding.name, finding.found
                )
            })
            .collect();
        if fatal.is_empty() {
            return Ok(());
        }

        Err(ErrorClass::BadInput.error(format!(
            "the image can't be used: {}; use the Proxmox VE 3.2 ISO",
            fatal.join("; ")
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
    let StockIso {
        image,
        inherited_debs: added,
        ..
    } = StockIso::open(path)?;
    let given = local_debs::collect_local_debs(added, package_dirs)?;

    // An error of the selection is reported last: if the image is damaged, the probes say more.
    let selection = PackageSelection::for_image(&image, &given, without);
    run_probes(&image, Some(given))
        .require_usable()
        .with_context(|| format!("looking at {}", path.display()))?;
    Ok((image, selection?))
}

/// Runs all probes; every command validates an image with them. What would end a build or an
/// installation is a fatal finding, not an error, so that one run shows everything. `given` are the
/// packages to be added; a build passes `None`, because it checks them itself.
pub fn run_probes(image: &IsoImage, given: Option<Vec<LocalDeb>>) -> ProbeResults {
    let mut findings = vec![
        ProbeFinding::or_fatal(1, "layout", probe_family(image)),
        layout::probe_compression(image),
    ];

    // An unreadable menu is reported by the probe of the boot loader.
    let boot = plan::find_boot_files(image);
    let menu = match &boot {
        Ok(boot) => plan::read_menu(image, &boot.menu)
            .ok()
            .map(|text| isolinux::parse(&text)),
        Err(_) => None,
    };
    findings.push(ProbeFinding::or_fatal(
        3,
        "boot loader",
        probe_boot_loader(image, &boot, menu.as_ref()),
    ));
    findings.push(ProbeFinding::or_fatal(
        4,
        "boot from USB",
        layout::probe_usb_boot(image),
    ));
    let boot = boot.ok();

    let normal_label = menu.as_ref().and_then(|menu| menu.normal_label().ok());
    let find_boot_file = |name: &str| image.resolve(&boot.as_ref()?.resolve(name));
    let initrd =
        normal_label.and_then(|label| label.initrds().into_iter().find_map(find_boot_file));
    let [format, media_search] = initrd::probe(image, initrd);
    findings.push(ProbeFinding::or_fatal(5, "initrd format", format));
    findings.push(ProbeFinding::or_fatal(
        6,
        "search for the install media",
        media_search,
    ));

    let kernel_file = normal_label
        .and_then(|label| label.kernel.as_deref())
        .and_then(find_boot_file);
    let (kernel, finding) = split_result(kernel::read_version(image, kernel_file).map(|version| {
        let finding = kernel::probe_package(image, &version);
        (version, finding)
    }));
    findings.push(ProbeFinding::or_fatal(7, "kernel and package", finding));

    if let Some(given) = given {
        findings.push(ProbeFinding::or_fatal(
            8,
            "packages",
            additions::probe_packages(image, given),
        ));
    }

    findings.extend([
        layout::probe_memory(image),
        installer::probe_perl(image),
        layout::probe_writable_paths(image),
        layout::probe_identity(image),
    ]);

    let (overwritten, finding) = split_result(match &boot {
        Some(boot) => additions::probe_additions(image, boot),
        None => Err(anyhow::anyhow!(
            "not looked at, because the image has no boot loader"
        )),
    });
    findings.push(ProbeFinding::or_fatal(18, "additions", finding));

    let (installer, finding) = split_result(installer::probe(image));
    findings.push(ProbeFinding::or_fatal(0, "installer", finding));

    ProbeResults {
        findings,
        boot,
        kernel,
        installer: installer.flatten(),
        overwritten,
    }
}

/// Splits the result of a probe into what a build needs of it and the finding.
fn split_result<T>(found: Result<(T, ProbeFinding)>) -> (Option<T>, Result<ProbeFinding>) {
    match found {
        Ok((part, finding)) => (Some(part), Ok(finding)),
        Err(error) => (None, Err(error)),
    }
}

fn probe_family(image: &IsoImage) -> Result<ProbeFinding> {
    let family = family::detect(image)?;
    family::require_live_root(family)?;
    Ok(ProbeFinding::new(
        1,
        "layout",
        ProbeLevel::Ok,
        family.to_string(),
    ))
}

fn probe_boot_loader(
    image: &IsoImage,
    boot: &Result<BootFiles>,
    menu: Option<&isolinux::BootMenu>,
) -> Result<ProbeFinding> {
    let boot = boot
        .as_ref()
        .map_err(|error| anyhow::anyhow!("{error:#}"))?;
    verify::require_boot_info_table(image, boot)?;
    let menu = menu.ok_or_else(|| anyhow::anyhow!("{} can't be read", boot.menu))?;
    let normal = menu.normal_label()?;
    let labels: Vec<_> = menu
        .labels
        .iter()
        .map(|label| label.name.as_str())
        .collect();
    Ok(ProbeFinding::new(
        3,
        "boot loader",
        ProbeLevel::Ok,
        format!(
            "{} with {}, labels [{}], normal label {}",
            boot.loader,
            boot.menu,
            labels.join(", "),
            normal.name
        ),
    ))
}

/// The finding on the checksum of the image (probe 16).
pub(crate) fn probe_checksum(found: &str, wanted: Option<&str>) -> ProbeFinding {
    let (level, text) = match wanted {
        Some(wanted) if wanted.eq_ignore_ascii_case(found) => {
            (ProbeLevel::Ok, format!("SHA-256 {found}, as wanted"))
        }
        Some(wanted) => (
            ProbeLevel::Fatal,
            format!("SHA-256 {found}, wanted {wanted}"),
        ),
        None => (
            ProbeLevel::Note,
            format!("SHA-256 {found}, compared with nothing (give --sha256)"),
        ),
    };
    ProbeFinding::new(16, "checksum", level, text)
}

/// The finding on parts that are missing inside the image. `zeros` must have seen the whole image.
pub(crate) fn probe_holes(
    image: &IsoImage,
    zeros: &ZeroRuns,
    interrupt: &Interrupt,
) -> ProbeFinding {
    let name = "holes";
    match damage::require_no_holes(image, zeros, interrupt) {
        Ok(()) => ProbeFinding::new(
            19,
            name,
            ProbeLevel::Ok,
            "none in the files that have a checksum",
        ),
        Err(error) => ProbeFinding::new(19, name, ProbeLevel::Fatal, format!("{error:#}")),
    }
}
