//! The namespaces that hold a cluster's processes, mounts and network.
//!
//! Their first process ends when its input closes. So the kernel removes everything, also if the
//! test is killed.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::host::{Host, output_of};

/// `/proc` stays the caller's, so that process ids and paths mean the same inside and outside. At the
/// end, mounts are aborted and disks are thawed, because what waits for them could not be killed.
const FIRST_PROCESS: &str = r#"
trap '' INT TERM HUP
mount --make-shared -t tmpfs tmpfs /run && ip link add lan up type bridge || exit
read -r pid _ </proc/self/stat
echo "$pid"
read -r _
for node in /run/node*; do umount --force --lazy --no-canonicalize "$node/mount" 2>/dev/null; done
for disk in /run/node*/data; do fsfreeze --unfreeze "$disk" 2>/dev/null; done
"#;

pub(super) struct Sandbox {
    holder: Child,
    first_pid: String,
    images: TempDir,
}

impl Sandbox {
    pub fn create(parent: &Path) -> Result<Self> {
        let images = tempfile::tempdir_in(parent)?;
        let mut holder = Command::new("unshare")
            .args([
                "--net",
                "--mount",
                "--pid",
                "--fork",
                "bash",
                "-c",
                FIRST_PROCESS,
            ])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("starting unshare")?;
        let mut first_pid = String::new();
        let output = holder.stdout.take().context("unshare has no output")?;
        BufReader::new(output).read_line(&mut first_pid)?;
        ensure!(
            first_pid.pop().is_some(),
            "cannot create namespaces: run this as root"
        );
        Ok(Self {
            holder,
            first_pid,
            images,
        })
    }

    /// The directory for the files behind the loop devices.
    pub fn images(&self) -> &Path {
        self.images.path()
    }

    /// A path below the private `/run` that is valid both inside and outside.
    pub fn path(&self, name: &str) -> PathBuf {
        format!("/proc/{}/root/run/{name}", self.first_pid).into()
    }

    /// `nsenter`, still without a network and a program.
    pub fn enter(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.first_pid, "--mount", "--pid"]);
        command
    }

    /// Runs shell commands in the network of the switch, with `images` as a variable.
    pub fn shell(&self, script: &str) -> Result<()> {
        let mut command = self.enter();
        command.env("images", self.images());
        output_of(command.args(["--net", "sh", "-euc", script])).map(drop)
    }
}

impl Host for Sandbox {
    fn command(&self, program: &str) -> Command {
        let mut command = self.enter();
        command.args(["--net", program]);
        command
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        // Waiting closes the input first.
        let _ = self.holder.wait();
    }
}
