//! The gateway VM's Debian, without any of our files. This is the slow part of an image, so it can
//! be kept.

use std::fs::{self, File};
use std::io::BufRead;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, Runner};

use crate::io::{copy, host_tools, quote};

/// The packages besides Debian's essential ones and the kernel.
pub const DEBIAN_PACKAGES: [&str; 15] = [
    "busybox-static",
    "ca-certificates",
    "conntrack",
    "curl",
    "dnsmasq-base",
    "e2fsprogs",
    "ethtool",
    "haproxy",
    "iproute2",
    "kmod",
    "nftables",
    "openssh-server",
    "openssl",
    "passwd",
    "sudo",
];

const DEBIAN_SUITE: &str = "bookworm";
/// The date of every file that the installation writes: the release day of that suite.
const SOURCE_DATE_EPOCH: &str = "1686355200";
const FINISH_SCRIPT: &str = include_str!("../../../../overlay/gateway/finish.sh");
const INSTALL_TIMEOUT: Duration = Duration::from_hours(2);

/// The steps of an installation: how mmdebstrap announces each, and what the user is told.
const INSTALL_STEPS: [(&str, &str); 6] = [
    ("I: running apt-get update", "reading the mirror's lists"),
    ("I: downloading packages", "downloading packages"),
    ("I: installing essential", "installing essential packages"),
    (
        "I: installing remaining",
        "installing the gateway's packages",
    ),
    ("I: running --customize-hook", "adding the kernel"),
    ("I: creating tarball", "packing the root file system"),
];

/// How many of mmdebstrap's errors are shown. The later ones follow from the first.
const MAX_SHOWN_ERRORS: usize = 3;

/// The file with the hash of the recipe by which a directory was made.
const RECIPE_FILE: &str = "recipe";
const ROOT_IMAGE_FILE: &str = "root.squashfs";

/// A directory with the root file system, and with what [`FINISH_SCRIPT`] has collected.
pub(crate) struct DebianSystem(PathBuf);

impl DebianSystem {
    /// Uses the system in `directory`, or installs one there. The directory appears only when it is
    /// complete.
    pub(crate) fn ensure(
        runner: &dyn Runner,
        directory: &Path,
        sources: Option<&Path>,
    ) -> Result<Self> {
        let packages = DEBIAN_PACKAGES.join(",");
        let inputs = [DEBIAN_SUITE, SOURCE_DATE_EPOCH, FINISH_SCRIPT, &packages];
        let recipe = copy::hash_bytes(inputs.concat().as_bytes());
        let system = Self(directory.to_owned());
        let shown = directory.display();
        if fs::read_to_string(directory.join(RECIPE_FILE)).is_ok_and(|found| found == recipe) {
            return Ok(system);
        }

        let is_empty = directory
            .read_dir()
            .is_ok_and(|mut entries| entries.next().is_none());
        if directory.exists() && !is_empty {
            return Err(ErrorClass::Refused.error(format!(
                "--system: {shown} was not made by this version of cias-builder: name a new or \
                 empty directory"
            )));
        }
        if let Some(sources) = sources
            && let Err(error) = fs::read(sources)
        {
            return Err(ErrorClass::BadInput
                .error(format!("--sources: {error}: name a source list of apt")));
        }

        require_tools()?;

        let parent = std::path::absolute(directory)?.with_file_name("");
        let staging = tempfile::Builder::new()
            .prefix(".cias-system-")
            .tempdir_in(&parent);
        let staging = staging
            .with_context(|| format!("making a temporary directory in {}", parent.display()))?;
        log::info!("installing Debian's packages, which takes a few minutes");
        install(runner, staging.path(), sources)?;
        files::write(&staging.path().join(RECIPE_FILE), recipe, 0o644)?;
        files::rename(staging.path(), directory)?;
        Ok(system)
    }

    /// The root file system.
    pub(crate) fn open_root_image(&self) -> Result<File> {
        File::open(self.0.join(ROOT_IMAGE_FILE))
            .with_context(|| format!("opening {ROOT_IMAGE_FILE} in {}", self.0.display()))
    }

    /// One of the collected files.
    pub(crate) fn read(&self, name: &str) -> Result<Vec<u8>> {
        fs::read(self.0.join(name))
            .with_context(|| format!("reading {name} in {}", self.0.display()))
    }

