//! Checks that the installer on an ISO, and the nodes that it makes, can carry out a site file.

use std::path::Path;

use anyhow::{Context, Result};
use cias_machine::install::site_check;
use cias_site::tables::KnownNames;
use cias_site::{Finding, LoadedSite, ProxmoxVersion, region};

use crate::formats::iso9660::IsoImage;
use crate::io::quote;
use crate::source::family::{self, Family};
use crate::source::secrets::{SecretsArgs, findings_error};

/// What a site file has to fit: a platform, and the names that its installer knows.
pub(crate) struct SiteTarget {
    pub(crate) family: &'static dyn Family,
    pub(crate) names: KnownNames,
}

impl SiteTarget {
    /// The target of `image`, which is the file `iso`.
    pub(crate) fn of(image: &IsoImage, iso: &Path) -> Result<Self> {
        let family = family::of(image);
        let names = family.known_names(image);
        Ok(Self {
            family,
            names: names.with_context(|| iso.display().to_string())?,
        })
    }

    /// The target if no ISO is given.
    pub(crate) fn of_version(version: ProxmoxVersion) -> Self {
        let family = family::of_version(version);
        Self {
            family,
            names: family.builtin_names(),
        }
    }

    /// What this target can't carry out in a valid site, in the order of the file.
    pub(crate) fn find_misfits(&self, site_file: &LoadedSite) -> Vec<Finding> {
        let mut findings = Vec::new();
        if let Err((found, wanted)) = region::check_fits(&site_file.text) {
            findings.push(site_file.finding("(file)", found, wanted));
        }
        findings.extend(site_file.check_known_names(&self.names));

        let platform = self.family.platform();
        for (key, problem, fix) in site_check::unsupported_keys(platform, &site_file.site) {
            findings.push(site_file.problem(&key, problem, fix));
        }
        findings.extend(self.family.ineffective_keys(site_file));

        findings.sort_by_key(|finding| (finding.line, finding.column));
        findings
    }
}

/// Refuses a site that does not fit `image`. The paths and `secrets` are for the message.
pub(crate) fn require_site_fits_iso(
    site_file: &LoadedSite,
    site_path: &Path,
    secrets: &SecretsArgs,
    image: &IsoImage,
    iso: &Path,
) -> Result<()> {
    let findings = SiteTarget::of(image, iso)?.find_misfits(site_file);
    if findings.is_empty() {
        return Ok(());
    }

    let options = format!("{}{}", iso_option(Some(iso)), secrets.as_option());
    Err(findings_error(site_path, &options, &findings))
}

/// The option `--iso` with a space before it, for a suggested command. Empty without an ISO.
pub(crate) fn iso_option(iso: Option<&Path>) -> String {
    match iso {
        Some(iso) => format!(" --iso {}", quote::path(iso)),
        None => String::new(),
    }
}
