//! Checks that the installer on an ISO can carry out a site file.

use std::path::Path;

use anyhow::{Context, Result};
use cias_site::{Finding, LoadedSite, escape_invisible, region};

use crate::formats::iso9660::IsoImage;
use crate::io::quote;
use crate::source::family;
use crate::source::secrets::{SecretsArgs, findings_error};

/// Refuses a site that the installer on `image` could not carry out.
/// The paths and `secrets` are for the message.
pub(crate) fn require_site_fits_iso(
    site_file: &LoadedSite,
    site_path: &Path,
    secrets: &SecretsArgs,
    image: &IsoImage,
    iso: &Path,
) -> Result<()> {
    let findings = find_misfits_on(site_file, image, iso)?;
    if findings.is_empty() {
        return Ok(());
    }

    let options = format!(" --iso {}{}", quote::path(iso), secrets.as_option());
    Err(findings_error(site_path, &options, &findings))
}

/// What `image`, which is the file `iso`, can't carry out in a valid site.
pub(crate) fn find_misfits_on(
    site_file: &LoadedSite,
    image: &IsoImage,
    iso: &Path,
) -> Result<Vec<Finding>> {
    let family = family::of(image);
    let unknown_names = family
        .unknown_names(image, site_file)
        .with_context(|| iso.display().to_string())?;
    Ok([too_long(site_file), unknown_names].concat())
}

/// Like [`find_misfits_on`] without an ISO. The names are compared with those of Proxmox VE 3.2.
pub(crate) fn find_misfits(site_file: &LoadedSite) -> Vec<Finding> {
    [too_long(site_file), site_file.check_builtin_tables()].concat()
}

/// A finding if the site file is too long for its region.
fn too_long(site_file: &LoadedSite) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Err((found, wanted)) = region::check_fits(&site_file.text) {
        findings.push(Finding {
            file: escape_invisible(&site_file.file),
            line: 1,
            column: 1,
            key: "(file)".to_owned(),
            found,
            wanted,
            nearest: None,
        });
    }
    findings
}
