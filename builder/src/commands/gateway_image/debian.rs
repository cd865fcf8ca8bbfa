//! The gateway VM's Debian, without any of our files. This is the slow part of an image, so it can
//! be kept.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, Runner};

use crate::io::{copy, quote};

/// The packages besides Debian's essential ones and the kernel.
pub const DEBIAN_PACKAGES: [&str; 11] = [
    "busybox-static",
    "dnsmasq-base",
    "e2fsprogs",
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
/// The programs that are needed, each with its package and the option that prints its version.
const REQUIRED_TOOLS: [(&str, &str, &str); 3] = [
    ("mmdebstrap", "mmdebstrap", "--version"),
    ("tar2sqfs", "squashfs-tools-ng", "--version"),
    ("/sbin/depmod", "kmod", "-V"),
];
const INSTALL_TIMEOUT: Duration = Duration::from_hours(2);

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
        let recipe = copy::hash_bytes(
            [
                DEBIAN_SUITE,
                SOURCE_DATE_EPOCH,
                FINISH_SCRIPT,
                &DEBIAN_PACKAGES.join(","),
            ]
            .concat()
            .as_bytes(),
        );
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
                "--system: found {shown}, which this version of cias-builder has not made, \
                 wanted a new or empty directory"
            )));
        }
        if let Some(sources) = sources
            && let Err(error) = fs::read(sources)
        {
            return Err(ErrorClass::BadInput
                .error(format!("--sources: {error}, wanted a source list of apt")));
        }

        for (program, package, option) in REQUIRED_TOOLS {
            runner
                .run(&Command::new(program).arg(option))
                .map_err(|error| {
                    ErrorClass::MissingTool.error(format!(
                        "{error:#}; install it with `apt-get install {package}`"
                    ))
                })?;
        }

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
    let call = Command::new("mmdebstrap")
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

    let output = runner.output(&call.timeout(INSTALL_TIMEOUT))?;
    if output.code != 0 {
        let errors: Vec<&str> = output
            .stderr
            .lines()
            .filter(|line| line.starts_with("E: "))
            .take(3)
            .collect();
        let reason = if errors.is_empty() {
            output.failure()
        } else {
            errors.join("; ")
        };
        return Err(ErrorClass::Failed.error(format!(
            "installing Debian: {reason}; mmdebstrap needs a mirror, which --sources may name, \
             and root or the package uidmap"
        )));
    }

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
