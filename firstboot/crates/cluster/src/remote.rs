//! Remote calls to another member: ssh starts this program there, and request and reply are JSON.

use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::outcome::{ErrorClass, RemoteError, RemoteResult};
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::{self, members};
use cias_state::journal;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::peers::{ClusterPeer, PEER_KNOWN_HOSTS};

/// How long a busy Master may take to answer.
const BUSY_MASTER_TIMEOUT: Duration = Duration::from_mins(2);

/// An ssh login as root on a member. The caller adds the command.
pub fn ssh_command(system: &System, peer: &ClusterPeer) -> Result<Command> {
    let bind_address = format!(
        "BindAddress={}",
        journal::read_identity(&system.root)?.address
    );
    let known_hosts = format!(
        "UserKnownHostsFile={}",
        system.root.path(PEER_KNOWN_HOSTS).display()
    );
    let mut options = vec![
        "BatchMode=yes",
        "StrictHostKeyChecking=yes",
        "ConnectTimeout=20",
        "ServerAliveInterval=20",
        &bind_address,
    ];
    let proxmox_options = cluster::of(&system.root)
        .driver
        .ssh_options(&system.root, &peer.name);
    if peer.keys.is_some() {
        options.extend([&known_hosts, "GlobalKnownHostsFile=/dev/null"]);
    } else {
        options.extend(proxmox_options.iter().map(String::as_str));
    }

    Ok(Command::new("ssh")
        .arg("-T")
        .args(options.into_iter().flat_map(|option| ["-o", option]))
        .arg(format!("root@{}", peer.address))
        .env("HOME", "/root")
        .current_dir("/"))
}

/// Runs `shell_command` as root on the Master at `address`, for a node that has no list of members
/// yet. It trusts the host keys in root's `known_hosts`.
pub(crate) fn ssh_to_master(address: Ipv4Addr, shell_command: &str) -> Command {
    Command::new("ssh")
        .args(["-o", "BatchMode=yes", "-o", "ConnectTimeout=30"])
        .arg(format!("root@{address}"))
        .arg(shell_command)
        .env("HOME", "/root")
        .timeout(BUSY_MASTER_TIMEOUT)
}

/// Sends `request` to the hidden `command` on a member, and waits at most `timeout` for the reply.
pub fn call<T: DeserializeOwned>(
    system: &System,
    peer: &ClusterPeer,
    command: &str,
    request: &impl Serialize,
    timeout: Duration,
) -> Result<T> {
    let ssh = ssh_command(system, peer)?.args(["/usr/sbin/cias-firstboot", command]);
    let name = &peer.name;
    let mut session = system.runner.converse(&ssh.timeout(timeout))?;

    let request = serde_json::to_vec(request)?;
    let mut stdout = String::new();
    // These two fail only if ssh has ended, and then its stderr says more.
    let _ = session.input().write_all(&request);
    let _ = session.output().read_to_string(&mut stdout);
    let ended = session.end();

    // Root's shell may print a greeting before the reply.
    let last_line = stdout.lines().last().unwrap_or_default();
    if let Ok(reply) = serde_json::from_str::<RemoteResult<T>>(last_line) {
        return reply.map_err(|error| error.into_error_from(name));
    }

    let unreachable = |why: String| {
        ErrorClass::TryLater
            .error(why)
            .context(NoAnswer(name.clone()))
    };
    Err(match ended {
        Ok(output) if output.code == ErrorClass::Usage as i32 => ErrorClass::Refused
            .error("install this one there with `dpkg -i`")
            .context(format!("{name} has an older version of cias-firstboot")),
        Ok(output) => unreachable(output.failure()),
        Err(_) => unreachable(format!("ssh was ended after {} s", timeout.as_secs())),
    })
}

/// The context of an error from [`call`] if no reply came from the node with this name.
#[derive(Debug)]
pub struct NoAnswer(pub String);

impl std::fmt::Display for NoAnswer {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} does not answer", self.0)
    }
}

/// The other end of [`call`].
pub fn serve<R: DeserializeOwned, T: Serialize>(work: impl FnOnce(R) -> Result<T>) -> Result<()> {
    // The parser's message could quote a secret.
    let request = R::deserialize(&mut serde_json::Deserializer::from_reader(
        std::io::stdin().lock(),
    ))
    .map_err(|_| ErrorClass::Usage.error("this version does not know the request"))?;

    let reply: RemoteResult<T> = work(request).map_err(RemoteError::from);
    let line = format!("\n{}\n", serde_json::to_string(&reply)?);
    std::io::stdout()
        .write_all(line.as_bytes())
        .context("answering")
}

/// Needs no password, because the nodes of a cluster trust each other's root
/// (docs/dev/facts.md 16).
const RSYNC_SSH_COMMAND: &str = "ssh -o BatchMode=yes -o ConnectTimeout=10";

/// The remote shell with which rsync reaches the node at `address`.
pub fn rsync_shell(root: &Sysroot, address: Ipv4Addr) -> String {
    let mut words = vec![RSYNC_SSH_COMMAND.to_owned()];
    words.extend(members::ssh_arguments(root, address));
    words.join(" ")
}
