//! Checks that the installer on an ISO can carry out a site file.

use std::path::Path;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_site::tables::{self, InstallerTables};
use cias_site::{Finding, LoadedSite, escape_invisible, region};

use crate::formats::iso9660::IsoImage;
use crate::io::quote;
use crate::source::secrets::{SecretsArgs, findings_error};

const MAX_TABLE_BYTES: u64 = 1 << 20;

/// Refuses a site that the installer on `image` could not carry out.
/// The paths and `secrets` are for the message.
pub(crate) fn require_site_fits_iso(
    site_file: &LoadedSite,
    site_path: &Path,
    secrets: &SecretsArgs,
    image: &IsoImage,
    iso: &Path,
) -> Result<()> {
    let findings = find_misfits(site_file, Some(&read_installer_tables(image, iso)?));
    if findings.is_empty() {
        return Ok(());
    }

    let options = format!(" --iso {}{}", quote::path(iso), secrets.as_option());
    Err(findings_error(site_path, &options, &findings))
}

/// What an ISO can't carry out in a valid site: a file that is too long for its region, and values
/// that the installer's `tables` lack. Without tables, those of Proxmox VE 3.2 apply.
pub(crate) fn find_misfits(
    site_file: &LoadedSite,
    tables: Option<&InstallerTables>,
) -> Vec<Finding> {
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

    findings.extend(match tables {
        Some(tables) => site_file.check_tables(tables),
        None => site_file.check_builtin_tables(),
    });
    findings
}

/// The tables of countries and time zones that the stock installer reads (docs/facts.md 3.3).
pub(crate) fn read_installer_tables(image: &IsoImage, iso: &Path) -> Result<InstallerTables> {
    let table = |path: &str| -> Result<String> {
        let entry = image.resolve(path).ok_or_else(|| {
            ErrorClass::BadInput.error(format!(
                "{}: found no {path}, wanted an image whose installer can run: get the image again",
                iso.display()
            ))
        })?;
        Ok(String::from_utf8_lossy(&image.read(entry, MAX_TABLE_BYTES)?).into_owned())
    };
    Ok(InstallerTables {
        country: table(tables::COUNTRY_TABLE_PATH)?,
        zones: table(tables::ZONE_TABLE_PATH)?,
    })
}
