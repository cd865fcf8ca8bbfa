//! The lab's network: a namespace of its own with one bridge, to which every NIC of every guest is
//! plugged.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_host::runner::{Command, HostRunner, Output, Runner};
use nix::sched::{CloneFlags, setns};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

/// The lab's own address on the segment, which is the servers' default route.
pub(crate) const LAB_ADDRESS: &str = "10.0.0.254";

/// The lab's address in the nodes' network, which its sites name in `moosefs.clients`.
pub(crate) const METADATA_CLIENT_ADDRESS: &str = "10.254.255.254";

/// What the names of our namespaces begin with; the process id follows.
const NAMESPACE_PREFIX: &str = "cias-lab-";

/// A network namespace that is gone when this is dropped.
pub(crate) struct LabNetwork {
    name: String,
    host: HostRunner<'static>,
    /// Directory for the control sockets of shared ssh connections.
    ssh_control_directory: TempDir,
}

impl LabNetwork {
    /// A new namespace with a bridge `lan` that carries [`LAB_ADDRESS`]; there is no DHCP and no
    /// DNS.
    pub(crate) fn new() -> Result<Self> {
        let net = Self {
            name: format!("{NAMESPACE_PREFIX}{}", std::process::id()),
            host: HostRunner::unrestricted(),
            ssh_control_directory: tempfile::tempdir()
                .context("making a directory for connections")?,
        };
        net.remove_stale_namespaces()?;

        net.host
            .run(&Command::new("ip").args(["netns", "add", &net.name]))?;
        for line in [
            "link set lo up",
            // A bridge without a fixed MAC address changes it when a port is removed.
            "link add lan address 52:54:00:c0:00:fe type bridge forward_delay 0 stp_state 0 mcast_snooping 0",
            &format!("address add {LAB_ADDRESS}/8 dev lan"),
            "link set lan up",
        ] {
            net.ip(line)?;
        }
        Ok(net)
    }

    /// Removes namespaces of labs that were killed: their names end in the id of a process that is
    /// gone.
    fn remove_stale_namespaces(&self) -> Result<()> {
        let listed = self
            .host
            .run(&Command::new("ip").args(["netns", "list"]))?
            .stdout;
        for name in listed
            .lines()
            .filter_map(|line| line.split_whitespace().next())
        {
            let gone = |id: &str| !Path::new("/proc").join(id).exists();
            if name.strip_prefix(NAMESPACE_PREFIX).is_some_and(gone) {
                // The exit code is ignored, because another lab may have deleted it first.
                self.host
                    .output(&Command::new("ip").args(["netns", "delete", name]))?;
            }
        }
        Ok(())
    }

    /// The namespace's name.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Plugs a new tap device into the bridge.
    pub(crate) fn add_tap(&self, name: &str) -> Result<()> {
        for line in [
            format!("tuntap add {name} mode tap"),
            format!("link set {name} master lan up"),
        ] {
            self.ip(&line)?;
        }
        Ok(())
    }

    /// Takes a tap device up or down, as a cable does with the port of a switch.
    pub(crate) fn set_link(&self, name: &str, up: bool) -> Result<()> {
        let state = if up { "up" } else { "down" };
        self.run(&Command::new("ip").args(["link", "set", name, state]))?;
        Ok(())
    }

    /// Makes a port pass everything or nothing, while its link stays up.
    pub(crate) fn set_connected(&self, name: &str, is_connected: bool) -> Result<()> {
        let bridge = if is_connected {
            "master lan"
        } else {
            "nomaster"
        };
        self.run(
            &Command::new("ip")
                .args(["link", "set", name])
                .args(bridge.split(' ')),
        )?;
        Ok(())
    }

