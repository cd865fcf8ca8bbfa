//! Handles Ctrl-C, SIGTERM and a lost terminal. A running command is killed at once, and the
//! program exits before its next step, so that temporary files are removed. Further signals have no
//! effect.

use std::io::Read;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::outcome::{ErrorClass, report_and_exit_code};
use super::runner::CancelToken;

/// Whether the user wants to stop.
#[derive(Clone, Debug, Default)]
pub struct Interrupt(CancelToken);

impl Interrupt {
    /// Installs the signal handlers.
    pub fn install() -> Result<Self> {
        let installing = "installing a signal handler";
        let (mut receiver, sender) = UnixStream::pair().context(installing)?;
        for signal in [SIGHUP, SIGINT, SIGTERM] {
            // `nohup` starts us with SIGHUP ignored; keep it that way.
            if signal == SIGHUP && is_ignored(signal) {
                continue;
            }
            let sender = sender.try_clone().context(installing)?;
            signal_hook::low_level::pipe::register(signal, sender).context(installing)?;
        }

        let stop = CancelToken::default();
        let on_signal = stop.clone();
        std::thread::spawn(move || {
            while matches!(receiver.read(&mut [0]), Ok(1..)) {
                on_signal.cancel();
            }
        });
        Ok(Self(stop))
    }

    /// A child that is interrupted together with this one, and can also be interrupted alone.
    #[must_use]
    pub fn nested(&self) -> Self {
        let inner = Self::default();
        let stop = inner.0.clone();
        self.0.on_cancel(move || stop.cancel());
        inner
    }

    /// Fails if the user wants to stop.
    pub fn check(&self) -> Result<()> {
        if self.0.is_cancelled() {
            return Err(ErrorClass::Interrupted.error("interrupted; nothing was left behind"));
        }
        Ok(())
    }

    /// Runs `work`, during which a signal exits the program at once, even if `work` is blocked. So
    /// `work` must leave nothing behind, wherever it is cut off.
    pub fn exit_on_signal_during<T>(&self, work: impl FnOnce() -> T) -> T {
        let is_finished = Arc::new(Mutex::new(false));
        let interrupt = self.clone();
        let shared_is_finished = Arc::clone(&is_finished);
        self.0.on_cancel(move || {
            // Hold the lock until the exit, so that the working thread cannot continue meanwhile.
            let is_finished = shared_is_finished
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            if !*is_finished {
                let _ = report_and_exit_code(interrupt.check());
                std::process::exit(ErrorClass::Interrupted as i32);
            }
        });

        let result = work();
        *is_finished.lock().unwrap_or_else(PoisonError::into_inner) = true;
        result
    }

    /// The token that cancels commands.
    pub fn cancel_token(&self) -> &CancelToken {
        &self.0
    }
}

/// Whether this process was started with `signal` ignored. Source: proc(5), `SigIgn`.
fn is_ignored(signal: i32) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .unwrap_or_default();
    (mask >> (signal - 1)) & 1 == 1
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    use nix::sys::signal::{Signal, kill};
    use nix::unistd::Pid;

    use super::*;

    /// Set when this test has started itself again, as the program to interrupt.
    const CHILD_MARKER: &str = "CIAS_TEST_WAITS";

    #[test]
    fn a_signal_ends_work_at_once_whatever_it_waits_for() {
        if std::env::var_os(CHILD_MARKER).is_some() {
            Interrupt::install().unwrap().exit_on_signal_during(|| {
                println!("\nwaiting");
                loop {
                    std::thread::park();
                }
            });
        }

        let test_name = std::thread::current().name().unwrap().to_owned();
        for signal in [Signal::SIGINT, Signal::SIGTERM] {
            let mut child = Command::new(std::env::current_exe().unwrap())
                .args(["--exact", "--nocapture", &test_name])
                .env(CHILD_MARKER, "yes")
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let mut lines = BufReader::new(child.stdout.take().unwrap())
                .lines()
                .map(Result::unwrap);
            assert!(lines.any(|line| line == "waiting"));
            kill(Pid::from_raw(i32::try_from(child.id()).unwrap()), signal).unwrap();
            assert_eq!(child.wait().unwrap().code(), Some(130), "{signal}");
        }
    }

    #[test]
    fn work_that_is_over_is_not_ended_by_a_later_signal() {
        let interrupt = Interrupt::default();
        assert_eq!(interrupt.exit_on_signal_during(|| 1), 1);
        interrupt.cancel_token().cancel();
        assert_eq!(
            ErrorClass::of(&interrupt.check().unwrap_err()),
            ErrorClass::Interrupted
        );
    }
}
