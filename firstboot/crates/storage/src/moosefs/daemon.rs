//! Starts and stops the three `MooseFS` daemons. Each is controlled through its own program,
//! because the packages' init scripts start it too early or not at all.

use std::fs::File;
use std::time::Duration;

use anyhow::{Result, ensure};
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, Runner};
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_host::{files, startup};
use cias_platform::init;
use cias_state::runtime;
use nix::fcntl::Flock;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{MFS_DATA_DIR, old_copies, quiet_stop};

/// How long a daemon may take to start or stop. The metadata server loads or saves all metadata in
/// that time.
const START_STOP_TIMEOUT: Duration = Duration::from_mins(10);

/// How long after a start or stop the daemon's `test` command may take to show the new state.
const STATE_CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// This file exists while all services are stopped on purpose. A boot or the start of a daemon
/// that is not held removes it.
const SERVICES_STOPPED_MARKER: &str = "/run/cias/services-ended";

/// Waits for the lock `path` in `/run/cias`, which may not exist yet.
pub(crate) fn lock_in_run_dir(root: &Sysroot, path: &str) -> Result<Flock<File>> {
    files::create_dir(&root.path(runtime::RUN_DIR), 0o755)?;
    files::lock_blocking(&root.path(path))
}

/// Writes the file `path` in `/run/cias`, which may not exist yet.
pub(super) fn write_marker(root: &Sysroot, path: &str, text: &str) -> Result<()> {
    files::create_dir(&root.path(runtime::RUN_DIR), 0o755)?;
    files::write(&root.path(path), text, 0o644)
}

/// Records that all services are being stopped on purpose, so that nothing restarts them.
pub(super) fn mark_services_stopped(root: &Sysroot) -> Result<()> {
    files::write(&root.path(SERVICES_STOPPED_MARKER), "", 0o644)
}

/// Records that the services may run again.
pub(super) fn mark_services_resumed(root: &Sysroot) -> Result<()> {
    files::remove(&root.path(SERVICES_STOPPED_MARKER))
}

/// Whether all services were stopped on purpose, and none has been started since.
pub fn services_were_stopped(root: &Sysroot) -> bool {
    root.exists(SERVICES_STOPPED_MARKER)
}

/// Waits for the lock for starting or stopping the metadata server. Hold it while deciding whether
/// to do so.
pub fn lock_metadata_server(root: &Sysroot) -> Result<Flock<File>> {
    MfsDaemon::Master.lock(root)
}

