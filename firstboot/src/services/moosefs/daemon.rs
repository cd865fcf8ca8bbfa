//! The three daemons. Each is controlled by its own program: the packages' boot scripts start it too early,
//! or not at all.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::fcntl::Flock;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{DATA, shutdown};
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::{Command, Runner};
use crate::host::system::{Sysroot, System};
use crate::host::wait::{await_soon, await_until};
use crate::state::runtime;

/// How long a daemon may take to start or stop: the metadata server reads or writes all its metadata then.
const LIMIT: Duration = Duration::from_mins(10);

/// How long after that `test` may take to show the new state.
const SEEN: Duration = Duration::from_secs(10);

/// The lock for starting or stopping the metadata server. Whether to do so is decided while it is held.
const TURN: &str = "/run/cias/mfsmaster.lock";

/// Waits for the lock for starting or stopping the metadata server.
pub fn master_turn(root: &Sysroot) -> Result<Flock<File>> {
    files::make_folder(&root.path(runtime::FOLDER), 0o755)?;
    files::lock_in_turn(&root.path(TURN))
}

/// The process that writes the log of the metadata server; 1.6.27 has none.
pub fn log_writer(root: &Sysroot) -> Option<Pid> {
    files::holder(&root.path(&format!("{DATA}/.bgwriter.lock")))
}

/// A daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Daemon {
    /// The metadata server.
    Master,
    /// Keeps a copy of the metadata.
    Metalogger,
    /// Stores the chunks.
    Chunkserver,
}

impl Daemon {
    /// Its program.
    pub fn name(self) -> &'static str {
        match self {
            Self::Master => "mfsmaster",
            Self::Metalogger => "mfsmetalogger",
            Self::Chunkserver => "mfschunkserver",
        }
    }

    /// Is its program installed?
    pub fn is_installed(self, root: &Sysroot) -> bool {
        root.has(&format!("/usr/sbin/{}", self.name()))
    }

    fn call(self, arguments: &[&str]) -> Command {
        let call = match self {
            Self::Master => Command::new("mfsmaster"),
            Self::Metalogger => Command::new("mfsmetalogger"),
            Self::Chunkserver => Command::new("mfschunkserver"),
        };
        call.args(arguments.iter().copied()).limit(LIMIT)
    }

    /// Does it run? `test` has opposite exit codes in 1.6.27 and 3.0, but the same output.
    pub fn runs(self, runner: &dyn Runner) -> Result<bool> {
        let output = runner.output(&self.call(&["test"]))?;
        let word = format!("{} pid: ", self.name());
        Ok(output.stdout.contains(&word) || output.stderr.contains(&word))
    }

    /// The process that holds its lock file, found without starting a program.
    pub fn process(self, root: &Sysroot) -> Option<Pid> {
        files::holder(&root.path(&format!("{DATA}/.{}.lock", self.name())))
    }

    /// Ends it by `signal`, and returns as soon as it has ended. Its own `stop` looks only once a second.
    pub fn end_by(self, system: &System, signal: Signal, limit: Duration) -> Result<()> {
        let Some(process) = self.process(&system.root) else {
            return Ok(());
        };
        system
            .log
            .note(&format!("{}: ends by {signal}", self.name()));
        // It may have ended just now.
        let _ = kill(process, signal);
        await_soon(system.runner, limit, || {
            self.process(&system.root).is_none().then_some(())
        })?
        .with_context(|| {
            format!(
                "{} still runs {} s after {signal}",
                self.name(),
                limit.as_secs()
            )
        })
    }

    /// This file exists while the steward has it stopped, and nobody else may start it.
    pub fn held(self) -> String {
        format!("/run/cias/{}-held", self.name())
    }

    /// Runs the daemon's program with `word`. Afterwards the daemon must run or not, as `should_run` says.
    pub fn has_it(self, system: &System, word: &str, should_run: bool) -> Result<()> {
        self.has_it_with(system, &[word], should_run)
    }

    /// The same with several `arguments`.
    pub fn has_it_with(self, system: &System, arguments: &[&str], should_run: bool) -> Result<()> {
        if should_run {
            shutdown::is_wanted(&system.root)?;
        }
        let output = system.runner.output(&self.call(arguments))?;
        let look = || (self.runs(system.runner).ok()? == should_run).then_some(());
        let is_right = await_until(system.runner, SEEN, look)?.is_some();
        // After a failed restart the old process may still run, so that the exit code counts too.
        if is_right && (output.code == 0 || !should_run) {
            return files::remove(&system.root.path(&self.unread()));
        }
        let name = self.name();
        let word = arguments.join(" ");
        let said = output.failure();
        Err(Class::Failed.error(format!(
            "{name}: `{name} {word}` did not succeed (it said: {}), wanted it to {}: /var/log/syslog tells more",
            if said.is_empty() { "no error" } else { &said },
            if should_run { "run" } else { "end" }
        )))
    }

    /// This file exists while the running daemon may not have read its current configuration. A boot removes
    /// it.
    fn unread(self) -> String {
        format!("/run/cias/{}-unread", self.name())
    }

    /// Marks the configuration as unread; called before a file changes.
    pub fn will_be_unread(self, root: &Sysroot) -> Result<()> {
        files::make_folder(&root.path(runtime::FOLDER), 0o755)?;
        files::write(&root.path(&self.unread()), "", 0o644)
    }

    /// The command after which it runs with its current files; nothing if it does already.
    pub fn missing(self, system: &System) -> Result<Option<&'static str>> {
        Ok(
            match (self.runs(system.runner)?, system.root.has(&self.unread())) {
                (false, _) => Some("start").filter(|_| !system.root.has(&self.held())),
                (true, true) => Some("reload"),
                (true, false) => None,
            },
        )
    }

    /// A sentence that describes this command.
    pub fn sentence(self, word: &str) -> String {
        match word {
            "start" => format!("start {}", self.name()),
            _ => format!("have {} read its configuration anew", self.name()),
        }
    }
}
