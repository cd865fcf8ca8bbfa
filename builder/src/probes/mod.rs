//! The probes: what is checked on an image before a build (docs/facts.md 7).
//!
//! Probes 12 to 15 need a running machine and are scenarios of the lab.

mod additions;
mod initrd;
mod installer;
mod kernel;
mod layout;
pub mod storage;

use crate::holes::{self, Zeros};
use crate::iso9660::Image;
use crate::original::Original;
use crate::packages::folders::{self, Found};
use crate::plan::{self, BootFiles, Range};
use crate::storage::{Selection, Without};
use crate::{bootmenu, family, verify};
use anyhow::{Context, Result};
use cias_host::interrupt::Interrupt;
use cias_host::outcome::Class;
use cias_host::text;
use serde::Serialize;
use std::path::{Path, PathBuf};

/// How a probe ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Ok,
    /// Worth knowing, but no obstacle.
    Note,
    /// An installation from this image would fail.
    Fatal,
}

/// Result of one probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The probe's number; 0 is the comparison with the known installers (docs/facts.md 7.1).
    pub probe: u8,
    /// What was checked.
    pub name: &'static str,
    pub level: Level,
    /// What was found, and what it means.
    pub found: String,
}

impl Finding {
    fn new(probe: u8, name: &'static str, level: Level, found: impl Into<String>) -> Self {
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
        result.unwrap_or_else(|error| Self::new(probe, name, Level::Fatal, format!("{error:#}")))
    }
}

/// All probes of an image, and the parts that a build needs of them.
#[derive(Debug)]
pub struct Survey {
    /// Results in the order of the list.
    pub findings: Vec<Finding>,
    /// Where boot loader and menu are.
    pub boot: Option<BootFiles>,
    /// Version of the kernel that boots.
    pub kernel: Option<String>,
    /// Name of the installer, if it is a known one.
    pub installer: Option<&'static str>,
    /// What a build overwrites.
    pub overwritten: Option<Vec<Range>>,
}

impl Survey {
    /// An error with every fatal finding, if there is one.
    pub fn require_usable(&self) -> Result<()> {
        let fatal: Vec<_> = self
            .findings
            .iter()
            .filter(|finding| finding.level == Level::Fatal)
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

        Err(Class::BadInput.error(format!(
            "the image can't be used: {}; use the Proxmox VE 3.2 ISO",
            fatal.join("; ")
        )))
    }

    /// The notes, for the user.
    pub fn notes(&self) -> Vec<String> {
        let notes = self
            .findings
            .iter()
            .filter(|finding| finding.level == Level::Note);
        notes
            .map(|finding| format!("{}: {}", finding.name, finding.found))
            .collect()
    }
}

/// Opens the stock ISO at `path`, and fails unless servers can be installed from it with the
/// packages in `package_dirs`. Also returns which shipped packages a build would add.
pub fn usable(
    path: &Path,
    package_dirs: &[PathBuf],
    without: &[Without],
) -> Result<(Image, Selection)> {
    let Original { image, added, .. } = Original::open(path)?;
    let given = folders::given(added, package_dirs)?;

    // An error of the selection is reported last: if the image is damaged, the probes say more.
    let selection = Selection::for_image(&image, &given, without);
    survey(&image, Some(given))
        .require_usable()
        .with_context(|| format!("looking at {}", path.display()))?;
    Ok((image, selection?))
}

