//! The command line.

use crate::check::CheckArgs;
use crate::checksum;
use crate::completions::CompletionsArgs;
use crate::customize::CustomizeArgs;
use crate::diff::DiffArgs;
use crate::forecast::MatchArgs;
use crate::gateway::GatewayImageArgs;
use crate::init::InitArgs;
use crate::kernel_args;
use crate::node_program::NodeProgramArgs;
use crate::packages::args::PackagesArgs;
use crate::pxe::PxeArgs;
use crate::quote;
use crate::reset::ResetArgs;
use crate::storage::{MirrorArgs, Without};
use crate::write::WriteArgs;
use anyhow::Result;
use cias_firstboot::host::outcome::{Class, EXIT_CODES};
use clap::{Args, Parser, Subcommand};
use std::path::{Path, PathBuf};

/// Remasters the Proxmox VE 3.2 ISO so that servers install themselves
///
/// Write a site file with `init`, put right what `check` names, and `build` the ISO. Results go to standard output,
/// progress and errors to standard error; every error is one line.
#[derive(Debug, Parser)]
#[command(name = "cias-builder", version, max_term_width = 80, after_help = EXIT_CODES)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// This program as it was called, for the commands that messages suggest: it may not be in the shell's search
/// path.
pub fn program() -> String {
    std::env::args_os().next().map_or_else(
        || "cias-builder".to_owned(),
        |name| quote::path(Path::new(&name)),
    )
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Write a commented site file with fresh secrets
    ///
    /// At a terminal it asks for password, mail address, domain, network, system disk, time zone, keyboard, licence and
    /// gateway VM, unless password, mail address and licence are all given. Each question has an option. What is neither given nor asked for has its default or stays
    /// empty, and is named. The file holds secrets: its mode is 0600. With `--secrets` the site file may be read by all
    /// (0644) and the second file holds the secrets (0600).
    #[command(after_long_help = "\
Exit codes: 0 written; 3 an option's value is wrong; 5 a file exists and --force
was not given.

Examples:
  cias-builder init
  cias-builder init --out rack-a.toml --secrets rack-a.secrets
  cias-builder init --out rack-c.toml --system-disk /dev/sda --timezone UTC
  openssl passwd -6 | cias-builder init --password-hash-file - \\
    --out rack-b.toml --mail admin@example.com --accept-eula")]
    Init(InitArgs),
    /// Name everything that is wrong in a site file, or print its plan
    ///
    /// All findings come in one run, in the file's order, each with the line, what was found and what was wanted.
    /// Without a finding it prints what the ISO and the nodes will do. Findings and warnings, also of what the cluster will
    /// not do, go to standard error. Nothing is written.
    #[command(after_long_help = "\
Exit codes: 0 no finding; 3 findings, or the ISO is not usable.

Examples:
  cias-builder check site.toml
  cias-builder check --iso proxmox-ve_3.2.iso --json site.toml")]
    Check(CheckArgs),
    /// Write an ISO that installs unattended
    ///
    /// Checks the site file and the vendor's ISO, copies the ISO, adds to the copy, reads the result back and compares.
    /// MooseFS and keepalived are added by default; after `cargo install` the first build compiles them, which takes minutes.
    /// The vendor's ISO is never written to; after an error nothing is left behind. The result carries the site's
    /// secrets: its mode is 0600. The same inputs give the same bytes. Needs xorriso, grub-common and grub-pc-bin.
    #[command(after_long_help = "\
Exit codes: 0 written; 3 the site file, the ISO or a package is not usable;
4 xorriso, GRUB or a tool for compiling is missing; 5 OUT exists and --force was
not given; 130 interrupted.

Examples:
  cias-builder build --iso proxmox-ve_3.2.iso --site site.toml --out cluster.iso
  cias-builder build --iso proxmox-ve_3.2.iso --site site.toml \\
    --out cluster.iso --force --json")]
    Build(BuildArgs),
    /// Show what an ISO is, whether it can be built, and which site is on it
    ///
    /// Prints one line for each probe, `ok`, `note` or `FATAL`, and then `usable` or `not usable`. With `--verify` it checks an
    /// ISO that `build` made, with `--site` it prints the site on one. Nothing is written.
    #[command(after_long_help = "\
Exit codes: 0 usable, with --verify intact; 3 not usable, changed, or no ISO;
130 interrupted.

Examples:
  cias-builder inspect proxmox-ve_3.2.iso
  cias-builder inspect --verify --site site.toml cluster.iso
  cias-builder inspect --site cluster.iso")]
    Inspect(InspectArgs),
    /// Find and fetch other packages that a site adds
    ///
    /// packages.toml says what is wanted and from where, packages.lock what that is exactly, and `build --packages` takes
    /// the folder into which it was fetched.
    #[command(after_long_help = "\
Exit codes: 0 done; those of its commands.

Examples:
  cias-builder packages init
  cias-builder packages resolve --iso proxmox-ve_3.2.iso packages.toml
  cias-builder packages fetch packages.toml
  cias-builder build --iso proxmox-ve_3.2.iso --site site.toml \\
    --packages packages --out cluster.iso")]
    Packages(PackagesArgs),
    /// Make the image of the gateway VM from Debian's packages
    ///
    /// `build --gateway` puts it onto the ISO, and the founder imports it as the guest 100. It holds no secret and no password,
    /// and serves any site. The same packages give the same bytes. Needs mmdebstrap, squashfs-tools-ng, kmod, grub-common and
    /// grub-pc-bin, and for an ordinary user uidmap.
    #[command(after_long_help = "\
Exit codes: 0 written; 1 Debian could not be installed; 3 the source list can't
be read; 4 a needed program is missing; 5 FILE exists and --force was not given,
or DIR holds something else; 130 interrupted.

Examples:
  cias-builder gateway-image --system debian --out gateway.vma.gz")]
    GatewayImage(GatewayImageArgs),
    /// Say what a site file means for a machine, from what `cias facts --json` told there
    Match(MatchArgs),
    /// Write the program of the nodes to a file, for `facts` on a server that has none
    ///
    /// It is static and runs on any Linux with an x86-64 processor.
    #[command(after_long_help = "\
Exit codes: 0 written; 5 FILE exists and --force was not given.

Examples:
  cias-builder node-program cias-firstboot")]
    NodeProgram(NodeProgramArgs),
    /// Compare two ISOs file by file
    ///
    /// Prints a line for each file that was added, removed, changed or moved, then what differs for the firmware, and
    /// which keys of the sites differ, and at the end `same` or the number of differences. Compressed files are compared
    /// by what they hold. Secrets are not shown.
    #[command(after_long_help = "\
Exit codes: 0 compared, also if they differ, unless --exit-code is given;
1 failed, or with --exit-code they differ; 3 one is no ISO; 130 interrupted.

Examples:
  cias-builder diff proxmox-ve_3.2.iso cluster.iso")]
    Diff(DiffArgs),
    /// Put another site onto an ISO that `build` made, in place
    ///
    /// It takes a moment, however large the ISO is, and works on a stick, too. The result has the same bytes as an ISO
    /// that is built for the new site; packages and kernel arguments stay. All is checked before the first byte is
    /// written. If the power goes meanwhile, the old or the new site is there as a whole: run this again. A server that
    /// the ISO has installed still starts its own system with the ISO left in, unless the site key is another one.
    #[command(after_long_help = "\
Exit codes: 0 the site is on the ISO; 1 writing failed, run it again; 3 the site
file or the ISO is not usable; 5 the ISO can't be written to; 6 another program
is changing it; 130 interrupted. After 3, 5, 6 and 130 the ISO is as it was.

Examples:
  cias-builder customize cluster.iso --site site.toml")]
    Customize(CustomizeArgs),
    /// Give back the vendor's ISO, byte for byte
    ///
    /// It is taken out of an ISO that `build` made, and has the SHA-256 that it had then, or nothing is written. It is
    /// complete before it takes the place of another file, so that a power cut leaves the old file or the new one. That
    /// takes as much room as the vendor's ISO has.
    #[command(after_long_help = "\
Exit codes: 0 written; 3 ISO was not made by `build`, or was changed since;
5 OUT exists and --force was not given, or ISO is a drive and --out is missing;
130 interrupted.

Examples:
  cias-builder reset cluster.iso --out vendor.iso")]
    Reset(ResetArgs),
    /// Write an ISO to a USB stick
    ///
    /// Without DEVICE it lists the disks. A disk that is in use is refused, and you are asked before anything is lost. What
    /// was written is read back and compared. Run it as root.
    Write(WriteArgs),
    /// Let servers install over the network
    ///
    /// Makes a folder of an ISO that `build` made: kernel, initrd, menus for pxelinux, iPXE and GRUB, and the image without
    /// the site's data. `serve` gives those to the servers that may install, once. The folder holds the site's secrets in a
    /// part that only you can read.
    #[command(after_long_help = "\
Exit codes: 0 made; 3 the ISO is not usable; 5 DIR exists and --force was not
given; 130 interrupted.

Examples:
  cias-builder pxe cluster.iso --out netboot
  cias-builder pxe serve netboot --interface eth0 --open 30m")]
    Pxe(PxeArgs),
    /// Print what bash, zsh or fish need to complete the commands
    Completions(CompletionsArgs),
}

