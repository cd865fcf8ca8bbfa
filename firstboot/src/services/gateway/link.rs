//! SSH from the Master to the gateway VM, and the keys for it.

use std::time::Duration;

use anyhow::Result;
use cias_gateway::vm::GATEWAY_VM_ID;
use cias_platform::pmxcfs;

use super::machine::{self, FOLDER, Machine};
use crate::cluster::disk;
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::host::wait::Wait;
use crate::site::gateway::Kind;

/// The key with which a Master logs in.
pub const MASTER: &str = "key";
/// The appliance's host key.
pub const HOST: &str = "host_key";

/// How long the VM may take to boot, and how long one command in it may take.
const LIMIT: Duration = Duration::from_mins(5);
/// The pause between two attempts to reach the VM.
const PAUSE: Duration = Duration::from_secs(2);
/// The exit code with which ssh reports a failure of its own.
const SSH_FAILED: i32 = 255;

pub struct Key {
    /// PEM.
    pub private: String,
    /// As a line of `authorized_keys`.
    pub public: String,
}

impl Key {
    /// The key pair with this name, if it exists.
    pub fn read(root: &Sysroot, name: &str) -> Option<Self> {
        let read = |ending| root.text(&format!("{FOLDER}/{name}{ending}")).ok();
        Some(Self {
            private: read("")?,
            public: read(".pub")?,
        })
    }

    /// Makes the key pair count as missing, so that [`Key::ensure`] replaces it.
    pub fn discard(root: &Sysroot, name: &str) -> Result<()> {
        files::remove(&root.path(&format!("{FOLDER}/{name}.pub")))
    }

    /// Reads the key pair, or generates it if it is missing. The public key is written last, so its
    /// presence proves that the pair is complete.
    pub fn ensure(system: &System, name: &str) -> Result<Self> {
        let root = &system.root;
        if let Some(key) = Self::read(root, name) {
            return Ok(key);
        }

        // Generate the pair outside the cluster's file system, which refuses the modes that
        // ssh-keygen sets.
        let work_dir = "/run/cias/gateway-key";
        files::remove_folder(&root.path(work_dir))?;
        files::make_folder(&root.path(work_dir), 0o700)?;
        let command = Command::new("ssh-keygen")
            .args(["-q", "-t", "ecdsa", "-b", "256", "-m", "PEM", "-N", ""])
            .args(["-C", "cias-gateway"])
            .args(["-f", &shown(root, &format!("{work_dir}/key"))]);
        system.runner.run(&command)?;
        let read = |name| root.text(&format!("{work_dir}/{name}"));
        let key = Self {
            private: read("key")?,
            public: read("key.pub")?,
        };

        let write = |name: &str, text: &str| {
            pmxcfs::write_shared(&root.path(&format!("{FOLDER}/{name}")), text)
        };
        write(name, &key.private)?;
        if name == HOST {
            write("known_hosts", &format!("* {}", key.public))?;
        }
        write(&format!("{name}.pub"), &key.public)?;
        disk::sync(root)?;

        files::remove_folder(&root.path(work_dir))?;
        Ok(key)
    }
}

fn shown(root: &Sysroot, path: &str) -> String {
    root.path(path).display().to_string()
}

impl Machine {
    /// The ssh command that runs `line` in the VM. A Zentyal's host key is checked against root's
    /// own `known_hosts`, to which an administrator has added it.
    fn ssh(&self, root: &Sysroot, line: &str) -> Command {
        let fixed = [
            "BatchMode=yes",
            "IdentitiesOnly=yes",
            "StrictHostKeyChecking=yes",
            "ConnectTimeout=20",
        ];
        let mut options = fixed.map(str::to_owned).to_vec();
        options.push(format!("BindAddress={}", self.site.network.vip));
        if self.gateway.kind == Kind::Appliance {
            options.push(format!(
                "UserKnownHostsFile={}",
                shown(root, &format!("{FOLDER}/known_hosts"))
            ));
            options.push("GlobalKnownHostsFile=/dev/null".to_owned());
        }

        Command::new("ssh")
            .args(["-T", "-i", &shown(root, &format!("{FOLDER}/{MASTER}"))])
            .args(options.iter().flat_map(|option| ["-o", option]))
            .args([&format!("root@{}", self.lan().address), line])
            .env("HOME", "/root")
            .limit(LIMIT)
    }

    /// Runs a shell command `line` in the VM. Whatever it wrote is on disk when this returns.
    pub fn run(&self, system: &System, line: &str, input: impl Into<Vec<u8>>) -> Result<()> {
        let output = system.runner.output(
            &self
                .ssh(&system.root, &format!("{line} && sync"))
                .stdin(input),
        )?;
        if output.code == 0 {
            return Ok(());
        }

        let reason = output
            .stdout
            .lines()
            .rev()
            .find_map(|line| line.strip_prefix("ERROR "));
        let reason = reason.map_or_else(|| output.failure(), str::to_owned);
        Err(Class::Failed.error(format!(
            "`{line}` failed in the guest {GATEWAY_VM_ID}: {reason}"
        )))
    }

    /// Starts the VM if it is not running, and waits for SSH. The inner error says why the Master
    /// cannot log in.
    pub fn reach(&self, system: &System) -> Result<Result<(), String>> {
        if !machine::runs(&system.root) {
            log::info!("gateway: starts the guest {GATEWAY_VM_ID}, and waits for its SSH");
            machine::start(system)?;
        }

        let mut last_attempt = Ok(());
        Wait::new(system.runner, LIMIT).every(PAUSE).until(|| {
            let output = system.runner.output(&self.ssh(&system.root, "true"))?;
            if output.code != SSH_FAILED {
                last_attempt = Ok(());
                return Ok(true);
            }
            last_attempt = Err(output.failure());
            // Waiting longer does not help against a rejected key.
            Ok(output.stderr.contains("Permission denied")
                || output.stderr.contains("verification failed"))
        })?;
        Ok(last_attempt)
    }
}
