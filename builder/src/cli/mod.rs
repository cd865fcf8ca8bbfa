//! The command line.

pub(crate) mod completions;
pub(crate) mod iso_versions;
use anyhow::Result;
use cias_host::logging::Verbosity;
use cias_host::outcome::EXIT_CODES_HELP;
use clap::{Parser, Subcommand};
use completions::CompletionsArgs;

use crate::commands::apply::ApplyArgs;
use crate::commands::build::BuildArgs;
use crate::commands::check::CheckArgs;
use crate::commands::customize::CustomizeArgs;
use crate::commands::diff::DiffArgs;
use crate::commands::forecast::MatchArgs;
use crate::commands::gateway_image::GatewayImageArgs;
use crate::commands::init::InitArgs;
use crate::commands::inspect::InspectArgs;
use crate::commands::node_program::NodeProgramArgs;
use crate::commands::packages::args::PackagesArgs;
use crate::commands::pxe::PxeArgs;
use crate::commands::reset::ResetArgs;
use crate::commands::trial::TryArgs;
use crate::commands::watch::WatchArgs;
use crate::commands::write::WriteArgs;
use crate::commands::{
    apply, build, check, customize, diff, forecast, gateway_image, init, inspect, node_program,
    packages, pxe, reset, trial, watch, write,
};

/// Remasters the ISO of Proxmox VE 3.2 or 9 so that servers install themselves
///
/// Write a site file with `init`, fix what `check` reports, and `build` the ISO. Results go to
/// standard output, progress and errors to standard error; every error is one line.
#[derive(Debug, Parser)]
#[command(name = "cias-builder", version, max_term_width = 80, after_help = EXIT_CODES_HELP)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
    #[command(flatten)]
    pub verbosity: Verbosity,
}

