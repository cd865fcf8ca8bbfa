//! Runs commands on this machine.
#![expect(clippy::disallowed_methods, reason = "the one place for commands")]

use std::ffi::OsStr;
use std::io::{ErrorKind, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ExitStatus, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use super::cancel::CancelSubscription;
use super::table::{self, ProgramSpec};
use super::{CancelToken, Command, Output, Runner, RunningCommand, conversation, unkillable};
use crate::failpoint;
use crate::outcome::ErrorClass;

/// How many bytes of each stream are kept. The rest is read and dropped, so that the command goes
/// on.
pub(crate) const MAX_STREAM_BYTES: usize = 4 << 20;

/// How long to wait for the streams of a command that has exited. Only a daemon that it left behind
/// keeps them open.
const DAEMON_GRACE: Duration = Duration::from_secs(1);

/// Runs commands on this machine and logs each as `op(N)`.
pub struct HostRunner<'a> {
    table: Option<&'a [ProgramSpec]>,
    log: Box<dyn Fn(&str) + Sync + Send + 'a>,
    command_count: AtomicUsize,
    stop: CancelToken,
}

impl<'a> HostRunner<'a> {
    /// A runner for a node, which logs each command at debug level. Commands outside `table` are
    /// errors. Callers get one from `cias_platform::programs`.
    pub fn logged(table: &'a [ProgramSpec]) -> Self {
        Self::with_command_log(table, |line| log::debug!("{line}"))
    }

    /// As [`HostRunner::logged`], for commands that are polled and would flood the log.
    pub fn unlogged(table: &'a [ProgramSpec]) -> Self {
        Self::with_command_log(table, |_| ())
    }

    /// A logging runner for the build machine, where any program may be run.
    pub fn unrestricted() -> Self {
        Self {
            table: None,
            ..Self::logged(&[])
        }
    }

    /// As [`HostRunner::logged`], but the lines about each command's start and end go to `log`.
    pub fn with_command_log(
        table: &'a [ProgramSpec],
        log: impl Fn(&str) + Sync + Send + 'a,
    ) -> Self {
        Self {
            table: Some(table),
            log: Box::new(log),
            command_count: AtomicUsize::new(0),
            stop: CancelToken::default(),
        }
    }

    /// Kills this runner's commands once `stop` is cancelled.
    #[must_use]
    pub fn stopped_by(mut self, stop: &CancelToken) -> Self {
        self.stop = stop.clone();
        self
    }

    /// Checks and logs a command before it starts, and returns its number.
    fn begin(&self, command: &Command) -> Result<usize> {
        if let Some(rows) = self.table {
            table::check_command(rows, command)?;
        }
        let op = self.command_count.fetch_add(1, Ordering::SeqCst) + 1;
        (self.log)(&format!("op({op}) started: {}", command.line()));
        failpoint::hit(&format!("command {} before", command.program()));
        Ok(op)
    }
}

impl Runner for HostRunner<'_> {
    fn output(&self, command: &Command) -> Result<Output> {
        let op = self.begin(command)?;
        let result = execute(command, self.table, &self.stop);
        failpoint::hit(&format!("command {} after", command.program()));

        match &result {
            Ok(output) if output.code == 0 => (self.log)(&format!("op({op}) finished")),
            Ok(output) => {
                (self.log)(&format!(
                    "op({op}) exit code {}: {}",
                    output.code,
                    command.error_summary(output)
                ));
            }
            Err(error) => (self.log)(&format!("op({op}) failed: {error:#}")),
        }
        result
    }

    fn converse(&self, command: &Command) -> Result<RunningCommand> {
        let op = self.begin(command)?;
        let child = spawn(command, self.table, Stdio::piped());
        failpoint::hit(&format!("command {} after", command.program()));
        let conversation =
            child.and_then(|child| conversation::supervise_child(child, command, &self.stop));

        if let Err(error) = &conversation {
            (self.log)(&format!("op({op}) failed: {error:#}"));
        }
        conversation
    }

    fn sleep(&self, pause: Duration) -> Result<()> {
        if self.stop.sleep(pause) {
            Err(interrupted())
        } else {
            Ok(())
        }
    }
}

