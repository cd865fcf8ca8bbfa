//! SSH from the Master to the gateway VM, and the keys for it.

use std::time::Duration;

use anyhow::Result;
use cias_gateway::vm::GATEWAY_VM_ID;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_platform::cluster::durability;
use cias_platform::pmxcfs;
use cias_site::gateway::GatewayKind;

use super::vm::{self, GATEWAY_STATE_DIR, GatewayVm};

/// The key with which a Master logs in.
pub(crate) const LOGIN_KEY: &str = "key";
/// The appliance's host key.
pub(crate) const HOST_KEY: &str = "host_key";

/// How long the VM may take to boot, and how long one command in it may take.
const SSH_TIMEOUT: Duration = Duration::from_mins(5);
/// The pause between two attempts to reach the VM.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The exit code with which ssh reports a failure of its own.
const SSH_FAILED: i32 = 255;

pub(crate) struct SshKeyPair {
    /// PEM.
    pub(crate) private: String,
    /// As a line of `authorized_keys`.
    pub(crate) public: String,
}

impl SshKeyPair {
    /// The key pair with this name, if it exists.
    pub(crate) fn read(root: &Sysroot, name: &str) -> Option<Self> {
        Some(Self {
            private: root.read_text(&key_file(name)).ok()?,
            public: root.read_text(&key_file(&format!("{name}.pub"))).ok()?,
        })
    }

    /// Makes the key pair count as missing, so that [`SshKeyPair::ensure`] replaces it.
    pub(crate) fn discard(root: &Sysroot, name: &str) -> Result<()> {
        files::remove(&root.path(&key_file(&format!("{name}.pub"))))
    }

    /// Reads the key pair, or generates it if it is missing. The public key is written last, so its
    /// presence proves that the pair is complete.
    pub(crate) fn ensure(system: &System, name: &str) -> Result<Self> {
        let root = &system.root;
        if let Some(key) = Self::read(root, name) {
            return Ok(key);
        }

        // Generate the pair outside the cluster's file system, which refuses the modes that
        // ssh-keygen sets.
        let work_dir = "/run/cias/gateway-key";
        files::remove_dir_all(&root.path(work_dir))?;
        files::create_dir(&root.path(work_dir), 0o700)?;
        let command = Command::new("ssh-keygen")
            .args(["-q", "-t", "ecdsa", "-b", "256", "-m", "PEM", "-N", ""])
            .args(["-C", "cias-gateway"])
            .args(["-f", &path_argument(root, &format!("{work_dir}/key"))]);
        system.runner.run(&command)?;
        let read = |name| root.read_text(&format!("{work_dir}/{name}"));
        let key = Self {
            private: read("key")?,
            public: read("key.pub")?,
        };

        let write =
            |name: &str, text: &str| pmxcfs::write_shared(&root.path(&key_file(name)), text);
        write(name, &key.private)?;
        if name == HOST_KEY {
            write("known_hosts", &format!("* {}", key.public))?;
        }
        write(&format!("{name}.pub"), &key.public)?;
        durability::sync_pmxcfs(root)?;

        files::remove_dir_all(&root.path(work_dir))?;
        Ok(key)
    }
}

/// The path of one of the files with keys.
fn key_file(name: &str) -> String {
    format!("{GATEWAY_STATE_DIR}/{name}")
}

fn path_argument(root: &Sysroot, path: &str) -> String {
    root.path(path).display().to_string()
}

impl GatewayVm {
    /// The ssh command that runs `line` in the VM. A Zentyal's host key is checked against root's
    /// own `known_hosts`, to which an administrator has added it.
    fn ssh_command(&self, root: &Sysroot, line: &str) -> Command {
        let fixed = [
            "BatchMode=yes",
            "IdentitiesOnly=yes",
            "StrictHostKeyChecking=yes",
            "ConnectTimeout=20",
        ];
        let mut options = fixed.map(str::to_owned).to_vec();
        options.push(format!("BindAddress={}", self.site.network.vip));
        if self.gateway.kind == GatewayKind::Appliance {
            let known_hosts = path_argument(root, &key_file("known_hosts"));
            options.push(format!("UserKnownHostsFile={known_hosts}"));
            options.push("GlobalKnownHostsFile=/dev/null".to_owned());
        }

        Command::new("ssh")
            .args(["-T", "-i", &path_argument(root, &key_file(LOGIN_KEY))])
            .args(options.iter().flat_map(|option| ["-o", option]))
            .args([&format!("root@{}", self.lan().address), line])
            .env("HOME", "/root")
            .timeout(SSH_TIMEOUT)
    }

    /// Runs a shell command `line` in the VM. Whatever it wrote is on disk when this returns.
    pub(crate) fn run_remote(
        &self,
        system: &System,
        line: &str,
        input: impl Into<Vec<u8>>,
    ) -> Result<()> {
        let command = self.ssh_command(&system.root, &format!("{line} && sync"));
        let output = system.runner.output(&command.stdin(input))?;
        if output.code == 0 {
            return Ok(());
        }

        let reason = output
            .stdout
            .lines()
            .rev()
            .find_map(|line| line.strip_prefix("ERROR "));
        let reason = reason.map_or_else(|| output.failure(), str::to_owned);
        Err(ErrorClass::Failed.error(format!(
            "`{line}` failed in the guest {GATEWAY_VM_ID}: {reason}"
        )))
    }

    /// Starts the VM if it is not running, and waits for SSH. The inner error says why the Master
    /// cannot log in.
    pub(crate) fn start_and_wait_for_ssh(&self, system: &System) -> Result<Result<(), String>> {
        if !vm::is_running(&system.root) {
            log::info!("gateway: starts the guest {GATEWAY_VM_ID}, and waits for its SSH");
            vm::start(system)?;
        }

        let mut last_attempt = Ok(());
        let login = self.ssh_command(&system.root, "true");
        Wait::new(system.runner, SSH_TIMEOUT)
            .every(RETRY_INTERVAL)
            .until(|| {
                let output = system.runner.output(&login)?;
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