/// Runs the command that was parsed.
pub fn run(cli: Cli) -> Result<()> {
    iso_versions::check_iso_versions(&cli.command)?;

    match cli.command {
        Command::Init(mut args) => init::run(&mut args),
        Command::Check(args) => check::run(&args),
        Command::Build(args) => build::run(&args),
        Command::Inspect(args) => inspect::run(&args),
        Command::Packages(args) => packages::run(args),
        Command::GatewayImage(args) => gateway_image::run(&args),
        Command::Match(args) => forecast::run(&args),
        Command::NodeProgram(args) => node_program::run(&args),
        Command::Diff(args) => diff::run(&args),
        Command::Customize(args) => customize::run(&args),
        Command::Reset(args) => reset::run(&args),
        Command::Try(args) => trial::run(&args),
        Command::RepositoryRelay { debian_hosts } => {
            trial::repositories::relay_request(&debian_hosts)
        }
        Command::Write(args) => write::run(&args),
        Command::Pxe(args) => pxe::run(&args),
        Command::Watch(args) => watch::run(&args),
        Command::Apply(args) => apply::run(&args),
        Command::Completions(args) => completions::run(&args),
    }
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Write a site file with fresh secrets
    ///
    /// At a terminal it asks for password, mail address, domain, network, name, system disk, shared
    /// storage and licence, and offers to change the other settings. It asks nothing if password,
    /// mail address and licence are all given.
    /// Each question has an option. A value that is neither given nor asked for gets its default.
    /// Password, mail address and licence have none: without them the file is written, and the
    /// command fails. Each run makes new secrets, and so a site for another cluster. The file holds secrets: its mode is 0600. With `--secrets`
    /// the site file may be read by all (0644) and the second file holds the secrets (0600).
    #[command(after_long_help = "\
Exit codes: 0 written, and ready to build; 3 an option's value is wrong, or the
written file cannot be built yet; 5 a file exists and --force was not given.

Examples:
  cias-builder init --iso proxmox-ve.iso
  cias-builder init --out rack-a.toml --secrets rack-a.secrets \\
    --proxmox-version 9
  cias-builder init --out rack-c.toml --system-disk /dev/sda --timezone UTC
  cias-builder init --out rack-d.toml --auto-remove never --auto-power-off 5
  cias-builder init --out home.toml --proxmox-version 9 \\
    --gateway 192.168.1.1/24 --names pve1 \\
    --addresses 192.168.1.11..192.168.1.19 --shared-storage system-disk=200
  openssl passwd -6 | cias-builder init --password-hash-file - \\
    --out rack-b.toml --mail admin@example.com --accept-eula")]
    Init(Box<InitArgs>),
    /// Report every mistake in a site file, or print its plan
    ///
    /// All findings come in one run, in the file's order, each with its line, its cause and
    /// the fix. Without a finding it prints what the ISO and the nodes will do, and when
    /// the cluster removes a node, powers off, resets a node or restores a backup by itself.
    /// Findings and warnings, including what the cluster will not do, go to standard error. Nothing is
    /// written.
    #[command(after_long_help = "\
Exit codes: 0 no finding; 3 findings, an unusable ISO, or no release is named.

Examples:
  cias-builder check --iso proxmox-ve.iso site.toml
  cias-builder check --iso proxmox-ve.iso --json site.toml
  cias-builder check --no-secrets rack-a.toml
  cat rack-a.secrets | cias-builder check --secrets - rack-a.toml")]
    Check(CheckArgs),
    /// Write an ISO that installs unattended
    ///
    /// Checks the site file and the stock ISO, copies the ISO, adds to the copy, reads the result
    /// back and compares. MooseFS and keepalived are added by default. After `cargo install`, the
    /// first build compiles MooseFS, which takes minutes. keepalived is compiled for Proxmox VE 3.2,
    /// and fetched from Debian for 9.
    /// The stock ISO is never written to; after an error nothing is left behind. The
    /// result carries the site's secrets: its mode is 0600. The same inputs give the same bytes.
    /// Needs xorriso, and for 3.2 GRUB for BIOS boot.
    #[command(after_long_help = "\
Exit codes: 0 written; 1 Debian's packages could not be fetched; 2 no mirror is
known; 3 the site file, the ISO or a package is not usable, or OUT's directory
is missing; 4 xorriso, GRUB, apt or a tool for compiling is missing; 5 OUT
exists and --force was not given, or others could read it; 130 interrupted.

Examples:
  cias-builder build --iso proxmox-ve.iso --site site.toml --out cluster.iso
  cias-builder build --iso proxmox-ve.iso --site site.toml \\
    --out cluster.iso --force --json")]
    Build(BuildArgs),
    /// Show what an ISO is, whether it can be built, and which site is on it
    ///
    /// Prints one line for each probe, `ok`, `note` or `FATAL`, and then `usable` or `not usable`.
    /// With `--verify` it checks an ISO that `build` made, with `--site` it prints the site on one.
    /// Nothing is written.
    #[command(after_long_help = "\
Exit codes: 0 usable, with --verify intact; 3 not usable, changed, or no ISO;
130 interrupted.

Examples:
  cias-builder inspect proxmox-ve.iso
  cias-builder inspect --verify --site site.toml cluster.iso
  cias-builder inspect --site cluster.iso")]
    Inspect(InspectArgs),
    /// Find and fetch other packages that a site adds
    ///
    /// packages.toml lists the packages you want and their sources, packages.lock records the exact
    /// versions, and `build --packages` takes the directory into which they were fetched.
    #[command(after_long_help = "\
Exit codes: 0 done; those of its commands.

Examples:
  cias-builder packages init
  cias-builder packages resolve --iso proxmox-ve.iso packages.toml
  cias-builder packages fetch packages.toml
  cias-builder build --iso proxmox-ve.iso --site site.toml \\
    --packages packages --out cluster.iso")]
    Packages(PackagesArgs),
    /// Make the image of the gateway VM from Debian's packages
    ///
    /// `build --gateway` puts it onto the ISO, and the founder imports it as the guest 100. It
    /// holds no secret and no password, and serves any site. The same packages give the same bytes.
    /// Needs mmdebstrap, squashfs-tools-ng, kmod, grub-common and grub-pc-bin, and for an ordinary
    /// user uidmap.
    #[command(after_long_help = "\
Exit codes: 0 written; 1 Debian could not be installed; 3 the source list can't
be read; 4 a needed program is missing; 5 FILE exists and --force was not given,
or DIR holds something else; 130 interrupted.

Examples:
  cias-builder gateway-image --system debian --out gateway.vma.gz")]
    GatewayImage(GatewayImageArgs),
    /// Predict what a site file would do on a server, from the output of `cias facts --json` there
    Match(MatchArgs),
    /// Write the node program to a file, to run `facts` on a server that does not have it
    ///
    /// The program is static and runs on any Linux with an x86-64 processor.
    #[command(after_long_help = "\
Exit codes: 0 written; 3 FILE's directory is missing; 5 FILE exists and --force
was not given, or it is a device, a pipe, a socket or a link.

Examples:
  cias-builder node-program cias-firstboot")]
    NodeProgram(NodeProgramArgs),
    /// Compare two ISOs file by file
    ///
    /// Prints a line for each file that was added, removed, changed or moved, then what differs for
    /// the firmware, and which keys of the sites differ, and at the end `same` or the number of
    /// differences. Compressed files are compared by what they hold. Secrets are not shown.
    #[command(after_long_help = "\
Exit codes: 0 compared, also if they differ, unless --exit-code is given;
1 failed, or with --exit-code they differ; 3 one is no ISO; 130 interrupted.

Examples:
  cias-builder diff proxmox-ve.iso cluster.iso")]
    Diff(DiffArgs),
    /// Put another site onto an ISO that `build` made, in place
    ///
    /// This takes only a moment, however large the ISO is, and works on a USB drive, too. The
    /// result has the same bytes as an ISO that is built for the new site; packages and kernel
    /// arguments stay. All is checked before the first byte is written. After a power cut the ISO
    /// has the complete old or new site: run this again. With the ISO left in, a server that it has
    /// installed still boots its own system, unless the site key has changed.
    #[command(after_long_help = "\
Exit codes: 0 the site is on the ISO; 1 writing failed, run it again; 3 the site
file or the ISO is not usable; 5 the ISO can't be written to, or be given the
mode 0600; 6 another program is changing it; 130 interrupted. After 3, 5, 6 and
130 the ISO is as it was.

Examples:
  cias-builder customize cluster.iso --site site.toml")]
    Customize(CustomizeArgs),
    /// Restore the stock ISO, byte for byte
    ///
    /// The stock ISO is extracted from an ISO that `build` made. Nothing is written unless it has
    /// its original SHA-256. It replaces another file only when it is complete, so a power cut
    /// leaves the old file or the new one. That needs as much free space as the stock ISO is large.
    #[command(after_long_help = "\
Exit codes: 0 written; 3 ISO was not made by `build`, or was changed since;
5 OUT exists and --force was not given, or ISO is a drive and --out is missing;
130 interrupted.

Examples:
  cias-builder reset cluster.iso --out stock.iso")]
    Reset(ResetArgs),
    /// Boot an ISO in throw-away VMs, and see whether a cluster forms
    ///
    /// The VMs get the disks, NICs and identities that the ISO's site asks for, and a network that
    /// never touches your LAN. The trial waits for a green status page, cuts the Master's power,
    /// and waits for the takeover. Warnings that the isolation causes are listed, and do not fail
    /// it. A failure leaves a directory with consoles, screenshots and logs, without the site's
    /// secrets. Needs QEMU 7.2 or later, but no root.
    #[command(after_long_help = "\
Exit codes: 0 passed; 1 an installation or a VM failed; 2 the options do not
suit the site; 3 the ISO is not usable, or no VM can have the hardware that its
site names; 4 QEMU is missing or too old; 5 too little memory or free space, or
the report's directory exists; 6 the time is up; 130 interrupted.

Examples:
  cias-builder try cluster.iso
  cias-builder try cluster.iso --servers 1 --keep
  cias-builder try cluster.iso --json --report try-report")]
    Try(TryArgs),
    /// Serve one HTTP request of a VM for `try --allow-repositories`
    #[command(hide = true)]
    RepositoryRelay { debian_hosts: Vec<String> },
    /// Write an ISO to a USB drive
    ///
    /// Without DEVICE it lists the disks. A disk that is in use is refused, and you are asked
    /// before anything is lost. What was written is read back and compared. Run it as root.
    Write(WriteArgs),
    /// Let servers install over the network
    ///
    /// Makes a directory of an ISO that `build` made: kernel, initrd, menus for pxelinux, iPXE and
    /// GRUB, and the image without the site's data. `serve` sends that data, once, to each server
    /// that may install. The directory holds the site's secrets in a subdirectory that only you can
    /// read.
    #[command(after_long_help = "\
Exit codes: 0 made; 1 with --force, DIR has files of another user; 3 the ISO is
not usable; 5 DIR exists and --force was not given; 6 with --force, DIR is being
served; 130 interrupted.

Examples:
  cias-builder pxe cluster.iso --out netboot
  cias-builder pxe serve netboot --interface eth0 --open 30m")]
    Pxe(PxeArgs),
    /// Show the servers as they install and join, or wait for the cluster
    ///
    /// Prints a line whenever something changes: a server's step, why it refuses to go on, and what
    /// the status page says about the cluster. In the servers' LAN it hears them from the start of
    /// their installation, on UDP port 8007. It needs no root, and changes nothing.
    #[command(after_long_help = "\
Exit codes: 0 the nodes are ready, or without --until-nodes the time is up;
3 the site file is not usable, or has no status page; 6 too few nodes were ready
in time, or their shared storage was not; 130 interrupted.

Examples:
  cias-builder watch site.toml
  cias-builder watch site.toml --until-nodes 3 --timeout 45m --json")]
    Watch(WatchArgs),
    /// Change a running cluster, so that it does what the site file says
    ///
    /// Checks the file, logs in to one node as root with your ssh, shows the plan, and asks. The
    /// secrets and the hooks' files go along. Nodes whose network changes reboot one by one, with
    /// their guests moved away. The cluster goes on if the connection is lost, and after Ctrl-C.
    /// No disk is erased.
    #[command(after_long_help = "\
Exit codes: 0 applied, or nothing to change; 1 failed, and the same command goes
on; 3 the site file is not usable; 4 ssh is missing; 5 refused; 6 the node, the
quorum or a Master is missing; 7 with --dry-run, the cluster differs.

Examples:
  cias-builder apply site.toml
  cias-builder apply site.toml --host pve2 --dry-run --json")]
    Apply(ApplyArgs),
    /// Print the completion script for bash, zsh or fish
    Completions(CompletionsArgs),
}
