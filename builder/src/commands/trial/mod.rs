//! `cias-builder try`: boots a built ISO in throw-away VMs, and says whether a cluster forms.

mod disks;
mod network;
mod nics;
mod preflight;
mod report;
pub(crate) mod repositories;
mod router;
mod server;
mod stages;
mod switch;
mod verdict;

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::clock;
use cias_host::interrupt::Interrupt;
use clap::builder::RangedU64ValueParser;
use clap::{Args, ValueEnum};
use serde::Serialize;

use self::stages::Trial;
use crate::commands::inspect;

/// With fewer nodes, those that outlive the Master are no majority.
const TAKEOVER_SERVERS: usize = 3;

/// The remedy for a setting that no trial can satisfy.
const CHANGE_A_COPY: &str = "change that in a copy of the site file, and try a copy of the ISO after \
                             `cias-builder customize COPY.iso --site COPY.toml`";

/// Arguments of `try`.
#[derive(Debug, Args)]
pub struct TryArgs {
    /// An ISO that `build` made
    pub(crate) iso: PathBuf,
    /// How many servers to start
    #[arg(long, value_name = "N", default_value_t = TAKEOVER_SERVERS)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=32))]
    servers: usize,
    /// The last stage [default: takeover, or green with fewer than three servers]
    #[arg(long, value_name = "STAGE")]
    until: Option<TrialStage>,
    /// Keep the VMs running until Ctrl-C, with status page, web interface and ssh on 127.0.0.1
    #[arg(long)]
    keep: bool,
    /// Let the VMs download from Debian's and Proxmox's public repositories; needs curl
    #[arg(long)]
    allow_repositories: bool,
    /// Each server's memory [default: 4096; 6144 with Ceph; 8192 if a Master must have that]
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(512..))]
    memory: Option<u32>,
    /// The directory whose file system holds the VMs' disks
    #[arg(long, value_name = "DIR", default_value = ".")]
    disk_dir: PathBuf,
    /// The directory to make after a failure [default: try-report-TIME]
    #[arg(long, value_name = "DIR")]
    report: Option<PathBuf>,
    /// Give up after this time, such as 90m [default: 45m, or 6h without KVM]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    timeout: Option<Duration>,
    /// Print the result as JSON, and the progress to standard error
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum TrialStage {
    /// Every server has installed itself
    Installed,
    /// All are nodes of one cluster, whose status page is green
    Green,
    /// The Master has lost its power, and another node has taken over
    Takeover,
}

impl TryArgs {
    fn last_stage(&self) -> TrialStage {
        match self.until {
            Some(stage) => stage,
            None if self.servers < TAKEOVER_SERVERS => TrialStage::Green,
            None => TrialStage::Takeover,
        }
    }
}

pub(crate) fn run(args: &TryArgs) -> Result<()> {
    let on_iso = inspect::read_site(&args.iso)?;
    let default_report = format!("try-report-{}", clock::unix_now());
    let report_directory = args.report.clone().unwrap_or(default_report.into());
    preflight::check_site(args, &on_iso.site)?;
    let plans = server::plan_servers(&on_iso.site, args)?;
    preflight::check_workstation(args, &on_iso.site, &report_directory)?;
    preflight::check_needs_of_nodes(args, &on_iso.site)?;

    let interrupt = Interrupt::install()?;
    let scratch = tempfile::Builder::new()
        .prefix("cias-try-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir()
        .context("making a directory for the VMs' sockets: set TMPDIR to another one")?;
    let mut trial = Trial::new(args, &on_iso.site, scratch.path(), &interrupt)?;

    let outcome = trial.run(plans);
    interrupt.check()?;
    let outcome = report::conclude(&mut trial, outcome, &on_iso.site_toml, &report_directory);
    if args.keep {
        return outcome.and(trial.keep_running());
    }
    outcome
}