/// Runs all probes; every command validates an image with them. What would end a build or an
/// installation is a fatal finding, not an error, so that one run shows everything. `given` are the
/// packages to be added; a build passes `None`, because it checks them itself.
pub fn survey(image: &Image, given: Option<Vec<Found>>) -> Survey {
    let mut findings = vec![
        Finding::or_fatal(1, "layout", installer_family(image)),
        layout::zisofs(image),
    ];

    // An unreadable menu is reported by the probe of the boot loader.
    let boot = plan::boot_files(image);
    let menu = match &boot {
        Ok(boot) => plan::menu_text(image, &boot.menu)
            .ok()
            .map(|text| bootmenu::parse(&text)),
        Err(_) => None,
    };
    findings.push(Finding::or_fatal(
        3,
        "boot loader",
        boot_loader(image, &boot, menu.as_ref()),
    ));
    findings.push(Finding::or_fatal(4, "boot from USB", layout::hybrid(image)));
    let boot = boot.ok();

    let normal_label = menu.as_ref().and_then(|menu| menu.normal().ok());
    let find_boot_file = |name: &str| image.resolve(&boot.as_ref()?.resolve(name));
    let initrd =
        normal_label.and_then(|label| label.initrds().into_iter().find_map(find_boot_file));
    let [format, media_search] = initrd::probe(image, initrd);
    findings.push(Finding::or_fatal(5, "initrd format", format));
    findings.push(Finding::or_fatal(6, "search for the medium", media_search));

    let kernel_file = normal_label
        .and_then(|label| label.kernel.as_deref())
        .and_then(find_boot_file);
    let (kernel, finding) = parts(kernel::version(image, kernel_file).map(|version| {
        let finding = kernel::package(image, &version);
        (version, finding)
    }));
    findings.push(Finding::or_fatal(7, "kernel and package", finding));

    if let Some(given) = given {
        findings.push(Finding::or_fatal(
            8,
            "packages",
            additions::packages(image, given),
        ));
    }

    findings.extend([
        layout::memory(image),
        installer::perl(image),
        layout::writable(image),
        layout::identity(image),
    ]);

    let (overwritten, finding) = parts(match &boot {
        Some(boot) => additions::room(image, boot),
        None => Err(anyhow::anyhow!(
            "not looked at, because the image has no boot loader"
        )),
    });
    findings.push(Finding::or_fatal(18, "additions", finding));

    let (installer, finding) = parts(installer::probe(image));
    findings.push(Finding::or_fatal(0, "installer", finding));

    Survey {
        findings,
        boot,
        kernel,
        installer: installer.flatten(),
        overwritten,
    }
}

/// Splits the result of a probe into what a build needs of it and the finding.
fn parts<T>(found: Result<(T, Finding)>) -> (Option<T>, Result<Finding>) {
    match found {
        Ok((part, finding)) => (Some(part), Ok(finding)),
        Err(error) => (None, Err(error)),
    }
}

fn installer_family(image: &Image) -> Result<Finding> {
    let family = family::detect(image)?;
    family::require_live_root(family)?;
    Ok(Finding::new(1, "layout", Level::Ok, family.to_string()))
}

fn boot_loader(
    image: &Image,
    boot: &Result<BootFiles>,
    menu: Option<&bootmenu::Menu>,
) -> Result<Finding> {
    let boot = boot
        .as_ref()
        .map_err(|error| anyhow::anyhow!("{error:#}"))?;
    verify::knows_its_place(image, boot)?;
    let menu = menu.ok_or_else(|| anyhow::anyhow!("{} can't be read", boot.menu))?;
    let normal = menu.normal()?;
    let labels: Vec<_> = menu
        .labels
        .iter()
        .map(|label| label.name.as_str())
        .collect();
    Ok(Finding::new(
        3,
        "boot loader",
        Level::Ok,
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
pub fn checksum(found: &str, wanted: Option<&str>) -> Finding {
    let (level, text) = match wanted {
        Some(wanted) if wanted.eq_ignore_ascii_case(found) => {
            (Level::Ok, format!("SHA-256 {found}, as wanted"))
        }
        Some(wanted) => (Level::Fatal, format!("SHA-256 {found}, wanted {wanted}")),
        None => (
            Level::Note,
            format!("SHA-256 {found}, compared with nothing (give --sha256)"),
        ),
    };
    Finding::new(16, "checksum", level, text)
}

/// The finding on parts that are missing inside the image. `zeros` must have seen the whole image.
pub fn whole(image: &Image, zeros: &Zeros, interrupt: &Interrupt) -> Finding {
    let name = "holes";
    match holes::check(image, zeros, interrupt) {
        Ok(()) => Finding::new(
            19,
            name,
            Level::Ok,
            "none in the files that have a checksum",
        ),
        Err(error) => Finding::new(19, name, Level::Fatal, format!("{error:#}")),
    }
}
