//! Starts and stops the three `MooseFS` daemons. Each is controlled through its own program,
//! because the packages' init scripts start it too early or not at all.

use std::fs::File;
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::fcntl::Flock;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::DATA;
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::{Command, Runner};
use crate::host::system::{Sysroot, System};
use crate::host::wait::Wait;
use crate::state::runtime;

/// How long a daemon may take to start or stop. The metadata server loads or saves all metadata in
/// that time.
const LIMIT: Duration = Duration::from_mins(10);

/// How long after a start or stop the daemon's `test` command may take to show the new state.
const SEEN: Duration = Duration::from_secs(10);

/// The lock for starting or stopping the metadata server. Hold it while deciding whether to do so.
const TURN: &str = "/run/cias/mfsmaster.lock";

/// This file exists while all services are stopped on purpose. A boot or the start of any daemon
/// removes it.
const ENDED: &str = "/run/cias/services-ended";

/// Records that all services are being stopped on purpose, so that nothing restarts them.
pub(super) fn mark_services_stopped(root: &Sysroot) -> Result<()> {
    files::write(&root.path(ENDED), "", 0o644)
}

/// Whether all services were stopped on purpose, and none has been started since.
pub fn were_ended(root: &Sysroot) -> bool {
    root.has(ENDED)
}

/// Waits for the lock for starting or stopping the metadata server.
pub fn master_turn(root: &Sysroot) -> Result<Flock<File>> {
    files::make_folder(&root.path(runtime::FOLDER), 0o755)?;
    files::lock_in_turn(&root.path(TURN))
}

/// The process that writes the log of the metadata server; 1.6.27 has none.
pub fn log_writer(root: &Sysroot) -> Option<Pid> {
    files::holder(&root.path(&format!("{DATA}/.bgwriter.lock")))
}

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
    /// The name of the daemon's program.
    pub fn name(self) -> &'static str {
        match self {
            Self::Master => "mfsmaster",
            Self::Metalogger => "mfsmetalogger",
            Self::Chunkserver => "mfschunkserver",
        }
    }

    pub fn is_installed(self, root: &Sysroot) -> bool {
        root.has(&format!("/usr/sbin/{}", self.name()))
    }

    fn call(self, arguments: &[&str]) -> Command {
        let command = match self {
            Self::Master => Command::new("mfsmaster"),
            Self::Metalogger => Command::new("mfsmetalogger"),
            Self::Chunkserver => Command::new("mfschunkserver"),
        };
        command.args(arguments.iter().copied()).limit(LIMIT)
    }

    /// Whether the daemon is running. `test` has opposite exit codes in 1.6.27 and 3.0, but the
    /// same output.
    pub fn runs(self, runner: &dyn Runner) -> Result<bool> {
        let output = runner.output(&self.call(&["test"]))?;
        let pid_prefix = format!("{} pid: ", self.name());
        Ok(output.stdout.contains(&pid_prefix) || output.stderr.contains(&pid_prefix))
    }

    /// The process that holds the daemon's lock file. Runs no program.
    pub fn process(self, root: &Sysroot) -> Option<Pid> {
        files::holder(&root.path(&format!("{DATA}/.{}.lock", self.name())))
    }

    /// Sends `signal` to the daemon and returns as soon as it has exited. The daemon's own `stop`
    /// command is slower, because it polls only once a second.
    pub fn end_by(self, system: &System, signal: Signal, limit: Duration) -> Result<()> {
        let Some(process) = self.process(&system.root) else {
            return Ok(());
        };

        log::debug!("{}: ends by {signal}", self.name());
        // The process may have exited just now. The wait below reports any other failure.
        let _ = kill(process, signal);

        let has_exited =
            Wait::fast(system.runner, limit).until(|| Ok(self.process(&system.root).is_none()))?;
        ensure!(
            has_exited,
            "{} still runs {} s after {signal}",
            self.name(),
            limit.as_secs()
        );
        Ok(())
    }

    /// The path of a marker that exists while the failover manager keeps the daemon stopped. Nobody
    /// else may start it then.
    pub fn held(self) -> String {
        format!("/run/cias/{}-held", self.name())
    }

    /// Starts the daemon and waits until it is running.
    pub fn start(self, system: &System) -> Result<()> {
        self.has_it(system, "start", true)
    }

    /// Stops the daemon and waits until it has exited.
    pub fn stop(self, system: &System) -> Result<()> {
        self.has_it(system, "stop", false)
    }

    /// Runs the daemon's program with `action`, and checks that the daemon then runs or not, as
    /// `should_run` says.
    pub fn has_it(self, system: &System, action: &str, should_run: bool) -> Result<()> {
        self.has_it_with(system, &[action], should_run)
    }

    /// Like [`Self::has_it`], with several `arguments`.
    pub fn has_it_with(self, system: &System, arguments: &[&str], should_run: bool) -> Result<()> {
        if should_run {
            files::remove(&system.root.path(ENDED))?;
        }

        let output = system.runner.output(&self.call(arguments))?;
        // A failure of `test` itself is retried until the timeout.
        let is_in_wanted_state = || {
            self.runs(system.runner)
                .is_ok_and(|is_running| is_running == should_run)
        };
        let reached_state = Wait::new(system.runner, SEEN).until(|| Ok(is_in_wanted_state()))?;

        // After a failed restart the old process may still be running, so the exit code counts too.
        if reached_state && (output.code == 0 || !should_run) {
            return files::remove(&system.root.path(&self.unread()));
        }

        let name = self.name();
        let action = arguments.join(" ");
        let stderr = output.failure();
        Err(Class::Failed.error(format!(
            "{name}: `{name} {action}` did not succeed (it said: {}), wanted it to {}: \
             /var/log/syslog tells more",
            if stderr.is_empty() {
                "no error"
            } else {
                &stderr
            },
            if should_run { "run" } else { "end" }
        )))
    }

    /// The path of a marker that exists while the running daemon may not have read its current
    /// configuration. A boot removes it.
    fn unread(self) -> String {
        format!("/run/cias/{}-unread", self.name())
    }

    /// Records that the daemon needs a reload. Call this before changing one of its files.
    pub fn will_be_unread(self, root: &Sysroot) -> Result<()> {
        files::make_folder(&root.path(runtime::FOLDER), 0o755)?;
        files::write(&root.path(&self.unread()), "", 0o644)
    }

    /// The action, `start` or `reload`, that would have the daemon run with its current
    /// configuration.
    pub fn missing(self, system: &System) -> Result<Option<&'static str>> {
        let root = &system.root;
        if self.runs(system.runner)? {
            return Ok(root.has(&self.unread()).then_some("reload"));
        }
        if root.has(&self.held()) {
            return Ok(None);
        }
        Ok(Some("start"))
    }

    /// Describes an action from [`Self::missing`] for a step's plan.
    pub fn sentence(self, action: &str) -> String {
        match action {
            "start" => format!("start {}", self.name()),
            _ => format!("have {} read its configuration again", self.name()),
        }
    }
}
