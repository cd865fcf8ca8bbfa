//! A command that we talk to while it runs.

use std::io::{BufRead, BufReader, Write};
use std::process::Child;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::unistd::Pid;

use super::host::{Event, code, gather, hear_stops, kill, text};
use super::{Cancel, Command, KILL_GRACE, Output};

/// How long a command may take to end once its input is closed.
const GRACE: Duration = Duration::from_secs(5);

/// Ends a command and returns its exit code and standard error.
type End = Box<dyn FnOnce() -> Result<Output> + Send>;

/// A running command with its standard input and output. It is killed with its children when its limit is
/// over or the program is to stop, which ends its output. Dropping this is like [`Dialog::end`].
pub struct Dialog {
    input: Option<Box<dyn Write + Send>>,
    output: Box<dyn BufRead + Send>,
    gone: Cancel,
    end: Option<End>,
}

impl Dialog {
    /// `input` and `output` are the command's; `gone` is requested when it has ended, and `end` ends it.
    pub(super) fn new(
        input: impl Write + Send + 'static,
        output: impl BufRead + Send + 'static,
        gone: Cancel,
        end: impl FnOnce() -> Result<Output> + Send + 'static,
    ) -> Self {
        Self {
            input: Some(Box::new(input)),
            output: Box::new(output),
            gone,
            end: Some(Box::new(end)),
        }
    }

    /// The command's standard input.
    pub fn input(&mut self) -> impl Write {
        self.input.as_mut().map_or_else(
            || Box::new(std::io::sink()) as Box<dyn Write + '_>,
            |input| Box::new(input),
        )
    }

    /// The command's standard output.
    pub fn output(&mut self) -> impl BufRead {
        &mut self.output
    }

    /// Is requested once the command has ended; stops whatever must end with it.
    pub fn gone(&self) -> Cancel {
        self.gone.clone()
    }

    /// Ends the command and returns its exit code and standard error. An error means that it was killed
    /// because its limit was over or the program is to stop.
    pub fn end(mut self) -> Result<Output> {
        self.finish()
    }

    fn finish(&mut self) -> Result<Output> {
        self.input = None;
        self.end
            .take()
            .map_or_else(|| Ok(Output::default()), |end| end())
    }
}

impl Drop for Dialog {
    fn drop(&mut self) {
        // Callers that need the result use `end`.
        let _ = self.finish();
    }
}

/// Starts the conversation with `child`.
pub(super) fn hold(mut child: Child, call: &Command, stop: &Cancel) -> Result<Dialog> {
    let group = Pid::from_raw(i32::try_from(child.id()).context("reading its process id")?);
    let input = child.stdin.take().context("taking its standard input")?;
    let output = child.stdout.take().context("taking its standard output")?;
    let (report, events) = mpsc::channel();
    let stderr = gather(child.stderr.take(), report.clone());
    hear_stops(call, stop, &report);
    let ended = report.clone();
    thread::spawn(move || drop(ended.send(Event::Ended(child.wait()))));
    let line = call.line();
    let limit = call.limit;
    let gone = Cancel::default();
    let tell = gone.clone();
    let guard = thread::spawn(move || {
        let code = guard(group, &events, limit);
        tell.ask();
        code
    });
    Ok(Dialog::new(
        input,
        BufReader::new(output),
        gone,
        move || {
            drop(report.send(Event::EndAsked));
            let code = guard
                .join()
                .map_err(|_| anyhow::anyhow!("the thread beside it panicked"));
            let code = code
                .flatten()
                .with_context(|| format!("running `{line}`"))?;
            Ok(Output {
                code,
                stdout: String::new(),
                stderr: text(&stderr),
            })
        },
    ))
}

/// Waits for the command's end, and kills it if it takes too long or must stop.
fn guard(group: Pid, events: &mpsc::Receiver<Event>, limit: Duration) -> Result<i32> {
    let mut end = Instant::now() + limit;
    let mut is_over = false;
    let mut is_closed = false;
    loop {
        match events.recv_timeout(end.saturating_duration_since(Instant::now())) {
            Ok(Event::Ended(status)) => {
                // Wait for the rest of standard error, but not for ever: a daemon left behind may keep it
                // open.
                while !is_closed
                    && matches!(events.recv_timeout(GRACE), Ok(event) if !matches!(event, Event::StreamClosed))
                {
                }
                return Ok(code(status?));
            }
            Ok(Event::StreamClosed) => is_closed = true,
            Ok(Event::EndAsked) => {
                is_over = true;
                end = end.min(Instant::now() + GRACE);
            }
            Ok(Event::Cancel(why)) => {
                kill(group, events, KILL_GRACE);
                return Err(why);
            }
            Err(_) => {
                kill(group, events, KILL_GRACE);
                anyhow::ensure!(
                    is_over,
                    "it did not end within {} s and was killed",
                    limit.as_secs()
                );
                return Ok(128 + nix::sys::signal::Signal::SIGKILL as i32);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Host, Runner};
    use super::*;
    use crate::outcome::Class;

    fn shell(script: &str) -> Command {
        Command::new("sh").args(["-c", script])
    }

    fn hear(conversation: &mut Dialog) -> String {
        let mut line = String::new();
        conversation.output().read_line(&mut line).unwrap();
        line
    }

    #[test]
    fn what_is_said_is_answered_and_the_end_tells_the_exit_code() {
        let host = Host::unchecked(|_| ());
        let script = "while read word; do echo \"$word?\"; done; echo bye >&2; exit 7";
        let mut conversation = host.converse(&shell(script)).unwrap();
        for word in ["one", "two"] {
            writeln!(conversation.input(), "{word}").unwrap();
            assert_eq!(hear(&mut conversation), format!("{word}?\n"));
        }
        let output = conversation.end().unwrap();
        assert_eq!((output.code, output.complaint().as_str()), (7, "bye"));
    }

    #[test]
    fn a_limit_or_a_stop_ends_it_and_so_its_output() {
        let host = Host::unchecked(|_| ());
        let call = shell("sleep 60").limit(Duration::from_millis(200));
        let mut conversation = host.converse(&call).unwrap();
        assert_eq!(hear(&mut conversation), "");
        assert!(format!("{:#}", conversation.end().unwrap_err()).contains("was killed"));

        let stop = Cancel::default();
        let host = Host::unchecked(|_| ()).stopped_by(&stop);
        let mut conversation = host.converse(&shell("sleep 60")).unwrap();
        stop.ask();
        assert_eq!(hear(&mut conversation), "");
        assert_eq!(
            Class::of(&conversation.end().unwrap_err()),
            Class::Interrupted
        );
        assert_eq!(
            Class::of(&host.sleep(Duration::from_mins(1)).unwrap_err()),
            Class::Interrupted
        );
    }

    #[test]
    fn dropped_it_is_gone() {
        let host = Host::unchecked(|_| ());
        let mut conversation = host.converse(&shell("echo $$; exec cat")).unwrap();
        let pid = hear(&mut conversation);
        drop(conversation);
        assert!(!std::path::Path::new(&format!("/proc/{}", pid.trim())).exists());
    }
}
