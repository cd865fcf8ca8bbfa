//! All commands are run through this module.
//!
//! A [`Runner`] lets a test record commands instead of running them. Each is checked against the
//! [`table`] of programs and options that the target has; anything else is an error, in tests too.

mod cancel;
mod conversation;
#[cfg(any(test, feature = "testing"))]
pub mod fake;
mod host;
pub mod table;
mod unkillable;

use std::ffi::OsString;
use std::time::Duration;

use anyhow::Result;
pub use cancel::CancelToken;
pub use conversation::RunningCommand;
pub use host::{HostRunner, SECRETS_VARIABLE, process_without_secrets};

pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_mins(2);

/// How long to wait for a killed command to exit. Only one that hangs in the kernel takes longer.
const KILL_GRACE: Duration = Duration::from_secs(10);

/// A program with its arguments, standard input and timeout. Secrets go to standard input, which is
/// never logged, and never into an argument.
#[derive(Clone, Debug)]
pub struct Command {
    program: String,
    args: Vec<String>,
    stdin: Option<Vec<u8>>,
    timeout: Duration,
    grace: Duration,
    env: Vec<(String, OsString)>,
    working_dir: Option<&'static str>,
    cancellation: Option<(CancelToken, &'static str)>,
    find_reasons: fn(&str) -> Vec<String>,
}

impl Command {
    /// `program` is looked up in `PATH` unless it contains a slash.
    pub fn new(program: impl Into<String>) -> Self {
        Self {
            program: program.into(),
            args: Vec::new(),
            stdin: None,
            timeout: DEFAULT_TIMEOUT,
            grace: KILL_GRACE,
            env: Vec::new(),
            working_dir: None,
            cancellation: None,
            find_reasons: |_| Vec::new(),
        }
    }

    #[must_use]
    pub fn arg(mut self, arg: impl Into<String>) -> Self {
        self.args.push(arg.into());
        self
    }

    #[must_use]
    pub fn args<S: Into<String>>(mut self, args: impl IntoIterator<Item = S>) -> Self {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }

    /// Wraps this command in another program, such as `ip netns exec NAME` or `chroot DIR`.
    #[must_use]
    pub fn wrapped_in(&self, program: &str, args: &[String]) -> Self {
        let args = args
            .iter()
            .chain([&self.program])
            .chain(&self.args)
            .cloned()
            .collect();
        Self {
            program: program.to_owned(),
            args,
            ..self.clone()
        }
    }

    /// Feeds `bytes` to standard input, which is otherwise empty.
    #[must_use]
    pub fn stdin(mut self, bytes: impl Into<Vec<u8>>) -> Self {
        self.stdin = Some(bytes.into());
        self
    }

    /// Kills the command and its children after `timeout`.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// How long to wait for the command to exit once killed, if the default of 10 s is too long.
    #[must_use]
    pub fn kill_grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    #[must_use]
    pub fn env(mut self, name: impl Into<String>, value: impl Into<OsString>) -> Self {
        self.env.push((name.into(), value.into()));
        self
    }

    #[must_use]
    pub fn current_dir(mut self, directory: &'static str) -> Self {
        self.working_dir = Some(directory);
        self
    }

    /// Kills the command and its children once `token` is cancelled; the error then gives `reason`.
    #[must_use]
    pub fn cancelled_by(mut self, token: CancelToken, reason: &'static str) -> Self {
        self.cancellation = Some((token, reason));
        self
    }

    /// For a program that explains a failure on standard output: `find_reasons` picks the lines
    /// that an error quotes.
    #[must_use]
    pub fn explained_by(mut self, find_reasons: fn(&str) -> Vec<String>) -> Self {
        self.find_reasons = find_reasons;
        self
    }

    /// The program's name without its directory.
    pub fn program(&self) -> &str {
        self.program.rsplit('/').next().unwrap_or(&self.program)
    }

    pub fn arguments(&self) -> &[String] {
        &self.args
    }

    /// The command line with shell quoting, for logs and errors.
    pub fn line(&self) -> String {
        let mut line = self.program.clone();
        for arg in &self.args {
            line.push(' ');
            line.push_str(&crate::quote::single_quoted(arg));
        }
        line
    }

