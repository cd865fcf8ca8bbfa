//! `cias-builder build`: turns the stock ISO into one that installs unattended.
//!
//! The steps are: open and check the inputs, plan the changes, copy and hash the stock ISO, add our
//! files to the copy, verify the result, and rename it into place. Copying and hashing take
//! longest, so they run in the background while the changes are planned and assembled.

mod copy_source;
mod inputs;
mod steps;

use std::fmt;
use std::fs::File;
use std::os::fd::AsFd;
use std::path::PathBuf;

use anyhow::{Context, Result};
use cias_host::interrupt::Interrupt;
use cias_host::modes;
use clap::Args;
use serde::Serialize;
use steps::BuildSteps;

use super::packages;
use super::site_urls::SiteUrls;
use crate::formats::{checksum, kernel_args};
use crate::io::{output, runner, stdout_image, workdir};
use crate::payload::shipped::{MirrorArgs, OmittedProgram};
use crate::source::secrets::SecretsArgs;

/// The capacity of an 80-minute CD.
const CD_BYTES: u64 = 737_280_000;
/// The capacity of a single-layer DVD.
const DVD_BYTES: u64 = 4_700_372_992;

/// Arguments of `build`.
#[derive(Debug, Args)]
pub struct BuildArgs {
    /// The stock ISO, or the drive that it is in (such as /dev/sr0)
    ///
    /// An ISO that `build` made will do, too: it contains the stock ISO. The packages of the
    /// earlier build are added again.
    #[arg(long, value_name = "IN")]
    pub iso: PathBuf,
    /// The site file, made by `init`
    #[arg(long, value_name = "FILE")]
    pub site: PathBuf,
    /// Where the site's secrets come from.
    #[command(flatten)]
    pub secrets: SecretsArgs,
    /// Where the new ISO goes; `-` is standard output
    ///
    /// An ISO for standard output is finished in the directory that TMPDIR names, or else in
    /// /var/tmp. The summary then goes to standard error.
    #[arg(long, value_name = "OUT")]
    pub out: PathBuf,
    /// Add all .deb files of a directory; may be given several times
    ///
    /// At most 256 MiB each: the installer keeps them in memory. Whatever they depend on must be on
    /// the ISO or among them. A MooseFS or keepalived among them replaces the one that
    /// comes with cias-builder.
    #[arg(long, value_name = "DIR")]
    pub packages: Vec<PathBuf>,
    /// Leave out the MooseFS or the keepalived that comes with cias-builder
    #[arg(long, value_name = "PROGRAM", value_delimiter = ',')]
    pub without: Vec<OmittedProgram>,
    /// Where the sources of MooseFS and keepalived come from.
    #[command(flatten)]
    pub mirror: MirrorArgs,
    /// Add the gateway VM: the image of `gateway-image`, or an archive of Zentyal
    ///
    /// A .vma, .vma.gz or .vma.lzo of less than 4 GiB, which fits gateway.kind of the site. An ISO
    /// that `build` made keeps its own, unless another is given.
    #[arg(long, value_name = "FILE")]
    pub gateway: Option<PathBuf>,
    /// Give the installer's kernel one more argument; may be given several times
    ///
    /// Such as console=ttyS1 or nomodeset. The stock boot entries stay as they are. The installed
    /// system inherits the argument on Proxmox VE 9, and not on 3.2. An ISO that `build`
    /// made keeps its arguments, unless others are given.
    #[arg(long = "kernel-arg", value_name = "ARG", value_parser = kernel_args::parse)]
    pub kernel_args: Vec<String>,
    /// Refuse the stock ISO unless it has this SHA-256 (64 hexadecimal digits)
    ///
    /// A line that `sha256sum` printed will do, too. Without this option, the ISO must be a known
    /// release, or be listed in a file SHA256SUMS beside it.
    #[arg(long, value_name = "SUM", value_parser = checksum::parse)]
    pub sha256: Option<String>,
    /// Replace OUT if it exists
    #[arg(long)]
    pub force: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
    /// The static cias-firstboot, at most 64 MiB [default: the one that came with this program]
    #[arg(long, value_name = "PATH")]
    pub firstboot: Option<PathBuf>,
}

