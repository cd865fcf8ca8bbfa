//! `cias-builder reset`: restores the stock ISO from which an ISO was built.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use clap::Args;
use serde::Serialize;

use crate::formats::iso9660::StoredBytes;
use crate::io::progress::ProgressPhase;
use crate::io::workdir::WorkDir;
use crate::io::{copy, output, stdout_image, workdir};
use crate::source::stock_iso::StockIso;

/// Arguments of `reset`.
#[derive(Debug, Args)]
pub struct ResetArgs {
    /// The ISO that `build` made, or the drive that it is in
    #[arg(value_name = "ISO")]
    pub iso: PathBuf,
    /// Where the stock ISO goes; `-` is standard output [default: replaces ISO]
    #[arg(long, value_name = "OUT")]
    pub out: Option<PathBuf>,
    /// Replace OUT if it exists
    #[arg(long, requires = "out")]
    pub force: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Serialize)]
struct ResetReport {
    out: String,
    bytes: u64,
    /// Equals the SHA-256 that the build recorded.
    sha256: String,
}

/// Writes the stock ISO. An existing file stays until the new one is complete and verified.
pub fn run(args: &ResetArgs) -> Result<()> {
    let out = args.out.as_deref().unwrap_or(&args.iso);
    let to_stdout = stdout_image::is_stdout(out);
    let interrupt = Interrupt::install()?;
    // Without --out, the built ISO itself is replaced.
    let replaces = args.force || args.out.is_none();
    let stock_iso = interrupt.exit_on_signal_during(|| {
        if to_stdout {
            stdout_image::require_usable_stdout(args.json)?;
        } else {
            let protected_input = args.out.is_some().then_some(&args.iso);
            workdir::require_replaceable(out, replaces, protected_input.into_iter())?;
        }
        open_built_iso(&args.iso)
    })?;

    let sha256 = workdir::with_workdir(out, &interrupt, |workdir| {
        let sha256 = copy_stock_iso(&stock_iso, workdir, &interrupt)?;
        workdir.publish(out, replaces, &interrupt)?;
        Ok(sha256)
    })?;

    let report = ResetReport {
        out: out.display().to_string(),
        bytes: stock_iso.image.size(),
        sha256,
    };
    if args.json {
        return output::print_json(&report);
    }

    let ResetReport { out, bytes, sha256 } = report;
    let line = format!("{out}: {bytes} bytes, the stock ISO with the SHA-256 {sha256}");
    if to_stdout {
        eprintln!("{line}");
        return Ok(());
    }
    output::print_text(&(line + "\n"))
}

fn open_built_iso(path: &Path) -> Result<StockIso> {
    let stock_iso = StockIso::open(path)?;
    if stock_iso.recorded_sha256.is_none() {
        return Err(ErrorClass::BadInput.error(format!(
            "{} was not made by `cias-builder build`, so there is nothing to reset; nothing was \
             written",
            path.display()
        )));
    }
    Ok(stock_iso)
}

/// Copies the stock ISO into the work directory, and checks it against the recorded SHA-256.
fn copy_stock_iso(
    stock_iso: &StockIso,
    workdir: &WorkDir,
    interrupt: &Interrupt,
) -> Result<String> {
    let source = stock_iso.image.source();
    let mut phase = ProgressPhase::start("copy", stock_iso.image.size());
    let mut stream = StoredBytes::all_of(source.as_ref());
    let sha256 = copy::copy_and_hash(
        &mut stream,
        &workdir.image_file,
        |_| (),
        interrupt,
        &mut phase,
    )
    .context("writing the stock ISO")?;
    phase.finish();
    stock_iso.require_recorded_sha256(&sha256)?;
    Ok(sha256)
}
