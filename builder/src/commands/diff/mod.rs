//! `cias-builder diff`: compares two images file by file.

mod boot;
mod files;
mod site;

use std::fmt::Write;
use std::path::PathBuf;

use anyhow::Result;
use cias_host::interrupt::Interrupt;
use clap::Args;
use files::FileDifferences;
use serde::Serialize;

use crate::formats::iso9660::{IsoImage, is_drive};
use crate::io::output;
use crate::io::progress::ProgressPhase;

/// Arguments of `diff`.
#[derive(Debug, Args)]
pub struct DiffArgs {
    /// An ISO, or the drive that it is in
    #[arg(value_name = "A")]
    pub before: PathBuf,
    /// The ISO to compare it with
    #[arg(value_name = "B")]
    pub after: PathBuf,
    /// End with exit code 1 if they differ
    #[arg(long)]
    pub(crate) exit_code: bool,
    /// Print the differences as JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Serialize)]
struct DiffReport {
    /// The total of all kinds of differences.
    differences: usize,
    #[serde(flatten)]
    files: FileDifferences,
    /// What the firmware and the boot loader see.
    boot: Vec<ValueChange>,
    /// Keys of the sites on the images.
    site: Vec<ValueChange>,
}

/// A value that differs. `None` means that one image does not have it.
#[derive(Debug, Serialize)]
struct ValueChange {
    what: String,
    before: Option<String>,
    after: Option<String>,
}

/// Compares the images. A difference is not an error.
pub(crate) fn run(args: &DiffArgs) -> Result<()> {
    let report = Interrupt::install()?.exit_on_signal_during(|| {
        let before = IsoImage::open(&args.before)?;
        let after = IsoImage::open(&args.after)?;
        let mut phase = ProgressPhase::start("compare", before.size());
        let files = files::compare(&before, &after, |bytes| phase.add(bytes))?;
        phase.finish();

        let has_drive = is_drive(&args.before) || is_drive(&args.after);
        let boot = boot::compare(&before, &after, has_drive)?;
        let site = site::compare(&before, &after)?;
        let differences = files.count() + boot.len() + site.len();
        anyhow::Ok(DiffReport {
            differences,
            files,
            boot,
            site,
        })
    })?;
    output::print_result(args.json, &report, &report.to_text())?;

    if args.exit_code && report.differences > 0 {
        // Exit directly, so that no error is printed.
        std::process::exit(1);
    }
    Ok(())
}

impl DiffReport {
    fn to_text(&self) -> String {
        let mut text = self.files.to_text();
        for (name, changes) in [("boot", &self.boot), ("site", &self.site)] {
            for change in changes {
                let before = change.before.as_deref().unwrap_or("nothing");
                let after = change.after.as_deref().unwrap_or("nothing");
                // Writing into a String cannot fail.
                let _ = writeln!(text, "{name:<8} {}: was {before}, is {after}", change.what);
            }
        }

        text + &match self.differences {
            0 => "same\n".to_owned(),
            1 => "1 difference\n".to_owned(),
            count => format!("{count} differences\n"),
        }
    }
}

/// The values that differ, in the order of `before`, then those that only `after` has.
fn changed_values(before: &[(String, String)], after: &[(String, String)]) -> Vec<ValueChange> {
    let value = |list: &[(String, String)], what: &str| {
        list.iter()
            .find(|(name, _)| name == what)
            .map(|(_, value)| value.clone())
    };
    let new = after
        .iter()
        .filter(|(what, _)| value(before, what).is_none());
    let all = before.iter().chain(new).map(|(what, _)| ValueChange {
        what: what.clone(),
        before: value(before, what),
        after: value(after, what),
    });
    all.filter(|change| change.before != change.after).collect()
}
