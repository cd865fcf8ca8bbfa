//! Checks that the installer on an ISO can carry out a site file.

use std::path::Path;

use anyhow::Result;
use cias_host::outcome::Class;
use cias_site::tables::{self, Tables};
use cias_site::{Finding, Loaded, document, region, visible};

use crate::iso9660::Image;
use crate::quote;

const MAX_TABLE_BYTES: u64 = 1 << 20;

/// Refuses a site that the installer on `image` could not carry out. The paths are for the message.
pub fn require_site_fits_iso(
    site_file: &Loaded,
    site_path: &Path,
    image: &Image,
    iso: &Path,
) -> Result<()> {
    let findings = find_misfits(site_file, Some(&read_installer_tables(image, iso)?));
    if findings.is_empty() {
        Ok(())
    } else {
        Err(findings_error(site_path, Some(iso), &findings))
    }
}

/// What an ISO can't carry out in a valid site: a file that is too long for its region, and values
/// that the installer's `tables` lack. Without tables, those of Proxmox VE 3.2 apply.
pub fn find_misfits(site_file: &Loaded, tables: Option<&Tables>) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Err((found, wanted)) = region::fits(&site_file.text) {
        findings.push(Finding {
            file: visible(&site_file.file),
            line: 1,
            column: 1,
            key: "(file)".to_owned(),
            found,
            wanted,
            nearest: None,
        });
    }

    findings.extend(match tables {
        Some(tables) => site_file.against(tables),
        None => site_file.against_builtin(),
    });
    findings
}

/// The error that lists `findings`, with the command to repeat.
pub fn findings_error(site_path: &Path, iso: Option<&Path>, findings: &[Finding]) -> anyhow::Error {
    let iso_option = iso.map_or_else(String::new, |iso| format!(" --iso {}", quote::path(iso)));
    let command = format!(
        "{} check{iso_option} {}",
        quote::program(),
        quote::path(site_path)
    );
    document::refusal(site_path, &command, findings)
}

/// The tables of countries and time zones that the stock installer reads (docs/facts.md 3.3).
pub fn read_installer_tables(image: &Image, iso: &Path) -> Result<Tables> {
    let table = |path: &str| -> Result<String> {
        let entry = image.resolve(path).ok_or_else(|| {
            Class::BadInput.error(format!(
                "{}: found no {path}, wanted an image whose installer can run: get the image again",
                iso.display()
            ))
        })?;
        Ok(String::from_utf8_lossy(&image.read(entry, MAX_TABLE_BYTES)?).into_owned())
    };
    Ok(Tables {
        country: table(tables::COUNTRIES)?,
        zones: table(tables::ZONES)?,
    })
}
