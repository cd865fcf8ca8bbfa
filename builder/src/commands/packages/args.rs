//! The command line of `cias-builder packages`.

use std::path::PathBuf;

use cias_site::ceph::CephRelease;
use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand};

use crate::payload::profile;
use crate::payload::shipped::MirrorArgs;

/// Arguments of `packages`.
#[derive(Debug, Args)]
pub struct PackagesArgs {
    /// What to do
    #[command(subcommand)]
    pub command: PackagesCommand,
}

/// The commands of `packages`.
#[derive(Debug, Subcommand)]
pub enum PackagesCommand {
    /// Write a commented packages.toml for a profile
    ///
    /// Addresses of mirrors and files with keys are yours to fill in. For Proxmox VE 9, give
    /// `--profile pve-9`.
    #[command(after_long_help = "\
Exit codes: 0 written; 5 the file exists and --force was not given.

Examples:
  cias-builder packages init
  cias-builder packages init --profile pve-9 --out pve-9.toml
  cias-builder packages init --profile lab --out lab.toml")]
    Init(PackagesInitArgs),
    /// Work out which packages the requested ones need on an ISO
    ///
    /// apt resolves, with the sources and keys of the file alone and against the packages that the
    /// ISO installs; this host's own sources, keys and settings are not used. Writes
    /// packages.lock next to the file: name, version, size, SHA-256 and address of each package.
    /// Needs apt and gpgv.
    #[command(after_long_help = "\
Exit codes: 0 written; 1 a mirror does not answer; 3 the file, the ISO, a
signature or a dependency is not right; 4 apt or gpgv is missing; 130
interrupted.

Examples:
  cias-builder packages resolve --iso proxmox-ve.iso packages.toml")]
    Resolve(ResolveArgs),
    /// Download the packages of packages.lock into a directory for `build --packages`
    ///
    /// Each file must have the size and the SHA-256 of the lock. What the cache has is not
    /// downloaded again, so that a second run needs no network. Needs apt.
    #[command(after_long_help = "\
Exit codes: 0 fetched; 1 a mirror does not answer or lacks a file; 3 the lock
is of another file, or a package was changed; 4 apt is missing; 5 the directory
holds other packages; 6 another fetch uses the cache; 130 interrupted.

Examples:
  cias-builder packages fetch packages.toml
  cias-builder packages fetch --out debs --cache /var/cache/cias packages.toml")]
    Fetch(FetchArgs),
    /// Write the packages of MooseFS, keepalived and iptables that `build` adds to Proxmox VE 3.2
    ///
    /// `build` does not need this command. Use it for a server on which Proxmox VE was installed by
    /// hand, or to compile the packages ahead of time. The .deb and the .tar.gz of cias-builder
    /// contain them; otherwise they are compiled from Debian's sources once, and kept in
    /// ~/.cache/cias-builder/storage.
    #[command(after_long_help = "\
Exit codes: 0 written; 1 downloading or compiling failed; 2 no mirror is known;
3 a download has the wrong checksum; 4 a tool for compiling is missing;
130 interrupted.

Examples:
  cias-builder packages storage --out storage")]
    Storage(StorageArgs),
}

/// Arguments of `packages init`.
#[derive(Debug, Args)]
pub struct PackagesInitArgs {
    /// The system that the packages are for
    #[arg(long, value_name = "NAME", default_value = profile::PROFILE_NAMES[0], value_parser = PossibleValuesParser::new(profile::PROFILE_NAMES))]
    pub profile: String,
    /// Add this release of Ceph, for nodes without Internet access: squid or tentacle
    ///
    /// Needs `--profile pve-9`.
    #[arg(long, value_name = "RELEASE", value_parser = CephRelease::parse)]
    pub ceph: Option<CephRelease>,
    /// Where the file goes
    #[arg(long, value_name = "FILE", default_value = "packages.toml")]
    pub out: PathBuf,
    /// Replace the file if it exists
    #[arg(long)]
    pub force: bool,
}

/// Arguments of `packages resolve`.
#[derive(Debug, Args)]
pub struct ResolveArgs {
    /// The file that lists the requested packages and their sources
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The stock ISO, whose packages count as installed
    #[arg(long, value_name = "IN")]
    pub iso: PathBuf,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// Arguments of `packages fetch`.
#[derive(Debug, Args)]
pub struct FetchArgs {
    /// The packages.toml that packages.lock is next to
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Where the packages go [default: FILE without its ending]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Where downloads are kept [default: ~/.cache/cias-builder/packages]
    #[arg(long, value_name = "DIR")]
    pub cache: Option<PathBuf>,
    /// Remove other packages from the directory
    #[arg(long)]
    pub force: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// Arguments of `packages storage`.
#[derive(Debug, Args)]
pub struct StorageArgs {
    /// The directory for the packages; it is created if it does not exist
    #[arg(long, value_name = "DIR", default_value = "storage")]
    pub out: PathBuf,
    /// Where the sources come from.
    #[command(flatten)]
    pub mirror: MirrorArgs,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}
