//! The node on which a stand-in runs: its paths and its commands. A test can make a directory the
//! node's root with an environment variable; commands then keep the test's PATH, which has fakes
//! of ssh and other programs.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

/// Names the root directory of a test's node.
const ROOT_VARIABLE: &str = "PVE_STANDINS_ROOT";
/// The PATH that pvecm sets.
const COMMAND_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// This node, or a test's.
pub struct Host {
    root: Option<PathBuf>,
}

impl Host {
    /// The node of this process.
    pub fn new() -> Self {
        Self {
            root: std::env::var_os(ROOT_VARIABLE).map(PathBuf::from),
        }
    }

    /// Where `path` really is. A path that is already below a test's node stays as it is.
    pub fn path(&self, path: &str) -> PathBuf {
        match &self.root {
            Some(root) if !Path::new(path).starts_with(root) => {
                root.join(path.trim_start_matches('/'))
            }
            _ => PathBuf::from(path),
        }
    }

    /// Prepares a command. An absolute path is resolved below the node's root.
    pub fn command(&self, program: &str) -> Command {
        let mut command = if program.starts_with('/') {
            Command::new(self.path(program))
        } else {
            Command::new(program)
        };
        if self.root.is_none() {
            command.env("PATH", COMMAND_PATH);
        }
        command.env("HOME", self.path("/root")).env("LC_ALL", "C");
        command
    }

    /// Runs a command that inherits stdout and stderr.
    pub fn run(&self, program: &str, args: &[&str]) -> Result<()> {
        run_to_success(self.command(program).args(args), program)
    }

    /// Runs a command and drops its output.
    pub fn run_quietly(&self, program: &str, args: &[&str]) -> Result<()> {
        run_to_success(
            self.command(program)
                .args(args)
                .stdout(Stdio::null())
                .stderr(Stdio::null()),
            program,
        )
    }

    /// Resolves a node's name to an IPv4 address other than loopback.
    pub fn resolve(&self, name: &str) -> Result<String> {
        use std::net::ToSocketAddrs;
        let unknown = || anyhow::anyhow!("unable to get IP for node '{name}' - node offline?");
        if self.root.is_some() {
            let address = std::fs::read_to_string(self.path(&format!("/test-address/{name}")));
            return address
                .map(|address| address.trim().to_owned())
                .map_err(|_| unknown());
        }

        let found: Vec<_> = (name, 0)
            .to_socket_addrs()
            .map_or_default(Iterator::collect);
        let addresses: Vec<_> = found
            .iter()
            .map(std::net::SocketAddr::ip)
            .filter(std::net::IpAddr::is_ipv4)
            .collect();

        if let Some(address) = addresses.iter().find(|address| !address.is_loopback()) {
            return Ok(address.to_string());
        }
        match addresses.first() {
            Some(address) => {
                anyhow::bail!("hostname lookup failed - got local IP address ({name} = {address})")
            }
            None => Err(unknown()),
        }
    }

    /// The name of this node.
    pub fn name(&self) -> String {
        if self.root.is_some()
            && let Ok(name) = std::fs::read_to_string(self.path("/etc/hostname"))
        {
            return name.trim().to_owned();
        }
        crate::node_name()
    }
}

fn run_to_success(command: &mut Command, program: &str) -> Result<()> {
    let status = command
        .status()
        .with_context(|| format!("running {program}"))?;
    anyhow::ensure!(status.success(), "command '{program}' failed: {status}");
    Ok(())
}
