//! `cias-builder reset`: gives back the vendor's image from which an image was built.

use crate::copy;
use crate::original::Original;
use crate::progress::Progress;
use crate::vendor::Stream;
use crate::workplace::{self, Workplace};
use crate::{output, stream};
use anyhow::{Context, Result};
use cias_firstboot::host::interrupt::Interrupt;
use cias_firstboot::host::outcome::Class;
use clap::Args;
use serde::Serialize;
use std::path::{Path, PathBuf};

/// Arguments of `reset`.
#[derive(Debug, Args)]
pub struct ResetArgs {
    /// The ISO that `build` made, or the drive that it is in
    #[arg(value_name = "ISO")]
    pub iso: PathBuf,
    /// Where the vendor's ISO goes; `-` is standard output [default: in the place of ISO]
    #[arg(long, value_name = "OUT")]
    pub out: Option<PathBuf>,
    /// Replace OUT if it exists
    #[arg(long, requires = "out")]
    pub force: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// The vendor's image.
#[derive(Debug, Serialize)]
struct Report {
    /// Where it is.
    out: String,
    /// Its length.
    bytes: u64,
    /// Its SHA-256, which is what it was when the image was built.
    sha256: String,
}

/// Writes the vendor's image. Whatever is there already stays until all of it is written and compared.
pub fn reset(args: &ResetArgs) -> Result<()> {
    let out = args.out.as_deref().unwrap_or(&args.iso);
    let is_stream = stream::is_meant(out);
    let progress = Progress::new();
    let interrupt = Interrupt::install()?;
    // Without --out the image itself is what is replaced.
    let replaces = args.force || args.out.is_none();
    let original = interrupt.at_once(|| {
        if is_stream {
            stream::check(args.json)?;
        } else {
            workplace::check(out, replaces, args.out.iter().map(|_| &args.iso))?;
        }
        open(&args.iso)
    })?;
    let sha256 = workplace::within(out, &interrupt, |work| {
        let sha256 = write(&original, work, progress, &interrupt)?;
        work.finish(out, replaces, progress, &interrupt)?;
        Ok(sha256)
    })?;
    let report = Report {
        out: out.display().to_string(),
        bytes: original.image.size(),
        sha256,
    };
    if args.json {
        return output::json(&report);
    }
    let Report { out, bytes, sha256 } = report;
    let line = format!("{out}: {bytes} bytes, the vendor's ISO with the SHA-256 {sha256}\n");
    if is_stream {
        eprint!("{line}");
        return Ok(());
    }
    output::text(&line)
}

fn open(path: &Path) -> Result<Original> {
    let original = Original::open(path)?;
    if original.taken_out.is_none() {
        return Err(Class::BadInput.error(format!(
            "{} was not made by `cias-builder build`, so there is nothing to reset; nothing was written",
            path.display()
        )));
    }
    Ok(original)
}

/// Copies the vendor's image into the workplace. It must be what it was when the image was built from it.
fn write(
    original: &Original,
    work: &Workplace,
    progress: Progress,
    interrupt: &Interrupt,
) -> Result<String> {
    let source = original.image.source();
    let mut phase = progress.phase("copy", original.image.size());
    let mut stream = Stream::new(source.as_ref());
    let sha256 = copy::copy_and_hash(&mut stream, &work.file, |_| (), interrupt, &mut phase)
        .context("writing the vendor's ISO")?;
    phase.done();
    original.is_as_it_was(&sha256)?;
    Ok(sha256)
}
