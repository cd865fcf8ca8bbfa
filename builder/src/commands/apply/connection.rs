//! Runs `cias site` on a node, through the user's own ssh with its configuration and its agent.

use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::process::Stdio;

use anyhow::{Context, Result};
use cias_host::outcome::{ErrorClass, RemoteError};
use cias_host::runner::process_without_secrets;
use cias_host::text;
use cias_site::changes::ApplyReport;
use serde_json::{Value, json};

/// At this level of logging, ssh names the key that it has used. It does not on a shared connection.
const REQUIRED_OPTIONS: [&str; 2] = ["-oLogLevel=DEBUG1", "-oControlPath=none"];

/// These come after the user's options, because ssh takes the first value that it gets.
const DEFAULT_OPTIONS: [&str; 2] = ["-oConnectTimeout=15", "-oServerAliveInterval=15"];

/// The shell's exit code for a program that does not exist.
const NOT_FOUND: i32 = 127;

pub(super) struct Connection<'a> {
    pub(super) host: String,
    pub(super) ssh_options: &'a [String],
    /// The fingerprint of the key that has logged in last.
    pub(super) login_key: Option<String>,
}

/// The node's report, or why none has come.
pub(super) type Answer = Result<ApplyReport, String>;

impl Connection<'_> {
    /// Runs `cias site` with these `arguments`, and shows its progress. An error is the node's own.
    ///
    /// The command has no terminal, so it goes on if the connection is lost.
    pub(super) fn call(&mut self, arguments: &str, input: &str) -> Result<Answer> {
        let mut ssh_log = tempfile::tempfile().context("making a file for the messages of ssh")?;
        let command = format!("/usr/sbin/cias-firstboot site {arguments} --json 2>&1");
        let mut ssh = process_without_secrets("ssh")
            .args(REQUIRED_OPTIONS)
            .args(self.ssh_options.iter().flat_map(|option| ["-o", option]))
            .args(DEFAULT_OPTIONS)
            .args(["-T", "-l", "root", "--", &self.host, &command])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(ssh_log.try_clone()?)
            .spawn()
            .map_err(|error| {
                ErrorClass::MissingTool
                    .error(format!("starting ssh: {error}: install OpenSSH's client"))
            })?;

        if let Some(mut stdin) = ssh.stdin.take() {
            // This fails only if ssh has ended, and then its log says more.
            let _ = stdin.write_all(input.as_bytes());
        }
        let document = show_progress(ssh.stdout.take().context("reading from ssh")?)?;
        let code = ssh.wait().context("waiting for ssh")?.code();

        ssh_log.rewind()?;
        let mut log = Vec::new();
        ssh_log.read_to_end(&mut log)?;
        let log = String::from_utf8_lossy(&log);
        self.login_key = accepted_key(&log).or(self.login_key.take());

        if code == Some(NOT_FOUND) {
            return Err(ErrorClass::Refused.error(format!(
                "{} has no CIAS: name a node of the cluster with --host",
                self.host
            )));
        }
        match serde_json::from_str(&document) {
            Ok(document) => self.read_report(document),
            Err(_) => Ok(Err(describe_failure(&log))),
        }
    }

    fn read_report(&self, document: Value) -> Result<Answer> {
        let Some(error) = document.get("error") else {
            let report = serde_json::from_value(document).context("reading the node's report")?;
            return Ok(Ok(report));
        };
        // The node's shutdown may end the command before it ends the connection.
        if error["code"] == ErrorClass::Interrupted as i32 {
            return Ok(Err("the node has stopped the command".to_owned()));
        }
        if error["code"] == ErrorClass::Usage as i32 {
            return Err(ErrorClass::Refused.error(format!(
                "{} has an older version of CIAS: upgrade the cluster, or copy the file there and \
                 run `cias site apply`",
                self.host
            )));
        }
        let error: RemoteError = serde_json::from_value(json!([error["code"], error["message"]]))?;
        Err(error.into_error_from(&self.host))
    }
}

/// Logs the node's messages as they come, and returns the JSON document that follows them.
fn show_progress(output: impl Read) -> io::Result<String> {
    let mut document = String::new();
    for line in BufReader::new(output).split(b'\n') {
        let line = line?;
        let line = String::from_utf8_lossy(&line);
        if let Some(warning) = line.strip_prefix("cias: warning: ") {
            log::warn!("{warning}");
        } else if let Some(message) = line.strip_prefix("cias: ") {
            // The user has seen the plan.
            if !message.starts_with("plan: ") {
                log::info!("{message}");
            }
        } else if line == "{" || (!document.is_empty() && !document.ends_with("\n}")) {
            // Root's shell may greet before the document, and an error's text may follow it.
            document.extend(["\n", &line]);
        }
    }
    Ok(document)
}

/// The fingerprint in the last `Server accepts key` of ssh's log.
fn accepted_key(log: &str) -> Option<String> {
    let line = log.lines().rfind(|it| it.contains("Server accepts key"))?;
    let word = line.split(' ').rfind(|word| word.starts_with("SHA256:"))?;
    Some(word.trim().to_owned())
}

/// The last thing that ssh would also have said without debugging.
fn describe_failure(log: &str) -> String {
    let chatter = [
        "debug1:",
        "OpenSSH_",
        "Authenticated",
        "Transferred",
        "Bytes per",
    ];
    let mut lines = log.lines().map(str::trim);
    let last =
        lines.rfind(|it| !it.is_empty() && !chatter.iter().any(|start| it.starts_with(start)));
    text::line(last.unwrap_or("the connection has ended without an answer"))
}