    /// Why the command failed, on one line: the reasons that [`Command::explained_by`] finds on
    /// standard output, followed by [`Output::stderr_summary`].
    fn error_summary(&self, output: &Output) -> String {
        let mut parts = (self.find_reasons)(&output.stdout);
        parts.push(output.stderr_summary());
        parts.retain(|part| !part.is_empty());
        parts.join("; ")
    }

    /// As [`Output::failure`], with the reasons from standard output.
    pub fn failure(&self, output: &Output) -> String {
        let summary = self.error_summary(output);
        if output.code == 0 || summary.is_empty() {
            output.failure()
        } else {
            summary
        }
    }
}

/// The exit code and both streams of a finished command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Output {
    /// The exit code, or 128 + N after signal N.
    pub code: i32,
    /// Standard output, at most 4 MiB, with invalid UTF-8 replaced.
    pub stdout: String,
    /// Standard error, at most 4 MiB, with invalid UTF-8 replaced.
    pub stderr: String,
}

impl Output {
    /// The last KiB of standard error on one line, for errors and logs.
    pub fn stderr_summary(&self) -> String {
        let text = self.stderr.trim_end();
        let start = text
            .char_indices()
            .rev()
            .take(1024)
            .last()
            .map_or(0, |(at, _)| at);
        text[start..].replace('\n', "; ")
    }

    /// Describes a failure: [`Output::stderr_summary`], or the exit code if standard error is
    /// empty. Empty after exit code 0.
    pub fn failure(&self) -> String {
        match (self.code, self.stderr_summary()) {
            (0, _) => String::new(),
            (code, summary) if summary.is_empty() => format!("exit code {code}"),
            (_, summary) => summary,
        }
    }
}

/// Runs commands. Their standard output and standard error are captured, not shown.
pub trait Runner: Sync {
    /// Runs the command and returns its output, whatever its exit code. An error means that it
    /// could not be started, or timed out.
    fn output(&self, command: &Command) -> Result<Output>;

    /// Starts the command and returns its open streams. Its timeout covers the whole exchange.
    fn converse(&self, command: &Command) -> Result<RunningCommand> {
        anyhow::bail!("`{}` cannot be run interactively here", command.line())
    }

    /// The monotonic clock that [`Runner::sleep`] advances. Override both or neither.
    fn now(&self) -> Duration {
        crate::clock::monotonic()
    }

    /// Sleeps for `pause`. An error means that the runner was cancelled.
    fn sleep(&self, pause: Duration) -> Result<()> {
        std::thread::sleep(pause);
        Ok(())
    }

    /// As [`Runner::output`], but a non-zero exit code is an error that quotes the program's
    /// reason.
    fn run(&self, command: &Command) -> Result<Output> {
        let output = self.output(command)?;
        if output.code != 0 {
            anyhow::bail!(
                "`{}` ended with exit code {}: {}",
                command.line(),
                output.code,
                command.error_summary(&output)
            );
        }
        Ok(output)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fake_records_answers_and_checks_the_table() {
        let fake = fake::Fake::default()
            .prints("ethtool -P eth0", "Permanent address")
            .fails("ethtool", 71, "no");
        assert_eq!(
            fake.run(&Command::new("ethtool").args(["-P", "eth0"]))
                .unwrap()
                .stdout,
            "Permanent address"
        );
        assert_eq!(
            fake.output(&Command::new("ethtool").args(["-P", "eth1"]))
                .unwrap()
                .code,
            71
        );
        assert!(fake.run(&Command::new("findmnt").arg("-J")).is_err());
        assert_eq!(fake.lines(), ["ethtool -P eth0", "ethtool -P eth1"]);
    }

    #[test]
    fn a_line_can_be_pasted_into_a_shell() {
        let command = Command::new("/sbin/mkfs.ext3").args(["-L", "it's", "", "/dev/vdb"]);
        assert_eq!(command.line(), r"/sbin/mkfs.ext3 -L 'it'\''s' '' /dev/vdb");
        assert_eq!(command.program(), "mkfs.ext3");
    }
}