    /// Lets multicast through to these ports, or drops it as a switch with IGMP snooping and no
    /// querier does.
    pub(crate) fn set_multicast<'p>(
        &self,
        ports: impl IntoIterator<Item = &'p str>,
        passes: bool,
    ) -> Result<()> {
        let state = if passes { "on" } else { "off" };
        for port in ports {
            let words = [
                "link",
                "set",
                "dev",
                port,
                "type",
                "bridge_slave",
                "mcast_flood",
                state,
            ];
            self.run(&Command::new("ip").args(words))?;
        }
        Ok(())
    }

    /// Removes a tap device.
    pub(crate) fn remove_port(&self, name: &str) -> Result<()> {
        self.run(&Command::new("ip").args(["link", "delete", name]))?;
        Ok(())
    }

    /// Command prefix that runs a program in the namespace and kills it when the lab ends.
    pub(crate) fn command_prefix(&self) -> [String; 7] {
        [
            "ip",
            "netns",
            "exec",
            &self.name,
            "setpriv",
            "--pdeathsig",
            "KILL",
        ]
        .map(str::to_owned)
    }

    /// Runs `job` in a thread inside the namespace, for sockets that the lab itself opens.
    pub(crate) fn enter<T: Send>(&self, job: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let path = Path::new("/run/netns").join(&self.name);
        let enter = || -> Result<T> {
            let namespace = std::fs::File::open(&path)
                .with_context(|| format!("opening {}", path.display()))?;
            setns(namespace, CloneFlags::CLONE_NEWNET)
                .with_context(|| format!("entering {}", path.display()))?;
            job()
        };
        let ended = std::thread::scope(|scope| scope.spawn(enter).join());
        ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Whether a ping to `address` is answered within two seconds.
    pub(crate) fn answers_ping(&self, address: &str) -> Result<bool> {
        let output =
            self.output(&Command::new("ping").args(["-n", "-c", "1", "-W", "2", address]))?;
        // 1 means no reply, or no route yet; any other code but 0 means that ping itself failed.
        ensure!(
            matches!(output.code, 0 | 1),
            "ping ended with {}: {}",
            output.code,
            output.stderr
        );
        Ok(output.code == 0)
    }

    /// Runs `ip` inside, with arguments that are separated by single spaces.
    pub(crate) fn ip(&self, arguments: &str) -> Result<()> {
        self.run(&Command::new("ip").args(arguments.split(' ')))?;
        Ok(())
    }

    /// Runs a command inside; any exit code but 0 is an error.
    pub(crate) fn run(&self, call: &Command) -> Result<Output> {
        self.host.run(&self.wrapped(call))
    }

    /// Runs a command inside, whatever its exit code.
    pub(crate) fn output(&self, call: &Command) -> Result<Output> {
        self.host.output(&self.wrapped(call))
    }

    /// Runs a command on the node at `address` as root, over ssh from the lab's address, whatever
    /// its exit code; `stdin` goes to its standard input. Commands in quick succession share a
    /// connection, since a key exchange takes an emulated server seconds.
    pub(crate) fn ssh(
        &self,
        address: &str,
        key: &Path,
        command: &str,
        stdin: &str,
    ) -> Result<Output> {
        let options = [
            "StrictHostKeyChecking=no",
            "UserKnownHostsFile=/dev/null",
            "BatchMode=yes",
            "ConnectTimeout=30",
            "LogLevel=ERROR",
            "ControlMaster=auto",
            // Shorter than a server takes to boot: after a power cut it needs a new connection.
            "ControlPersist=10",
            &format!(
                "ControlPath={}",
                self.ssh_control_directory
                    .path()
                    .join(control_socket_name(address, key))
                    .display()
            ),
            "ServerAliveInterval=20",
        ];

        let mut call = Command::new("ssh").args(["-i", &key.display().to_string()]);
        for option in options {
            call = call.args(["-o", option]);
        }
        self.output(
            &call
                .args([&format!("root@{address}"), command])
                .stdin(stdin)
                .timeout(crate::wait::scaled(Duration::from_mins(4))),
        )
    }

    fn wrapped(&self, call: &Command) -> Command {
        let [first, rest @ ..] = self.command_prefix();
        call.wrapped_in(&first, &rest)
    }
}

/// Name of the control socket for a node and a key.
fn control_socket_name(address: &str, key: &Path) -> String {
    let digest = Sha256::digest(key.as_os_str().as_bytes());
    format!("{address}-{}", cias_host::hex::encode(&digest[..4]))
}

impl Drop for LabNetwork {
    fn drop(&mut self) {
        if let Err(error) = self
            .host
            .run(&Command::new("ip").args(["netns", "delete", &self.name]))
        {
            eprintln!("lab: {error:#}");
        }
    }
}
