//! Handles Ctrl-C, SIGTERM and a lost terminal. A running command is killed at once, and the program
//! exits before its next step, so that temporary files are removed. Further signals have no effect.

use super::outcome::{Class, conclude};
use super::runner::Cancel;
use anyhow::{Context, Result};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::io::Read;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, PoisonError};

/// Whether the user wants to stop.
#[derive(Clone, Debug, Default)]
pub struct Interrupt(Cancel);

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

        let stop = Cancel::default();
        let on_signal = stop.clone();
        std::thread::spawn(move || {
            while matches!(receiver.read(&mut [0]), Ok(1..)) {
                on_signal.ask();
            }
        });
        Ok(Self(stop))
    }

    /// A child that is interrupted together with this one, and can also be interrupted alone.
    #[must_use]
    pub fn nested(&self) -> Self {
        let inner = Self::default();
        let stop = inner.0.clone();
        self.0.when_asked(move || stop.ask());
        inner
    }

    /// Fails if the user wants to stop.
    pub fn check(&self) -> Result<()> {
        if self.0.asked() {
            return Err(Class::Interrupted.error("interrupted; nothing was left behind"));
        }
        Ok(())
    }

    /// Runs `work`, during which a signal exits the program at once, even if `work` is blocked. So `work`
    /// must leave nothing behind, wherever it is cut off.
    pub fn at_once<T>(&self, work: impl FnOnce() -> T) -> T {
        let is_finished = Arc::new(Mutex::new(false));
        let interrupt = self.clone();
        let shared_is_finished = Arc::clone(&is_finished);
        self.0.when_asked(move || {
            // Hold the lock until the exit, so that the working thread cannot continue meanwhile.
            let is_finished = shared_is_finished
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            if !*is_finished {
                conclude(interrupt.check());
                std::process::exit(Class::Interrupted as i32);
            }
        });

        let result = work();
        *is_finished.lock().unwrap_or_else(PoisonError::into_inner) = true;
        result
    }

    /// The token that cancels commands.
    pub fn stop(&self) -> &Cancel {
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
    const WAITS: &str = "CIAS_TEST_WAITS";

    #[test]
    fn a_signal_ends_work_at_once_whatever_it_waits_for() {
        if std::env::var_os(WAITS).is_some() {
            Interrupt::install().unwrap().at_once(|| {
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
                .env(WAITS, "yes")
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
        assert_eq!(interrupt.at_once(|| 1), 1);
        interrupt.stop().ask();
        assert_eq!(
            Class::of(&interrupt.check().unwrap_err()),
            Class::Interrupted
        );
    }
}
