//! The calls of `pvecm`, which changes the cluster's membership (docs/dev/facts.md 16,
//! docs/dev/facts-pve-9.md 6.2).
//!
//! Each function only builds a command with the default time limit. Since the exit code of `pvecm`
//! proves nothing, callers usually [`attempt`] it and then check `.members`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, Output, Runner};
use cias_host::system::Sysroot;

/// A node's address on each of corosync's links, by the link's number. Empty if the LAN is the only
/// link, for which `pvecm` needs no option.
pub type LinkAddresses = BTreeMap<u8, Ipv4Addr>;

/// Creates a cluster with this node as its only member. corosync will prefer the other `links`, in
/// their order, to link 0, which is the LAN with the guests' traffic.
pub fn create(cluster_name: &str, links: &LinkAddresses) -> Command {
    let mut command = pvecm().args(["create", cluster_name]);
    for (&number, address) in links {
        // The highest priority wins, as corosync.conf(5) says. The help of `pvecm` is wrong here.
        let priority = if number == 0 { 10 } else { 20 - number };
        command = command
            .arg(format!("--link{number}"))
            .arg(format!("{address},priority={priority}"));
    }
    command
}

/// Joins this node to the cluster of the node at `member`.
pub fn join(root: &Sysroot, member: Ipv4Addr, links: &LinkAddresses) -> Command {
    let options = super::of(root).join_options.iter().copied();
    let mut command = pvecm().args(["add", &member.to_string()]).args(options);
    for (number, address) in links {
        command = command
            .arg(format!("--link{number}"))
            .arg(address.to_string());
    }
    command
}

pub fn remove_node(node: &str) -> Command {
    pvecm().args(["delnode", node])
}

/// Sets the number of votes from which the quorum is computed.
pub(super) fn expect_votes(votes: u32) -> Command {
    pvecm().args(["expected", &votes.to_string()])
}

/// Creates the certificates, ssh keys and links that this node lacks.
pub fn update_certificates() -> Command {
    pvecm().arg("updatecerts")
}

/// Runs `command` and returns its error text, which is empty if it has no complaint. Fails only if
/// this program is asked to stop.
pub fn attempt(runner: &dyn Runner, command: &Command) -> Result<String> {
    match runner.output(command) {
        Ok(output) => Ok(complaint(&output)),
        Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => Err(error),
        Err(error) => Ok(format!("{error:#}")),
    }
}

/// `pvecm add` of Proxmox VE 9 exits with 0 after a failure, and lists the reasons for a refusal on
/// standard output.
fn complaint(output: &Output) -> String {
    let summary = match output.code {
        0 => output.stderr_summary(),
        _ => output.failure(),
    };
    let mut parts: Vec<&str> = output
        .stdout
        .lines()
        .filter_map(|line| line.strip_prefix("* "))
        .collect();
    if !summary.is_empty() {
        parts.push(&summary);
    }
    parts.join("; ")
}

/// `pvecm` needs root's ssh keys, and unmounts `/etc/pve`, so it must not start in there.
pub(super) fn pvecm() -> Command {
    Command::new("pvecm").env("HOME", "/root").current_dir("/")
}
