//! Probes whether the image has what a build needs, and whether anything is in the way of what it
//! adds.

use super::{Finding, Level};
use crate::changes::{self, Additions};
use crate::firstboot_package;
use crate::iso9660::{Image, Kind};
use crate::packages::chosen;
use crate::packages::folders::{Found, is_package};
use crate::plan::{self, BootFiles, PACKAGES, Range};
use anyhow::{Result, ensure};
use cias_host::interrupt::Interrupt;
use cias_site::tables;
use std::path::Path;

/// Whether the image installs with our own package and those that are `given`.
pub fn packages(image: &Image, given: Vec<Found>) -> Result<Finding> {
    let count = image
        .children(PACKAGES)
        .filter(|entry| is_package(Path::new(&entry.path)))
        .count();
    ensure!(count > 0, "found no package in {PACKAGES}");

    let node_package = firstboot_package::package(Vec::new(), env!("CARGO_PKG_VERSION"), 0)?;
    let chosen = chosen::choose(
        image,
        given,
        vec![(node_package.file_name(), node_package.write()?)],
        &Interrupt::default(),
    )?;

    let added = match chosen.count {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    let text = format!("{count} packages in {PACKAGES}{added}, with all that a build needs");
    Ok(Finding::new(8, "packages", Level::Ok, text))
}

/// The ranges of the image that a build overwrites, if no stock file is in the way.
pub fn room(image: &Image, boot: &BootFiles) -> Result<(Vec<Range>, Finding)> {
    for path in [tables::COUNTRIES, tables::ZONES] {
        let is_file = image
            .resolve(path)
            .is_some_and(|entry| entry.kind == Kind::File);
        ensure!(is_file, "found no {path}, which the stock installer reads");
    }

    changes::plan_changes(image, boot, Additions::default())?;
    let ranges = plan::overwritten(image)?;
    Ok((
        ranges,
        Finding::new(
            18,
            "additions",
            Level::Ok,
            "nothing is in the way of what a build adds",
        ),
    ))
}