/// The error of a command that was killed because the program is stopping.
pub(super) fn interrupted() -> anyhow::Error {
    ErrorClass::Interrupted.error("it was interrupted")
}

/// The error of a command that was killed by [`Command::cancelled_by`].
pub(super) fn cancelled_because(reason: &str) -> anyhow::Error {
    anyhow::anyhow!("it was killed, because {reason}")
}

fn execute(command: &Command, rows: Option<&[ProgramSpec]>, stop: &CancelToken) -> Result<Output> {
    let stdin = if command.stdin.is_some() {
        Stdio::piped()
    } else {
        Stdio::null()
    };
    let context = || format!("running `{}`", command.line());
    unkillable::wait_for_turn(command, stop).with_context(context)?;
    let child = spawn(command, rows, stdin)?;
    collect_output(child, command, stop).with_context(context)
}

/// The environment variable in which `cias-builder` may get the text of a secrets file.
pub const SECRETS_VARIABLE: &str = "CIAS_SECRETS";

/// A process that does not inherit [`SECRETS_VARIABLE`], for the programs that no [`Runner`] can
/// start.
pub fn process_without_secrets(program: impl AsRef<OsStr>) -> std::process::Command {
    let mut process = std::process::Command::new(program);
    process.env_remove(SECRETS_VARIABLE);
    process
}

fn spawn(command: &Command, rows: Option<&[ProgramSpec]>, stdin: Stdio) -> Result<Child> {
    let mut process = process_without_secrets(&command.program);
    process
        .args(&command.args)
        .envs(command.env.iter().map(|(name, value)| (name, value)))
        .env("LC_ALL", "C")
        // A process group of its own lets the command be killed with all its children.
        .process_group(0)
        .stdin(stdin)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    if let Some(directory) = command.working_dir {
        process.current_dir(directory);
    }

    process
        .spawn()
        .map_err(|error| spawn_error(command, rows, &error))
}

fn spawn_error(
    command: &Command,
    rows: Option<&[ProgramSpec]>,
    error: &std::io::Error,
) -> anyhow::Error {
    if error.kind() == std::io::ErrorKind::NotFound {
        let package = rows
            .and_then(|rows| rows.iter().find(|row| row.program == command.program()))
            .map_or(String::new(), |row| {
                format!("; install the package {}", row.package)
            });
        return ErrorClass::MissingTool.error(format!(
            "the program {} is not installed{package}",
            command.program
        ));
    }
    anyhow::anyhow!("starting `{}`: {error}", command.line())
}

/// What the threads that serve a command report.
pub(super) enum CommandEvent {
    Exited(std::io::Result<ExitStatus>),
    StreamClosed,
    /// The command must be killed, for this reason.
    Cancel(anyhow::Error),
    /// Our side has closed a [`RunningCommand`].
    InputClosed,
}

/// Nobody receives the event if the caller has already returned, which is harmless.
pub(super) fn send(sender: &mpsc::Sender<CommandEvent>, event: CommandEvent) {
    let _ = sender.send(event);
}

pub(super) fn report_exit(mut child: Child, sender: mpsc::Sender<CommandEvent>) {
    thread::spawn(move || send(&sender, CommandEvent::Exited(child.wait())));
}

/// Feeds the command and collects its streams until it exits. The threads are not joined, because a
/// daemon that the command left behind may hold the streams open forever.
fn collect_output(mut child: Child, command: &Command, stop: &CancelToken) -> Result<Output> {
    let group = Pid::from_raw(i32::try_from(child.id()).context("reading its process id")?);
    let (sender, events) = mpsc::channel();

    if let (Some(mut pipe), Some(bytes)) = (child.stdin.take(), command.stdin.clone()) {
        thread::spawn(move || {
            // A command need not read all its input; its exit code decides.
            let _ = pipe.write_all(&bytes);
        });
    }

    let stdout = capture(child.stdout.take(), sender.clone());
    let stderr = capture(child.stderr.take(), sender.clone());
    let _subscriptions = forward_cancellation(command, stop, &sender);
    report_exit(child, sender);

    let deadline = Instant::now() + command.timeout;
    let mut open_streams = 2;
    let status = loop {
        match events.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(CommandEvent::Exited(status)) => break status?,
            Ok(CommandEvent::StreamClosed) => open_streams -= 1,
            Ok(CommandEvent::Cancel(reason)) => {
                kill_group(group, &events, command.grace);
                return Err(reason);
            }
            Ok(CommandEvent::InputClosed) => {}
            Err(_) => {
                if !kill_group(group, &events, command.grace) {
                    unkillable::remember(command, events);
                }
                anyhow::bail!(
                    "it did not end within {} s and was killed",
                    command.timeout.as_secs()
                );
            }
        }
    };

    while open_streams > 0 && events.recv_timeout(DAEMON_GRACE).is_ok() {
        open_streams -= 1;
    }
    Ok(Output {
        code: exit_code(status),
        stdout: captured_text(&stdout),
        stderr: captured_text(&stderr),
    })
}