/// The result of a build, as `--json` prints it.
#[derive(Debug, Serialize)]
pub(crate) struct BuildReport {
    pub(crate) out: String,
    pub(crate) bytes: u64,
    /// Every server that is installed from the ISO records this id, too.
    pub(crate) build_id: String,
    /// SHA-256 of the stock ISO.
    pub(crate) source_sha256: String,
    /// How many packages of `--packages` were added.
    pub(crate) packages: usize,
    /// The names of the added packages that come with this program.
    pub(crate) shipped: Vec<&'static str>,
    /// What the cluster will not do, because a package is missing.
    pub(crate) limitations: Vec<String>,
    /// Whether the gateway VM is on the ISO.
    pub(crate) gateway: bool,
    /// The smallest kind of install media that holds the ISO.
    #[serde(rename = "medium")]
    pub(crate) media: MediaKind,
    pub(crate) warnings: Vec<String>,
    pub(crate) urls: SiteUrls,
}

/// Builds the ISO and prints the result.
pub fn run(args: &BuildArgs) -> Result<()> {
    let to_stdout = stdout_image::is_stdout(&args.out);
    if to_stdout {
        stdout_image::require_usable_stdout(args.json)?;
        // The shell may have made a file of it.
        let stdout = File::from(std::io::stdout().as_fd().try_clone_to_owned()?);
        modes::make_private(&stdout).context("standard output")?;
    }

    let report = build(args, &Interrupt::install()?)?;

    for warning in &report.warnings {
        output::note(warning);
    }
    for limitation in &report.limitations {
        log::warn!("{limitation}");
    }

    if args.json {
        return output::print_json(&report);
    }
    let summary =
        report.summary(!args.packages.is_empty()) + "\n" + &report.urls.to_text(&args.site);
    if to_stdout {
        eprint!("{summary}");
        return Ok(());
    }
    output::print_text(&summary)
}

/// Builds the ISO. Only the finished ISO is left behind, and nothing after an error.
fn build(args: &BuildArgs, interrupt: &Interrupt) -> Result<BuildReport> {
    let runner = runner::interruptible(interrupt);
    let (inputs, payload) =
        interrupt.exit_on_signal_during(|| inputs::open_and_check(args, &runner, interrupt))?;

    // After all checks, because the first build may fetch these packages, or compile them for
    // minutes.
    let shipped_debs = packages::obtain_selected(
        &inputs.stock_iso.image,
        &inputs.selection,
        &payload.local_debs,
        &args.mirror,
        &inputs.site_file.site.site.country,
        interrupt,
    )?;

    workdir::with_workdir(&args.out, interrupt, |workdir| {
        // The umask may have taken too much, and some file systems have no modes.
        modes::set_mode(&workdir.image_file, 0o600)
            .with_context(|| args.out.display().to_string())?;

        let build = BuildSteps {
            args,
            inputs: &inputs,
            runner: &runner,
            workdir,
            interrupt,
        };
        let report = build.write_image(payload, shipped_debs)?;
        workdir.publish(&args.out, args.force, interrupt)?;
        Ok(report)
    })
}

impl BuildReport {
    /// One line for a person. `packages_given` says whether `--packages` was used.
    fn summary(&self, packages_given: bool) -> String {
        let mut parts = vec![format!("{} bytes", self.bytes)];
        if !self.shipped.is_empty() {
            parts.push(format!("with {}", self.shipped.join(" + ")));
        }
        if packages_given || self.packages > 0 {
            parts.push(format!("packages added: {}", self.packages));
        }
        if self.gateway {
            parts.push(format!("with the gateway VM, fits on a {}", self.media));
        }
        parts.push(format!("build {}", self.build_id));
        format!("{}: {}", self.out, parts.join(", "))
    }
}

/// A kind of install media.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum MediaKind {
    #[serde(rename = "CD")]
    Cd,
    #[serde(rename = "DVD")]
    Dvd,
    #[serde(rename = "USB stick")]
    UsbDrive,
}

impl MediaKind {
    /// The smallest kind that holds an ISO of this length.
    pub(crate) fn smallest_for(bytes: u64) -> Self {
        if bytes <= CD_BYTES {
            Self::Cd
        } else if bytes <= DVD_BYTES {
            Self::Dvd
        } else {
            Self::UsbDrive
        }
    }
}

impl fmt::Display for MediaKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Cd => "CD",
            Self::Dvd => "DVD",
            Self::UsbDrive => "USB drive",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_names_the_smallest_media_that_hold_the_iso() {
        let kinds = [737_280_000, 737_280_001, 4_700_372_993].map(MediaKind::smallest_for);

        assert_eq!(
            serde_json::json!(kinds),
            serde_json::json!(["CD", "DVD", "USB stick"])
        );
    }
}
