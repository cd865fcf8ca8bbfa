//! Runs programs, and waits for conditions.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

/// What takes longer than this hangs, even on a slow and busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_mins(2);

/// A place where programs run. They must see the caller's temporary directory.
pub trait Host {
    fn command(&self, program: &str) -> Command;
}

impl<F: Fn(&str) -> Command> Host for F {
    fn command(&self, program: &str) -> Command {
        self(program)
    }
}

/// The standard output of `command`, which must succeed.
pub fn output_of(command: &mut Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("starting {command:?}"))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{command:?} ended with {}: {text}{errors}",
        output.status
    );
    Ok(text)
}

/// Waits for at most two minutes.
pub fn wait_until(what: &str, mut is_reached: impl FnMut() -> bool) -> Result<()> {
    let start = Instant::now();
    while !is_reached() {
        let waited = start.elapsed();
        ensure!(waited < PATIENCE, "waited {PATIENCE:?} for {what}");
        std::thread::sleep(
            (waited / 8).clamp(Duration::from_millis(5), Duration::from_millis(500)),
        );
    }
    Ok(())
}