/// Sends [`CommandEvent::Cancel`] when `stop` or the token of [`Command::cancelled_by`] is
/// cancelled, until the result is dropped.
pub(super) fn forward_cancellation(
    command: &Command,
    stop: &CancelToken,
    sender: &mpsc::Sender<CommandEvent>,
) -> Vec<CancelSubscription> {
    let forward = |token: &CancelToken, reason: anyhow::Error| {
        let sender = sender.clone();
        token.subscribe(move || send(&sender, CommandEvent::Cancel(reason)))
    };

    let mut subscriptions = vec![forward(stop, interrupted())];
    if let Some((token, reason)) = &command.cancellation {
        subscriptions.push(forward(token, cancelled_because(reason)));
    }
    subscriptions
}

/// The exit code as a shell reports it.
pub(super) fn exit_code(status: ExitStatus) -> i32 {
    status
        .code()
        .or(status.signal().map(|signal| 128 + signal))
        .unwrap_or(-1)
}

/// What has been captured so far.
pub(super) fn captured_text(captured: &Mutex<Vec<u8>>) -> String {
    let bytes = captured.lock().unwrap_or_else(PoisonError::into_inner);
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Kills a command with its children and waits for its exit, so that it writes nothing afterwards.
/// Returns whether it has exited.
pub(super) fn kill_group(
    group: Pid,
    events: &mpsc::Receiver<CommandEvent>,
    grace: Duration,
) -> bool {
    // The group may have exited at this very moment.
    let _ = killpg(group, Signal::SIGKILL);
    let deadline = Instant::now() + grace;
    while let Ok(event) = events.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
        if matches!(event, CommandEvent::Exited(_)) {
            return true;
        }
    }
    false
}

