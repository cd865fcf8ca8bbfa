//! Commands on a running node, and assertions on their output.

use std::path::Path;

use anyhow::{Result, ensure};

use crate::net::LabNetwork;

/// A node that is reached over ssh.
#[derive(Clone, Copy)]
pub(crate) struct SshNode<'a> {
    /// The network.
    pub(crate) net: &'a LabNetwork,
    /// The lab's key.
    pub(crate) key: &'a Path,
    /// The node's address.
    pub(crate) address: &'a str,
}

impl SshNode<'_> {
    /// Standard output of a command that must succeed.
    pub(crate) fn run(&self, command: &str) -> Result<String> {
        let output = self.net.ssh(self.address, self.key, command, "")?;
        ensure!(
            output.code == 0,
            "{}: `{command}` ended with {}: {}{}",
            self.address,
            output.code,
            output.stdout,
            output.stderr
        );
        Ok(output.stdout.trim().to_owned())
    }

    /// Standard output of a command; `None` if it fails, or the node does not answer.
    pub(crate) fn try_run(&self, command: &str) -> Result<Option<String>> {
        let output = self.net.ssh(self.address, self.key, command, "")?;
        Ok((output.code == 0).then(|| output.stdout.trim().to_owned()))
    }

    /// Whether the node answers, and reports that all is done.
    pub(crate) fn is_done(&self) -> Result<bool> {
        let output = self
            .net
            .ssh(self.address, self.key, "cias status --json", "")?;
        let json: serde_json::Value = serde_json::from_str(&output.stdout).unwrap_or_default();
        Ok(json["state"] == "done")
    }

    /// A command's output must be exactly `wanted`.
    pub(crate) fn assert_output(&self, command: &str, wanted: &str) -> Result<()> {
        let found = self.run(command)?;
        ensure!(
            found == wanted,
            "{}: `{command}`: found {found:?}, wanted {wanted:?}",
            self.address
        );
        Ok(())
    }

    /// A command's output must contain `wanted`.
    pub(crate) fn assert_output_contains(&self, command: &str, wanted: &str) -> Result<()> {
        let found = self.run(command)?;
        ensure!(
            found.contains(wanted),
            "{}: `{command}`: found {found:?}, wanted {wanted:?} in it",
            self.address
        );
        Ok(())
    }
}
