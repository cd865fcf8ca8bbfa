//! Root's shell on the nodes, over ssh.

use std::path::Path;
use std::process;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_host::runner::{Command, HostRunner, Output, Runner};
use serde::de::DeserializeOwned;

use crate::wait;

/// The exit code of ssh if it has no connection, or has lost it.
pub(super) const SSH_FAILED: i32 = 255;

/// For a command, and for a wait. A server may need many minutes to boot.
const TIMEOUT: Duration = Duration::from_mins(15);

const RETRY_PAUSE: Duration = Duration::from_secs(2);

pub(super) struct Node {
    /// The address, until the node has told its name.
    pub(super) name: String,
    ssh_arguments: Vec<String>,
}

impl Node {
    /// The ports of `cias-builder try` lead to other host keys in each trial, so the exercise keeps
    /// its own `known_hosts`.
    pub(super) fn new(address: &str, identity: Option<&Path>, known_hosts: &Path) -> Self {
        let options = [
            "BatchMode=yes",
            "ConnectTimeout=20",
            "ControlPath=none",
            "LogLevel=ERROR",
            "RequestTTY=no",
            "ServerAliveCountMax=12",
            "ServerAliveInterval=5",
            "StrictHostKeyChecking=accept-new",
            &format!("UserKnownHostsFile={}", known_hosts.display()),
        ];

        let mut ssh_arguments = Vec::from(options.map(|option| format!("-o{option}")));
        if let Some(identity) = identity {
            ssh_arguments.extend(["-i".to_owned(), identity.display().to_string()]);
        }
        ssh_arguments.push(format!("ssh://root@{address}"));
        Self {
            name: address.to_owned(),
            ssh_arguments,
        }
    }

    /// The command that runs `line`, for a caller that keeps its streams open.
    pub(super) fn session(&self, line: &str) -> process::Command {
        let mut command = process::Command::new("ssh");
        command.args(&self.ssh_arguments).arg(line);
        command
    }

    /// Runs `line`, whatever its exit code.
    pub(super) fn output_within(
        &self,
        limit: Duration,
        line: &str,
        input: &[u8],
    ) -> Result<Output> {
        let command = Command::new("ssh").args(&self.ssh_arguments).arg(line);
        HostRunner::unrestricted().output(&command.stdin(input).timeout(wait::scaled(limit)))
    }

    pub(super) fn output(&self, line: &str) -> Result<Output> {
        self.output_within(TIMEOUT, line, &[])
    }

    /// Runs a line that must succeed, and returns its standard output.
    pub(super) fn run(&self, line: &str) -> Result<String> {
        self.run_with_input(line, &[])
    }

    pub(super) fn run_with_input(&self, line: &str, input: &[u8]) -> Result<String> {
        let output = self.output_within(TIMEOUT, line, input)?;
        self.require_success(line, &output)
    }

    /// Proxmox's tasks print their errors to standard output, so a failure quotes both streams.
    pub(super) fn require_success(&self, line: &str, output: &Output) -> Result<String> {
        ensure!(
            output.code == 0,
            "{}: `{line}` ended with exit code {}: {}",
            self.name,
            output.code,
            [output.stdout.trim(), output.stderr.trim()]
                .join("\n")
                .trim()
        );
        Ok(output.stdout.trim().to_owned())
    }

    /// Whether the shell's `condition` holds. Unlike a failed command, a lost connection is an error.
    pub(super) fn test(&self, condition: &str) -> Result<bool> {
        let line = format!("if {{ {condition}; }} >/dev/null 2>&1; then echo yes; fi");
        Ok(self.run(&line)? == "yes")
    }

    /// Asks Proxmox's API. `request` is a path with its options.
    pub(super) fn get<T: DeserializeOwned>(&self, request: &str) -> Result<T> {
        let text = self.run(&format!("pvesh get {request} --output-format json"))?;
        serde_json::from_str(&text)
            .with_context(|| format!("{}: reading the answer to {request}: {text}", self.name))
    }
}

/// `word` for a shell.
pub(super) fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

pub(super) fn find_node<'a>(nodes: &'a [Node], name: &str) -> Result<&'a Node> {
    let found = nodes.iter().find(|node| node.name == name);
    found.with_context(|| format!("no address leads to the node {name}"))
}

/// Repeats `attempt` until it succeeds. Once the time is up, its error is returned.
pub(super) fn retry<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let found = wait::until_with_pause(TIMEOUT, RETRY_PAUSE, || Ok(attempt().ok()))?;
    found.map_or_else(|| attempt().context("the time is up"), Ok)
}
