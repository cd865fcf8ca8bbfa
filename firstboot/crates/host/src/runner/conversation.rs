//! A command whose standard input and output we use while it runs.

use std::io::{BufRead, BufReader, Write};
use std::process::Child;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::unistd::Pid;

use super::host::{
    CommandEvent, capture, captured_text, exit_code, forward_cancellation, kill_group, report_exit,
    send,
};
use super::{CancelToken, Command, KILL_GRACE, Output};

/// How long a command may take to exit once its input is closed.
const EXIT_GRACE: Duration = Duration::from_secs(5);

/// Ends a command and returns its exit code and standard error.
type EndCommand = Box<dyn FnOnce() -> Result<Output> + Send>;

/// A running command with its standard input and output. On timeout or cancellation it is killed
/// with its children, which ends its output. Dropping it is like [`RunningCommand::end`].
pub struct RunningCommand {
    input: Box<dyn Write + Send>,
    output: Box<dyn BufRead + Send>,
    exited: CancelToken,
    end: Option<EndCommand>,
}

impl RunningCommand {
    /// `exited` is cancelled once the command has exited, and `end` makes it exit.
    pub(super) fn new(
        input: impl Write + Send + 'static,
        output: impl BufRead + Send + 'static,
        exited: CancelToken,
        end: impl FnOnce() -> Result<Output> + Send + 'static,
    ) -> Self {
        Self {
            input: Box::new(input),
            output: Box::new(output),
            exited,
            end: Some(Box::new(end)),
        }
    }

    /// The command's standard input.
    pub fn input(&mut self) -> impl Write {
        &mut self.input
    }

    /// The command's standard output.
    pub fn output(&mut self) -> impl BufRead {
        &mut self.output
    }

    /// A token that is cancelled once the command has exited, to stop whatever depends on it.
    pub fn exit_token(&self) -> CancelToken {
        self.exited.clone()
    }

    /// Closes the command's input and returns its exit code and standard error. An error means that
    /// it was killed by its timeout or by cancellation.
    pub fn end(mut self) -> Result<Output> {
        self.finish()
    }

    fn finish(&mut self) -> Result<Output> {
        // Dropping the pipe closes it.
        self.input = Box::new(std::io::sink());
        self.end
            .take()
            .map_or_else(|| Ok(Output::default()), |end| end())
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        // Callers that need the result use `end`.
        let _ = self.finish();
    }
}

/// Wraps a spawned `child` in a [`RunningCommand`], with a thread that enforces its timeout.
pub(super) fn supervise_child(
    mut child: Child,
    command: &Command,
    stop: &CancelToken,
) -> Result<RunningCommand> {
    let group = Pid::from_raw(i32::try_from(child.id()).context("reading its process id")?);
    let input = child.stdin.take().context("taking its standard input")?;
    let output = child.stdout.take().context("taking its standard output")?;

    let (sender, events) = mpsc::channel();
    let stderr = capture(child.stderr.take(), sender.clone());
    let subscriptions = forward_cancellation(command, stop, &sender);
    report_exit(child, sender.clone());

    let timeout = command.timeout;
    let exited = CancelToken::default();
    let on_exit = exited.clone();
    let supervisor = thread::spawn(move || {
        let exit_code = wait_for_exit(group, &events, timeout);
        drop(subscriptions);
        on_exit.cancel();
        exit_code
    });

    let line = command.line();
    let end = move || {
        send(&sender, CommandEvent::InputClosed);
        let joined = supervisor
            .join()
            .map_err(|_| anyhow::anyhow!("the thread that supervises it panicked"));
        let code = joined
            .flatten()
            .with_context(|| format!("running `{line}`"))?;
        Ok(Output {
            code,
            stdout: String::new(),
            stderr: captured_text(&stderr),
        })
    };
    Ok(RunningCommand::new(
        input,
        BufReader::new(output),
        exited,
        end,
    ))
}

/// Waits for the command to exit, and kills it on timeout or cancellation.
fn wait_for_exit(
    group: Pid,
    events: &mpsc::Receiver<CommandEvent>,
    timeout: Duration,
) -> Result<i32> {
    let mut deadline = Instant::now() + timeout;
    let mut is_input_closed = false;
    let mut is_stderr_closed = false;
    loop {
        match events.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(CommandEvent::Exited(status)) => {
                // Wait for the rest of standard error, but not forever: a daemon left behind may
                // keep it open.
                while !is_stderr_closed {
                    is_stderr_closed = matches!(
                        events.recv_timeout(EXIT_GRACE),
                        Ok(CommandEvent::StreamClosed) | Err(_)
                    );
                }
                return Ok(exit_code(status?));
            }
            Ok(CommandEvent::StreamClosed) => is_stderr_closed = true,
            Ok(CommandEvent::InputClosed) => {
                is_input_closed = true;
                deadline = deadline.min(Instant::now() + EXIT_GRACE);
            }
            Ok(CommandEvent::Cancel(reason)) => {
                kill_group(group, events, KILL_GRACE);
                return Err(reason);
            }
            Err(_) => {
                kill_group(group, events, KILL_GRACE);
                anyhow::ensure!(
                    is_input_closed,
                    "it did not end within {} s and was killed",
                    timeout.as_secs()
                );
                return Ok(128 + nix::sys::signal::Signal::SIGKILL as i32);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::ErrorClass;
    use crate::runner::{HostRunner, Runner};

    fn shell(script: &str) -> Command {
        Command::new("sh").args(["-c", script])
    }

    fn read_line(conversation: &mut RunningCommand) -> String {
        let mut line = String::new();
        conversation.output().read_line(&mut line).unwrap();
        line
    }

    #[test]
    fn input_is_answered_and_ending_returns_the_exit_code() {
        let host = HostRunner::unrestricted();
        let script = "while read word; do echo \"$word?\"; done; echo bye >&2; exit 7";
        let mut conversation = host.converse(&shell(script)).unwrap();
        for text in ["one", "two"] {
            writeln!(conversation.input(), "{text}").unwrap();
            assert_eq!(read_line(&mut conversation), format!("{text}?\n"));
        }
        let output = conversation.end().unwrap();
        assert_eq!((output.code, output.stderr_summary().as_str()), (7, "bye"));
    }

    #[test]
    fn a_timeout_or_cancellation_ends_the_command_and_its_output() {
        let host = HostRunner::unrestricted();
        let command = shell("sleep 60").timeout(Duration::from_millis(200));
        let mut conversation = host.converse(&command).unwrap();
        assert_eq!(read_line(&mut conversation), "");
        assert!(format!("{:#}", conversation.end().unwrap_err()).contains("was killed"));

        let stop = CancelToken::default();
        let host = HostRunner::unrestricted().stopped_by(&stop);
        let mut conversation = host.converse(&shell("sleep 60")).unwrap();
        stop.cancel();
        assert_eq!(read_line(&mut conversation), "");
        assert_eq!(
            ErrorClass::of(&conversation.end().unwrap_err()),
            ErrorClass::Interrupted
        );
        assert_eq!(
            ErrorClass::of(&host.sleep(Duration::from_mins(1)).unwrap_err()),
            ErrorClass::Interrupted
        );
    }

    #[test]
    fn dropping_ends_the_command() {
        let host = HostRunner::unrestricted();
        let mut conversation = host.converse(&shell("echo $$; exec cat")).unwrap();
        let pid = read_line(&mut conversation);
        drop(conversation);
        assert!(!std::path::Path::new(&format!("/proc/{}", pid.trim())).exists());
    }
}