/// The process that writes the log of the metadata server; 1.6.27 has none.
pub fn log_writer_pid(root: &Sysroot) -> Option<Pid> {
    files::lock_holder(&root.path(&format!("{MFS_DATA_DIR}/.bgwriter.lock")))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MfsDaemon {
    /// The metadata server.
    Master,
    /// Keeps a copy of the metadata.
    Metalogger,
    /// Stores the chunks.
    Chunkserver,
}

impl MfsDaemon {
    /// The name of the daemon's program.
    pub fn name(self) -> &'static str {
        match self {
            Self::Master => "mfsmaster",
            Self::Metalogger => "mfsmetalogger",
            Self::Chunkserver => "mfschunkserver",
        }
    }

    pub fn is_installed(self, root: &Sysroot) -> bool {
        root.exists(&format!("/usr/sbin/{}", self.name()))
    }

    fn command(self, arguments: &[&str]) -> Command {
        let command = match self {
            Self::Master => Command::new("mfsmaster"),
            Self::Metalogger => Command::new("mfsmetalogger"),
            Self::Chunkserver => Command::new("mfschunkserver"),
        };
        command
            .args(arguments.iter().copied())
            .timeout(START_STOP_TIMEOUT)
    }

    /// Whether the daemon is running. `test` has opposite exit codes in 1.6.27 and 3.0, but the
    /// same output.
    pub(crate) fn is_running(self, runner: &dyn Runner) -> Result<bool> {
        let output = runner.output(&self.command(&["test"]))?;
        let pid_prefix = format!("{} pid: ", self.name());
        Ok(output.stdout.contains(&pid_prefix) || output.stderr.contains(&pid_prefix))
    }

    /// The process that holds the daemon's lock file. Runs no program.
    pub fn pid(self, root: &Sysroot) -> Option<Pid> {
        files::lock_holder(&root.path(&format!("{MFS_DATA_DIR}/.{}.lock", self.name())))
    }

    /// Whether the daemon runs a program that has been replaced since.
    pub fn is_outdated(self, root: &Sysroot) -> bool {
        self.pid(root)
            .is_some_and(|pid| startup::is_target_deleted(&root.path(&format!("/proc/{pid}/exe"))))
    }

    /// The names of this node's outdated daemons.
    pub fn outdated_names(root: &Sysroot) -> Vec<&'static str> {
        [Self::Master, Self::Metalogger, Self::Chunkserver]
            .into_iter()
            .filter(|daemon| daemon.is_outdated(root))
            .map(Self::name)
            .collect()
    }

    /// Sends `signal` to the daemon and returns as soon as it has exited. The daemon's own `stop`
    /// command is slower, because it polls only once a second.
    pub fn stop_with_signal(
        self,
        system: &System,
        signal: Signal,
        timeout: Duration,
    ) -> Result<()> {
        let Some(pid) = self.pid(&system.root) else {
            return Ok(());
        };

        log::debug!("{}: ends by {signal}", self.name());
        // The process may have exited just now. The wait below reports any other failure.
        let _ = kill(pid, signal);

        let has_exited =
            Wait::fast(system.runner, timeout).until(|| Ok(self.pid(&system.root).is_none()))?;
        ensure!(
            has_exited,
            "{} still runs {} s after {signal}",
            self.name(),
            timeout.as_secs()
        );
        Ok(())
    }

    /// The path of a marker that exists while the failover manager keeps the daemon stopped. Nobody
    /// else may start it then.
    pub fn hold_marker(self) -> String {
        format!("/run/cias/{}-held", self.name())
    }

    /// Waits until no other process of ours starts this daemon. At boot, the steps and the failover
    /// manager both do.
    fn lock(self, root: &Sysroot) -> Result<Flock<File>> {
        lock_in_run_dir(root, &format!("/run/cias/{}.lock", self.name()))
    }

    /// Creates the [`Self::hold_marker`], after any start that is under way.
    pub fn hold(self, root: &Sysroot) -> Result<()> {
        let _lock = self.lock(root)?;
        files::write(&root.path(&self.hold_marker()), "", 0o644)
    }

    /// Runs `action`, which is `start`, `restart` or `reload`, unless another process has made it
    /// pointless meanwhile by holding or starting the daemon.
    pub fn control_unless_held(self, system: &System, action: &str) -> Result<()> {
        let root = &system.root;
        let _lock = self.lock(root)?;
        let is_started = action == "start" && self.pid(root).is_some();
        if is_started || root.exists(&self.hold_marker()) {
            return Ok(());
        }
        self.control(system, action, true)
    }

    /// Starts the daemon, even if it is held, and waits until it is running.
    pub fn start(self, system: &System) -> Result<()> {
        self.control(system, "start", true)
    }

    /// Stops the daemon and waits until it has exited.
    pub fn stop(self, system: &System) -> Result<()> {
        if self == Self::Chunkserver {
            quiet_stop::request_if_needed(system)?;
        }
        self.control(system, "stop", false)
    }

    /// Runs the daemon's program with `action`, and checks that the daemon then runs or not, as
    /// `should_run` says.
    pub(crate) fn control(self, system: &System, action: &str, should_run: bool) -> Result<()> {
        self.control_with_args(system, &[action], should_run)
    }

    /// Like [`Self::control`], with several `arguments`.
    pub fn control_with_args(
        self,
        system: &System,
        arguments: &[&str],
        should_run: bool,
    ) -> Result<()> {
        // The failover manager holds and restarts the metalogger of a node that shuts down, too.
        if should_run && !system.root.exists(&self.hold_marker()) {
            mark_services_resumed(&system.root)?;
        }

        if self == Self::Chunkserver && should_run && self.pid(&system.root).is_none() {
            old_copies::remove_recorded(&system.root);
        }

        let mut command = self.command(arguments);
        if matches!(arguments, [.., "start" | "restart"]) {
            command = init::detached(&system.root, self.name(), command);
        }
        let output = system.runner.output(&command)?;
        // A failure of `test` itself is retried until the timeout.
        let is_in_wanted_state = || {
            self.is_running(system.runner)
                .is_ok_and(|is_running| is_running == should_run)
        };
        let reached_state =
            Wait::new(system.runner, STATE_CHANGE_TIMEOUT).until(|| Ok(is_in_wanted_state()))?;

        // After a failed restart the old process may still be running, so the exit code counts too.
        if reached_state && (output.code == 0 || !should_run) {
            return files::remove(&system.root.path(&self.reload_marker()));
        }

        let name = self.name();
        let action = arguments.join(" ");
        let stderr = output.failure();
        Err(ErrorClass::Failed.error(format!(
            "{name}: `{name} {action}` did not succeed (it said: {}): {} shows more",
            if stderr.is_empty() {
                "no error"
            } else {
                &stderr
            },
            init::program_log_advice(&system.root, name)
        )))
    }

    /// The path of a marker that exists while the running daemon may not have read its current
    /// configuration. A boot removes it.
    fn reload_marker(self) -> String {
        format!("/run/cias/{}-unread", self.name())
    }

    /// Records that the daemon needs a reload. Call this before changing one of its files.
    pub(crate) fn mark_needs_reload(self, root: &Sysroot) -> Result<()> {
        write_marker(root, &self.reload_marker(), "")
    }

    /// Whether the daemon runs, and may not have read its current configuration. Runs no program.
    pub(super) fn needs_reload(self, root: &Sysroot) -> bool {
        self.pid(root).is_some() && root.exists(&self.reload_marker())
    }

    /// The action, `start` or `reload`, that would have the daemon run with its current
    /// configuration.
    pub fn pending_action(self, system: &System) -> Result<Option<&'static str>> {
        let root = &system.root;
        // A hold may begin or end while the daemon's program answers.
        let was_held = root.exists(&self.hold_marker());
        let is_running = self.is_running(system.runner)?;
        if was_held || root.exists(&self.hold_marker()) {
            return Ok(None);
        }
        if is_running {
            return Ok(root.exists(&self.reload_marker()).then_some("reload"));
        }
        Ok(Some("start"))
    }

    /// Describes an action from [`Self::pending_action`] for a step's plan.
    pub(crate) fn describe_action(self, action: &str) -> String {
        match action {
            "start" => format!("start {}", self.name()),
            _ => format!("have {} read its configuration again", self.name()),
        }
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::{Fake, Pve9Fake};

    use super::*;

    #[test]
    fn the_restart_of_a_held_metalogger_does_not_call_off_a_shutdown() {
        for is_held in [true, false] {
            let tree = Tree::from_text("/run/cias/\n");
            let fake = Fake::default().prints("mfsmetalogger test", "mfsmetalogger pid: 7\n");
            let system = fake.on(tree.root());
            mark_services_stopped(&system.root).unwrap();
            if is_held {
                MfsDaemon::Metalogger.hold(&system.root).unwrap();
            }

            MfsDaemon::Metalogger.start(&system).unwrap();
            assert_eq!(services_were_stopped(&system.root), is_held);
        }
    }

    #[test]
    fn a_start_that_was_planned_before_a_hold_is_left_to_the_holder() {
        let tree = Tree::from_text("/run/cias/\n");
        let daemon = MfsDaemon::Metalogger;
        for action in ["start", "restart", "reload"] {
            let fake = Fake::default().prints("mfsmetalogger test", "mfsmetalogger pid: 7\n");
            let system = fake.on(tree.root());

            daemon.hold(&system.root).unwrap();
            daemon.control_unless_held(&system, action).unwrap();
            assert_eq!(fake.lines(), [""; 0]);

            files::remove(&system.root.path(&daemon.hold_marker())).unwrap();
            daemon.control_unless_held(&system, action).unwrap();
            assert_eq!(fake.lines()[0], format!("mfsmetalogger {action}"));
        }
    }

    #[test]
    fn under_systemd_each_start_gets_a_unit_of_its_own() {
        let tree = Tree::from_text("/run/cias/\n");
        cias_platform::testing::mark_as_pve9(&tree.root());

        for (arguments, is_detached) in [
            (&["start"][..], true),
            (&["-a", "start"], true),
            (&["reload"], false),
        ] {
            let fake = Pve9Fake::default().prints("mfsmaster test", "mfsmaster pid: 7\n");
            MfsDaemon::Master
                .control_with_args(&fake.on(tree.root()), arguments, true)
                .unwrap();

            let line = &fake.lines()[0];
            assert!(line.ends_with(&format!("mfsmaster {}", arguments.join(" "))));
            assert_eq!(
                line.contains("--unit=cias-mfsmaster-"),
                is_detached,
                "{line}"
            );
        }
    }
}
