//! `cias-builder gateway-image`: makes the gateway VM from Debian's packages, as an archive for
//! `qmrestore`.

pub mod archive;
mod disk;
mod system;
mod vma;

use std::io::{BufWriter, Write};
use std::path::PathBuf;

use anyhow::{Context, Result};
use cias_host::interrupt::Interrupt;
use cias_host::outcome::Class;
use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;

use crate::gateway::archive::GATEWAY_VM_CONFIG;
use crate::progress::{Phase, Progress};
use crate::{binary, copy, guard, output, workplace};
pub use system::PACKAGES;
use system::System;

/// Arguments of `gateway-image`.
#[derive(Debug, Args)]
pub struct GatewayImageArgs {
    /// Where the image goes; its name ends in .vma.gz
    #[arg(long, value_name = "FILE", default_value = "gateway.vma.gz")]
    pub out: PathBuf,
    /// A source list of apt with Debian 12 [default: Debian's own mirror]
    #[arg(long, value_name = "FILE")]
    pub sources: Option<PathBuf>,
    /// Keep the installed Debian in this directory, or take it from there
    ///
    /// With it a later run needs no network, takes seconds, and has the same versions of all
    /// packages.
    #[arg(long, value_name = "DIR")]
    pub system: Option<PathBuf>,
    /// Replace FILE if it exists
    #[arg(long)]
    pub force: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
    /// The static cias-firstboot [default: the one that this program holds]
    #[arg(long, value_name = "PATH")]
    pub firstboot: Option<PathBuf>,
}

#[derive(Debug, Serialize)]
pub struct Report {
    pub out: String,
    pub bytes: u64,
    pub sha256: String,
    /// The name and version of each Debian package in it.
    pub packages: Vec<String>,
}

pub fn gateway_image(args: &GatewayImageArgs) -> Result<()> {
    let shown = args.out.display();
    if !shown.to_string().ends_with(".vma.gz") {
        return Err(Class::Usage.error(format!(
            "--out: found {shown}, wanted a name that ends in .vma.gz, by which Proxmox VE knows \
             the format"
        )));
    }

    workplace::check(
        &args.out,
        args.force,
        [&args.firstboot, &args.sources].into_iter().flatten(),
    )?;

    let report = make(
        args,
        &binary::load(args.firstboot.as_deref())?,
        &Interrupt::install()?,
    )?;

    if args.json {
        return output::json(&report);
    }
    let Report {
        out,
        bytes,
        sha256,
        packages,
    } = report;
    output::text(&format!(
        "{out}: {bytes} bytes, {} packages, SHA-256 {sha256}\n",
        packages.len()
    ))
}

/// Makes the image with this node `program` in it. After an error no image is left behind.
pub fn make(args: &GatewayImageArgs, program: &[u8], interrupt: &Interrupt) -> Result<Report> {
    let runner = crate::runner::interruptible(interrupt);
    let progress = Progress::new();
    guard::version(&runner)?;

    workplace::within(&args.out, interrupt, |workdir| {
        let directory = args
            .system
            .clone()
            .unwrap_or_else(|| workdir.stage.join("system"));
        let system = System::ensure(&runner, &directory, args.sources.as_deref())?;
        let (content, bytes) = disk::content(&runner, &system, program, &workdir.stage)?;

        let mut phase = progress.phase("pack", bytes);
        let mut packed = GzEncoder::new(BufWriter::new(&workdir.file), Compression::fast());
        vma::write(
            &mut packed,
            GATEWAY_VM_CONFIG,
            content,
            disk::BYTES,
            |count| {
                phase.add(count);
                interrupt.check()
            },
        )?;
        packed
            .finish()
            .and_then(|mut file| file.flush())
            .context("writing the image")?;
        phase.done();

        let (sha256, bytes) = copy::hash(
            &mut std::fs::File::open(&workdir.image)?,
            interrupt,
            &mut Phase::silent(),
        )?;
        workdir.finish(&args.out, args.force, progress, interrupt)?;
        Ok(Report {
            out: args.out.display().to_string(),
            bytes,
            sha256,
            packages: system.packages()?,
        })
    })
}
