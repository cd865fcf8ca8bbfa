//! `cias-builder gateway-image`: makes the gateway VM from Debian's packages, as an archive for
//! `qmrestore`.

mod debian;
mod disk;

use std::io::{BufWriter, Write};
use std::path::PathBuf;

use anyhow::{Context, Result};
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use clap::Args;
pub use debian::DEBIAN_PACKAGES;
use debian::DebianSystem;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;

use crate::formats::vma;
use crate::image::gateway_archive::GATEWAY_VM_CONFIG;
use crate::io::progress::ProgressPhase;
use crate::io::{copy, output, workdir};
use crate::payload::node_program;
use crate::remaster::boot_check;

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
    /// The static cias-firstboot [default: the one that came with this program]
    #[arg(long, value_name = "PATH")]
    pub firstboot: Option<PathBuf>,
}

#[derive(Debug, Serialize)]
pub struct GatewayImageReport {
    pub out: String,
    pub bytes: u64,
    pub sha256: String,
    /// The name and version of each Debian package in it.
    pub packages: Vec<String>,
}

pub fn run(args: &GatewayImageArgs) -> Result<()> {
    let shown = args.out.display();
    if !shown.to_string().ends_with(".vma.gz") {
        return Err(ErrorClass::Usage.error(format!(
            "--out: found {shown}, wanted a name that ends in .vma.gz, by which Proxmox VE knows \
             the format"
        )));
    }

    let inputs = args.firstboot.iter().chain(&args.sources);
    workdir::require_replaceable(&args.out, args.force, inputs)?;
    let program = node_program::load(args.firstboot.as_deref())?;
    let report = make_image(args, &program, &Interrupt::install()?)?;

    let (bytes, count, sha256) = (report.bytes, report.packages.len(), &report.sha256);
    let text = format!("{shown}: {bytes} bytes, {count} packages, SHA-256 {sha256}\n");
    output::print_result(args.json, &report, &text)
}

/// Makes the image with this node `program` in it. After an error no image is left behind.
pub fn make_image(
    args: &GatewayImageArgs,
    program: &[u8],
    interrupt: &Interrupt,
) -> Result<GatewayImageReport> {
    let runner = crate::io::runner::interruptible(interrupt);
    boot_check::grub_version(&runner)?;

    workdir::with_workdir(&args.out, interrupt, |workdir| {
        let directory = args
            .system
            .clone()
            .unwrap_or_else(|| workdir.staging_dir.join("system"));
        let system = DebianSystem::ensure(&runner, &directory, args.sources.as_deref())?;
        let (content, bytes) = disk::assemble(&runner, &system, program, &workdir.staging_dir)?;

        let mut phase = ProgressPhase::start("pack", bytes);
        let mut packed = GzEncoder::new(BufWriter::new(&workdir.image_file), Compression::fast());
        vma::write(
            &mut packed,
            GATEWAY_VM_CONFIG,
            content,
            disk::DISK_BYTES,
            |count| {
                phase.add(count);
                interrupt.check()
            },
        )?;
        packed
            .finish()
            .and_then(|mut file| file.flush())
            .context("writing the image")?;
        phase.finish();

        let mut image = std::fs::File::open(&workdir.image_path)?;
        let (sha256, bytes) =
            copy::hash_reader(&mut image, interrupt, &mut ProgressPhase::silent())?;
        workdir.publish(&args.out, args.force, interrupt)?;
        Ok(GatewayImageReport {
            out: args.out.display().to_string(),
            bytes,
            sha256,
            packages: system.packages()?,
        })
    })
}