/// Arguments of `build`.
#[derive(Debug, Args)]
pub struct BuildArgs {
    /// The vendor's ISO, or the drive that it is in (such as /dev/sr0)
    ///
    /// An ISO that `build` made will do, too: it has the vendor's inside. The packages that were added to it then are added
    /// again.
    #[arg(long, value_name = "IN")]
    pub iso: PathBuf,
    /// The site file, made by `init`
    #[arg(long, value_name = "FILE")]
    pub site: PathBuf,
    /// Where the new ISO goes; `-` is standard output
    ///
    /// An ISO for standard output is finished in the folder that TMPDIR names, or else in /var/tmp. What is said about it
    /// goes to standard error.
    #[arg(long, value_name = "OUT")]
    pub out: PathBuf,
    /// Add all .deb files of a folder; may be given several times
    ///
    /// At most 256 MiB each: the installer keeps them in memory. Whatever they depend on must be on the ISO or among
    /// them. A MooseFS or keepalived among them takes the place of the one that comes with cias-builder.
    #[arg(long, value_name = "DIR")]
    pub packages: Vec<PathBuf>,
    /// Leave out the MooseFS or the keepalived that comes with cias-builder
    #[arg(long, value_name = "PROGRAM", value_delimiter = ',')]
    pub without: Vec<Without>,
    /// Where the sources of MooseFS and keepalived come from.
    #[command(flatten)]
    pub mirror: MirrorArgs,
    /// Add the gateway VM: the image of `gateway-image`, or an archive of Zentyal
    ///
    /// A .vma, .vma.gz or .vma.lzo of less than 4 GiB, which fits gateway.kind of the site. An ISO that `build` made keeps its
    /// own, unless another is given.
    #[arg(long, value_name = "FILE")]
    pub gateway: Option<PathBuf>,
    /// Give the installer's kernel one more argument; may be given several times
    ///
    /// Such as console=ttyS1 or nomodeset. The vendor's own boot labels stay as they are, and so does the installed system,
    /// whose arguments stand in its /etc/default/grub. An ISO that `build` made keeps its arguments, unless others are
    /// given.
    #[arg(long = "kernel-arg", value_name = "ARG", value_parser = kernel_args::parse)]
    pub kernel_args: Vec<String>,
    /// Refuse the vendor's ISO unless it has this SHA-256 (64 hexadecimal digits)
    ///
    /// A line that `sha256sum` printed will do, too.
    #[arg(long, value_name = "SUM", value_parser = checksum::parse)]
    pub sha256: Option<String>,
    /// Replace OUT if it exists
    #[arg(long)]
    pub force: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
    /// The static cias-firstboot, at most 8 MiB [default: the one that this program holds]
    #[arg(long, value_name = "PATH")]
    pub firstboot: Option<PathBuf>,
}

