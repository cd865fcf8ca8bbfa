//! Probes the installer's root: the programs that `cias install` runs among, and the names that
//! they accept (docs/dev/facts-pve-9.md 3.1 and 3.3).

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use cias_host::outcome::ErrorClass;
use cias_site::tables::KnownNames;
use serde::Deserialize;

use crate::formats::grub_menu::AUTOMATED_ARG;
use crate::formats::iso9660::IsoImage;
use crate::formats::squashfs::{NodeKind, Squashfs};
use crate::image::plan::INSTALLER_SQUASHFS;
use crate::source::probes::{ProbeLevel, Verdict};

/// Process 1 of the installer's root. `/sbin` may be a link in the base system below it.
const STARTER_PATHS: [&str; 2] = ["/usr/sbin/unconfigured.sh", "/sbin/unconfigured.sh"];
const LOCALE_INFO: &str = "/var/lib/proxmox-installer/locale-info.json";
const MAX_TEXT_BYTES: u64 = 1 << 20;

/// What the known starters run in /usr/bin for an automatic installation, in this order.
const CALLS: [&str; 5] = [
    "proxmox-low-level-installer dump-env",
    "proxmox-low-level-installer dump-udev",
    "proxmox-fetch-answer",
    "proxmox-auto-installer",
    "proxmox-post-hook",
];
/// The program whose place our wrapper takes.
const WRAPPED_PROGRAM: &str = "proxmox-auto-installer";
/// The programs that `cias install` itself runs.
const REQUIRED_PROGRAMS: [&str; 2] = [WRAPPED_PROGRAM, "proxmox-low-level-installer"];
/// The argument and the files by which a build and `cias install` steer the starter.
const STARTER_WORDS: [&str; 3] = [
    AUTOMATED_ARG,
    "/cdrom/auto-installer-mode.toml",
    "/run/automatic-installer-answers",
];
/// The only command of the low-level installer that writes to disks.
const WRITING_COMMAND: &str = "start-session";

pub(super) fn probe_programs(image: &IsoImage) -> Result<Verdict> {
    let root = Squashfs::on_iso(image, INSTALLER_SQUASHFS)?;
    for program in REQUIRED_PROGRAMS {
        ensure!(
            root.kind(&format!("/usr/bin/{program}")) == Some(NodeKind::File),
            "found no /usr/bin/{program} in {INSTALLER_SQUASHFS}"
        );
    }

    let starter = match root.read(STARTER_PATHS[0], MAX_TEXT_BYTES)? {
        None => root.read(STARTER_PATHS[1], MAX_TEXT_BYTES)?,
        found => found,
    };
    let starter = starter
        .with_context(|| format!("found no {} in {INSTALLER_SQUASHFS}", STARTER_PATHS[1]))?;
    let script = String::from_utf8_lossy(&starter);
    let code: Vec<&str> = script.lines().filter_map(code_of).collect();
    ensure_starter_is_safe(&code)?;

    Ok(match starter_difference(&code) {
        Some(difference) => (
            ProbeLevel::Note,
            format!(
                "unconfigured.sh {difference}, unlike in the known releases: that endangers no disk, but try the ISO in VMs first"
            ),
        ),
        None => (
            ProbeLevel::Ok,
            format!("unconfigured.sh runs {}", CALLS.join(", ")),
        ),
    })
}

/// A line of shell without the message that it begins with; `None` if nothing else is in it.
fn code_of(line: &str) -> Option<&str> {
    let line = line.trim();
    if line.starts_with("echo ") {
        return line.find(['|', '&', ';']).map(|end| &line[end..]);
    }
    (!line.starts_with('#')).then_some(line)
}

/// Fails unless the script reaches the disks only through the program that our wrapper replaces.
fn ensure_starter_is_safe(code: &[&str]) -> Result<()> {
    let is_separator = |c: char| c.is_whitespace() || "<>|&;()\"'".contains(c);
    let mut words = code.iter().flat_map(|line| line.split(is_separator));
    ensure!(
        words.any(|word| word.trim_start_matches("/usr/bin/") == WRAPPED_PROGRAM),
        "unconfigured.sh does not run {WRAPPED_PROGRAM}, in whose place CIAS protects the disks"
    );
    ensure!(
        !code.iter().any(|line| line.contains(WRITING_COMMAND)),
        "unconfigured.sh itself runs {WRITING_COMMAND}, which erases a disk"
    );
    Ok(())
}

/// How the script differs from the known ones.
fn starter_difference(code: &[&str]) -> Option<String> {
    let mut found = Vec::new();
    for line in code {
        let is_called = |call: &&str| line.contains(&format!("/usr/bin/{call}"));
        found.extend(CALLS.into_iter().filter(is_called));
    }
    if found != CALLS {
        return Some(format!("runs [{}]", found.join(", ")));
    }

    let is_unused = |word: &&str| !code.iter().any(|line| line.contains(word));
    let unused = STARTER_WORDS.into_iter().find(is_unused)?;
    Some(format!("does not use {unused}"))
}

/// A JSON object of which only the keys matter.
type Names = BTreeMap<String, serde_json::Value>;

/// The tables of [`LOCALE_INFO`] that the installer compares an answer with.
#[derive(Deserialize)]
struct LocaleInfo {
    #[serde(rename = "country")]
    countries: Names,
    #[serde(rename = "kmap")]
    keyboards: Names,
    #[serde(rename = "cczones")]
    zones_by_country: BTreeMap<String, Names>,
}

/// The countries, keyboards and time zones that the installer accepts.
pub(crate) fn read_known_names(image: &IsoImage) -> Result<KnownNames> {
    let refuse = |problem: String| {
        ErrorClass::BadInput.error(format!(
            "cannot read the installer's countries, keyboards and time zones from {LOCALE_INFO} \
             in {INSTALLER_SQUASHFS}: {problem}"
        ))
    };
    let json = Squashfs::on_iso(image, INSTALLER_SQUASHFS)?
        .read(LOCALE_INFO, MAX_TEXT_BYTES)?
        .ok_or_else(|| refuse("no such file".to_owned()))?;
    let info: LocaleInfo = serde_json::from_slice(&json)
        .map_err(|error| refuse(format!("unexpected JSON ({error})")))?;

    let zones_by_country = info.zones_by_country.into_values();
    Ok(KnownNames {
        source: "the image",
        countries: info.countries.into_keys().collect(),
        keyboards: info.keyboards.into_keys().collect(),
        zones: zones_by_country.flat_map(BTreeMap::into_keys).collect(),
    })
}

pub(super) fn probe_names(image: &IsoImage) -> Result<Verdict> {
    let known = read_known_names(image)?;
    let text = format!(
        "{} countries, {} keyboards, {} time zones",
        known.countries.len(),
        known.keyboards.len(),
        known.zones.len()
    );
    Ok((ProbeLevel::Ok, text))
}