    /// The names of the modules without which the root can't be mounted, in the order in which they
    /// are loaded.
    pub(crate) fn boot_modules(&self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in self
            .0
            .read_dir()
            .with_context(|| format!("listing {}", self.0.display()))?
        {
            let name = PathBuf::from(entry?.file_name());
            if name.extension().is_some_and(|ending| ending == "ko") {
                names.push(name.display().to_string());
            }
        }
        names.sort();
        Ok(names)
    }

    /// The name and version of each package.
    pub(crate) fn packages(&self) -> Result<Vec<String>> {
        Ok(String::from_utf8(self.read("packages")?)?
            .lines()
            .map(|line| line.replace('\t', " "))
            .collect())
    }
}

fn require_tools() -> Result<()> {
    let mut tools = vec![
        host_tools::MMDEBSTRAP,
        host_tools::TAR2SQFS,
        host_tools::DEPMOD,
    ];
    if !rustix::process::geteuid().is_root() {
        tools.push(host_tools::NEWUIDMAP);
    }
    host_tools::require(&tools)
}

fn install(runner: &dyn Runner, directory: &Path, sources: Option<&Path>) -> Result<()> {
    let tar = directory.join("root.tar");
    let root = directory.join(ROOT_IMAGE_FILE);
    let shown = |path: &Path| path.display().to_string();
    let unwanted = ["doc", "info", "locale", "man"]
        .map(|name| format!("--dpkgopt=path-exclude=/usr/share/{name}/*"));

    // The hook is given as text: for an ordinary user it runs under an id that can't read that
    // user's files.
    let hooks = [
        FINISH_SCRIPT,
        &format!("sync-out /start {}", quote::path(directory)),
        "rm -r \"$1/start\"",
    ];
    let call = host_tools::MMDEBSTRAP
        .command()?
        .args([
            "--variant=essential",
            "--architectures=amd64",
            "--format=tar",
        ])
        .arg(format!("--include={}", DEBIAN_PACKAGES.join(",")))
        .args(unwanted)
        .args(hooks.map(|hook| format!("--customize-hook={hook}")))
        .args(["--", DEBIAN_SUITE, &shown(&tar)])
        .args(sources.map(shown))
        .env("SOURCE_DATE_EPOCH", SOURCE_DATE_EPOCH);

    run_mmdebstrap(runner, &call.timeout(INSTALL_TIMEOUT))?;

    // Of the methods that compress well, zstd is the cheapest for the VM to read.
    let pack =
        "exec tar2sqfs --quiet --no-xattr --compressor zstd --comp-extra level=7 \"$1\" <\"$2\"";
    let call = Command::new("sh").args(["-c", pack, "sh", &shown(&root), &shown(&tar)]);
    runner
        .run(
            &call
                .env("SOURCE_DATE_EPOCH", SOURCE_DATE_EPOCH)
                .timeout(INSTALL_TIMEOUT),
        )
        .context("packing the root file system")?;
    File::open(&root)?.sync_all()?;
    files::remove(&tar)
}

/// Runs mmdebstrap, and logs each of its steps as it begins.
fn run_mmdebstrap(runner: &dyn Runner, call: &Command) -> Result<()> {
    // mmdebstrap reports on standard error, and would read its sources from a pipe on its input.
    let redirect = ["-c", "exec \"$@\" </dev/null 2>&1", "sh"].map(String::from);
    let mut running = runner.converse(&call.wrapped_in("sh", &redirect))?;

    let mut steps_begun = 0;
    let mut errors = Vec::new();
    let mut last_line = String::new();
    for line in running.output().split(b'\n') {
        last_line = String::from_utf8_lossy(&line?).into_owned();
        if last_line.starts_with("E: ") && errors.len() < MAX_SHOWN_ERRORS {
            errors.push(last_line.clone());
        }

        let step = INSTALL_STEPS
            .iter()
            .position(|(announcement, _)| last_line.starts_with(announcement));
        if let Some(step) = step.filter(|step| *step >= steps_begun) {
            steps_begun = step + 1;
            let (_, description) = INSTALL_STEPS[step];
            log::info!(
                "step {steps_begun} of {}: {description}",
                INSTALL_STEPS.len()
            );
        }
    }

    let code = running.end()?.code;
    if code == 0 {
        return Ok(());
    }
    if errors.is_empty() {
        errors.push(format!("mmdebstrap exited with {code}: {last_line}"));
    }
    Err(ErrorClass::Failed.error(format!(
        "installing Debian: {}; mmdebstrap needs a mirror, which --sources may name, and root or \
         a range of ids in /etc/subuid",
        errors.join("; ")
    )))
}