/// Arguments of `inspect`.
#[derive(Debug, Args)]
pub struct InspectArgs {
    /// The ISO, or the drive that it is in
    #[arg(value_name = "IN", required_unless_present = "site")]
    pub iso: Option<PathBuf>,
    /// The SHA-256 that it should have (64 hexadecimal digits)
    ///
    /// A line that `sha256sum` printed will do, too.
    #[arg(long, value_name = "SUM", value_parser = checksum::parse)]
    pub sha256: Option<String>,
    /// Suppose that `build` adds the packages of this folder; may be given several times
    #[arg(long, value_name = "DIR", conflicts_with = "verify")]
    pub packages: Vec<PathBuf>,
    /// Leave out MooseFS or keepalived, as `build` does
    #[arg(long, value_name = "PROGRAM", value_delimiter = ',', conflicts_with_all = ["verify", "site"])]
    pub without: Vec<Without>,
    /// Check that an ISO made by `build` is still what was built
    ///
    /// Every file is compared with what the build noted of it, the vendor's ones too; the ISO is read once.
    #[arg(long, conflicts_with = "sha256")]
    pub verify: bool,
    /// Print the site on an ISO that `build` made; with --verify: FILE's key must have sealed it
    ///
    /// Alone it takes no site file: in the place of each secret the text has `[redacted]`, and the JSON has none. With
    /// --verify the ISO must belong to the site in FILE.
    #[arg(long, value_name = "FILE", num_args = 0..=1, conflicts_with_all = ["sha256", "packages"])]
    pub site: Option<Option<PathBuf>>,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// What `inspect` is to do.
#[derive(Debug)]
pub enum Inspection<'a> {
    /// Say whether the image can be built.
    Probe(&'a Path),
    /// Check that a built image is intact, and that it belongs to a site if a site file is given.
    Verify(&'a Path, Option<&'a Path>),
    /// Print the site on a built image.
    Site(&'a Path),
}

impl InspectArgs {
    /// What was asked for. The path behind `--site` is a site file with `--verify`, and else the image.
    pub fn wanted(&self) -> Result<Inspection<'_>> {
        let behind = self.site.as_ref().map(Option::as_deref);
        let usage = |what: &str| Err(Class::Usage.error(what));
        match (self.verify, self.iso.as_deref(), behind) {
            (false, Some(iso), None) => Ok(Inspection::Probe(iso)),
            (true, Some(iso), None) => Ok(Inspection::Verify(iso, None)),
            (true, Some(iso), Some(Some(site))) => Ok(Inspection::Verify(iso, Some(site))),
            (false, None, Some(Some(iso))) | (false, Some(iso), Some(None)) => {
                Ok(Inspection::Site(iso))
            }
            (false, Some(_), Some(Some(_))) => usage(
                "--site found two files, wanted one ISO whose site is printed; to check an ISO against a site file, add --verify",
            ),
            (true, _, Some(_)) => usage(
                "--verify with --site wants two files: `--verify --site site.toml cluster.iso`",
            ),
            (_, None, _) => usage("found no ISO, wanted one: `inspect --site cluster.iso`"),
        }
    }
}