/// Keeps the first [`MAX_STREAM_BYTES`] bytes of a stream and drops the rest, so that the command
/// goes on.
pub(super) fn capture(
    mut stream: Option<impl Read + Send + 'static>,
    sender: mpsc::Sender<CommandEvent>,
) -> Arc<Mutex<Vec<u8>>> {
    let captured = Arc::new(Mutex::new(Vec::new()));
    let buffer = Arc::clone(&captured);
    thread::spawn(move || {
        let mut chunk = [0; 8192];
        while let Some(stream) = stream.as_mut() {
            match stream.read(&mut chunk) {
                Ok(0) => break,
                Ok(count) => {
                    let mut buffer = buffer.lock().unwrap_or_else(PoisonError::into_inner);
                    let capacity = MAX_STREAM_BYTES - buffer.len();
                    buffer.extend_from_slice(&chunk[..count.min(capacity)]);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => break,
            }
        }
        send(&sender, CommandEvent::StreamClosed);
    });
    captured
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::assert_fails;

    #[test]
    fn keeps_both_streams_and_feeds_standard_input() {
        let call = Command::new("sh")
            .args(["-c", "cat; echo two >&2; exit 7"])
            .stdin("one");
        let output = HostRunner::unrestricted().output(&call).unwrap();
        assert_eq!(
            output,
            Output {
                code: 7,
                stdout: "one".into(),
                stderr: "two\n".into()
            }
        );
    }

    #[test]
    fn an_exit_code_is_an_error_with_the_end_of_standard_error() {
        let error = HostRunner::unrestricted()
            .run(&Command::new("sh").args(["-c", "echo no such disk >&2; exit 3"]))
            .unwrap_err();
        assert_eq!(
            error.to_string(),
            "`sh -c 'echo no such disk >&2; exit 3'` ended with exit code 3: no such disk"
        );
    }

    #[test]
    fn a_hanging_command_is_killed_with_its_children() {
        let start = Instant::now();
        let call = Command::new("sh")
            .args(["-c", "sleep 60 & wait"])
            .timeout(Duration::from_millis(200));
        let error = HostRunner::unrestricted().run(&call).unwrap_err();
        assert!(format!("{error:#}").contains("was killed"), "{error:#}");
        assert!(start.elapsed() < Duration::from_secs(30));
    }

    #[test]
    fn a_cancelled_command_is_killed_with_its_children() {
        let stop = CancelToken::default();
        let host = HostRunner::unrestricted().stopped_by(&stop);
        let directory = tempfile::tempdir().unwrap();
        let fifo = directory.path().join("pid");
        assert!(
            std::process::Command::new("mkfifo")
                .arg(&fifo)
                .status()
                .unwrap()
                .success()
        );
        let line = format!("sh -c 'echo $$ >{}; sleep 60' & wait", fifo.display());
        let call = Command::new("sh").args(["-c", &line]);
        let child = thread::scope(|scope| {
            let running = scope.spawn(|| host.output(&call).unwrap_err());
            let child: i32 = std::fs::read_to_string(&fifo)
                .unwrap()
                .trim()
                .parse()
                .unwrap();
            stop.cancel();
            assert_eq!(
                ErrorClass::of(&running.join().unwrap()),
                ErrorClass::Interrupted
            );
            child
        });
        // Only the end of the command itself was awaited; its children may take a moment longer.
        let deadline = Instant::now() + Duration::from_secs(30);
        let state = || std::fs::read_to_string(format!("/proc/{child}/stat")).unwrap_or_default();
        while !(state().is_empty() || state().contains(") Z ")) {
            assert!(Instant::now() < deadline, "{}", state());
            thread::yield_now();
        }
        assert_eq!(
            ErrorClass::of(&host.output(&Command::new("true")).unwrap_err()),
            ErrorClass::Interrupted
        );
    }

    #[test]
    fn a_command_ends_with_the_conversation_that_it_belongs_to() {
        let host = HostRunner::unrestricted();
        let conversation = host
            .converse(&Command::new("sh").args(["-c", "read word; exit 3"]))
            .unwrap();
        let call = Command::new("sleep")
            .arg("60")
            .cancelled_by(conversation.exit_token(), "nobody listens");
        thread::scope(|scope| {
            let running = scope.spawn(|| host.output(&call).unwrap_err());
            assert_eq!(conversation.end().unwrap().code, 3);
            let error = running.join().unwrap();
            assert_eq!(ErrorClass::of(&error), ErrorClass::Failed);
            assert!(
                format!("{error:#}").contains("`sleep 60`: it was killed, because nobody listens"),
                "{error:#}"
            );
        });
        assert!(host.output(&call).is_err());
    }

    #[test]
    fn a_daemon_left_behind_does_not_hold_the_call_up() {
        let start = Instant::now();
        let call = Command::new("sh").args(["-c", "echo started; sleep 20 & echo $! >&2"]);
        let output = HostRunner::unrestricted().run(&call).unwrap();
        assert_eq!(output.stdout, "started\n");
        assert!(start.elapsed() < Duration::from_secs(15));
        let daemon = Pid::from_raw(output.stderr_summary().parse().unwrap());
        nix::sys::signal::kill(daemon, Signal::SIGKILL).unwrap();
    }

    #[test]
    fn a_missing_program_has_its_own_class() {
        assert_fails(
            HostRunner::unrestricted().run(&Command::new("/nowhere/at-all")),
            ErrorClass::MissingTool,
            "",
        );
    }

    #[test]
    fn a_call_outside_the_table_is_not_run() {
        let error = HostRunner::logged(&[])
            .run(&Command::new("lsblk").arg("--json"))
            .unwrap_err();
        assert!(error.to_string().contains("lsblk"), "{error:#}");
    }
}
