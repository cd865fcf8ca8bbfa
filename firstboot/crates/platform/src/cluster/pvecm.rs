//! The calls of `pvecm`, which changes the cluster's membership (docs/facts.md 16).
//!
//! Each function only builds a command with the default time limit. Since the exit code of `pvecm`
//! proves nothing, callers usually [`attempt`] it and then check `.members`.

use std::net::Ipv4Addr;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, Runner};

/// Creates a cluster with this node as its only member.
pub fn create(cluster_name: &str) -> Command {
    pvecm().args(["create", cluster_name])
}

/// Joins this node to the cluster of the node at `member`.
pub fn join(member: Ipv4Addr) -> Command {
    pvecm().args(["add", &member.to_string()])
}

pub fn remove_node(node: &str) -> Command {
    pvecm().args(["delnode", node])
}

/// Lowers the quorum so that this node has it alone.
pub fn expect_one_vote() -> Command {
    pvecm().args(["expected", "1"])
}

/// Creates the certificates, ssh keys and links that this node lacks.
pub fn update_certificates() -> Command {
    pvecm().arg("updatecerts")
}

/// Runs `command` and returns its error text, which is empty after a success. Fails only if this
/// program is asked to stop.
pub fn attempt(runner: &dyn Runner, command: &Command) -> Result<String> {
    match runner.output(command) {
        Ok(output) => Ok(output.failure()),
        Err(error) if ErrorClass::of(&error) == ErrorClass::Interrupted => Err(error),
        Err(error) => Ok(format!("{error:#}")),
    }
}

/// `pvecm` needs root's ssh keys, and unmounts `/etc/pve`, so it must not start in there.
fn pvecm() -> Command {
    Command::new("pvecm").env("HOME", "/root").current_dir("/")
}
