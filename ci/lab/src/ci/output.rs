//! Runs a job, and keeps the end of its error output for the summary.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::Duration;

/// How many lines are kept.
const KEPT_LINES: usize = 150;

/// How long the output is still read after the job's end. A process that it has left may hold the
/// pipe for ever.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs `command` and passes its error output on. Returns how it ended, and the last lines of that
/// output.
pub fn run(command: &mut Command) -> io::Result<(ExitStatus, String)> {
    let mut child = command.stderr(Stdio::piped()).spawn()?;
    let errors = child
        .stderr
        .take()
        .ok_or_else(|| io::Error::other("it has no error output"))?;
    let last = Arc::new(Mutex::new(VecDeque::new()));

    let kept = last.clone();
    let (reading, end_of_output) = mpsc::channel::<()>();
    std::thread::spawn(move || {
        for line in BufReader::new(errors).split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line).into_owned();
            eprintln!("{line}");
            let mut kept = kept.lock().unwrap_or_else(PoisonError::into_inner);
            if kept.len() == KEPT_LINES {
                kept.pop_front();
            }
            kept.push_back(line);
        }
        drop(reading);
    });

    let status = child.wait()?;
    // A timeout only means that a leftover process still holds the pipe.
    let _ = end_of_output.recv_timeout(DRAIN_TIMEOUT);
    let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
    Ok((status, last.make_contiguous().join("\n")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_the_error_output_is_kept_with_the_exit_code() {
        let (status, last) = run(Command::new("sh").args(["-c", "seq 200 >&2; exit 3"])).unwrap();
        assert_eq!(status.code(), Some(3));
        assert!(
            last.starts_with("51\n") && last.ends_with("\n200"),
            "{last}"
        );
    }
}
