//! Probes whether the image has what a build needs, and whether anything is in the way of what it
//! adds.

use std::path::Path;

use anyhow::{Result, ensure};
use cias_host::interrupt::Interrupt;
use cias_site::tables;

use super::{ProbeLevel, Verdict};
use crate::formats::iso9660::{EntryKind, IsoImage};
use crate::image::plan;
use crate::image::plan::{BootFiles, ByteRange, PACKAGES_DIR};
use crate::payload::local_debs::{LocalDeb, is_package};
use crate::payload::{choose, node_package};
use crate::remaster::changes;
use crate::remaster::changes::IsoAdditions;

/// Whether the image installs with our own package and those that are `given`.
pub(crate) fn probe_packages(image: &IsoImage, given: Vec<LocalDeb>) -> Result<Verdict> {
    let count = image
        .children(PACKAGES_DIR)
        .filter(|entry| is_package(Path::new(&entry.path)))
        .count();
    ensure!(count > 0, "found no package in {PACKAGES_DIR}");

    let ours = node_package::file_for(image, Vec::new(), 0)?;
    let chosen = choose::choose_packages(image, given, vec![ours], &Interrupt::default())?;

    let added = match chosen.user_package_count {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    let text = format!("{count} packages in {PACKAGES_DIR}{added}, with all that a build needs");
    Ok((ProbeLevel::Ok, text))
}

/// The ranges of the image that a build overwrites, if no stock file is in the way.
pub(crate) fn probe_additions(
    image: &IsoImage,
    boot: &BootFiles,
) -> Result<(Vec<ByteRange>, Verdict)> {
    for path in [tables::COUNTRY_TABLE_PATH, tables::ZONE_TABLE_PATH] {
        let is_file = image
            .resolve(path)
            .is_some_and(|entry| entry.kind == EntryKind::File);
        ensure!(is_file, "found no {path}, which the stock installer reads");
    }

    changes::plan_live_root_changes(image, boot, IsoAdditions::default())?;
    probe_overwritten(image)
}

/// The ranges of the image that a build overwrites, if no file lies in them.
pub(crate) fn probe_overwritten(image: &IsoImage) -> Result<(Vec<ByteRange>, Verdict)> {
    let text = "nothing is in the way of what a build adds".to_owned();
    Ok((plan::overwritten_ranges(image)?, (ProbeLevel::Ok, text)))
}
