//! Starts a server as a set of Linux namespaces, and runs commands in it.
//!
//! The rack and the soak both use this launcher. Each brings its own boot script, which sets up
//! the mounts and then acts as init or starts it.

use std::fs::{self, File};
use std::path::Path;
use std::process::{self, Child, ChildStdin, ExitStatus};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::runner::{Command, HostRunner};
use cias_host::wait::Wait;
use nix::unistd::Pid;

/// A stand-in for the hardware watchdog, which the boot scripts run as `watchdog`.
pub(crate) const WATCHDOG_SCRIPT: &str = include_str!("watchdog.sh");

/// The namespaces that every container has, as options of `unshare` and `nsenter`.
const COMMON_NAMESPACES: [&str; 4] = ["--net", "--mount", "--pid", "--uts"];

/// How one kind of container is booted and entered.
pub(crate) struct ContainerKind {
    /// The shell that runs the boot script.
    pub(crate) shell: &'static str,
    /// The text of the script that becomes the first process.
    pub(crate) boot_script: &'static str,
    /// The container is a whole system, with its own root directory and IPC namespace.
    pub(crate) is_whole_system: bool,
}

impl ContainerKind {
    fn namespaces(&self) -> Vec<&'static str> {
        let mut namespaces = COMMON_NAMESPACES.to_vec();
        if self.is_whole_system {
            namespaces.push("--ipc");
        }
        namespaces
    }

    /// The command that boots a container and appends its output to the file `console`. The caller
    /// adds the arguments of the boot script. The container dies with the lab.
    pub(crate) fn boot_command(&self, console: &Path) -> Result<process::Command> {
        let console = File::options().create(true).append(true).open(console)?;

        let mut command = process::Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL", "unshare"])
            .args(self.namespaces())
            .args(["--kill-child", "--mount-proc"])
            .args([self.shell, "-c", self.boot_script, "boot"])
            .stdout(console.try_clone()?)
            .stderr(console);
        Ok(command)
    }

    /// The command that enters the container of `first_process`. The caller adds the program to
    /// run.
    pub(crate) fn enter_command(&self, first_process: Pid) -> Command {
        let command = Command::new("nsenter")
            .args(["--target", &first_process.to_string()])
            .args(self.namespaces());

        if self.is_whole_system {
            command.args(["--root", "--wd"])
        } else {
            command
        }
    }
}

/// A process and its descendants. For a container's first process, that leaves out the commands that
/// have entered it. These must not get SIGSTOP: `nsenter` would stop too, and never reap them.
pub(crate) fn process_tree(process: Pid) -> Vec<Pid> {
    let mut tree = vec![process];
    let Ok(threads) = fs::read_dir(format!("/proc/{process}/task")) else {
        return tree;
    };
    for thread in threads.flatten() {
        let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        for child in children.split_whitespace().flat_map(str::parse) {
            tree.extend(process_tree(Pid::from_raw(child)));
        }
    }
    tree
}

/// A container that has been started. It ends with its first process.
pub(crate) struct Container {
    /// The parent of the first process, which ends with it.
    unshare: Child,
}

impl Container {
    /// Runs a command from [`ContainerKind::boot_command`].
    pub(crate) fn start(boot_command: &mut process::Command) -> Result<Self> {
        let unshare = boot_command.spawn().context("starting unshare")?;
        Ok(Self { unshare })
    }

    /// The host's id of the first process. `None` before it has been forked and after it has ended.
    pub(crate) fn first_process(&self) -> Option<Pid> {
        let parent = self.unshare.id();
        let children = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).ok()?;
        children.trim().parse().ok().map(Pid::from_raw)
    }

    /// The boot script's standard input, if the boot command has piped it.
    pub(crate) fn take_stdin(&mut self) -> Option<ChildStdin> {
        self.unshare.stdin.take()
    }

    /// How the first process has ended; `None` while it runs.
    pub(crate) fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.unshare.try_wait()?)
    }

    /// Whether the first process ends within this time.
    pub(crate) fn exits_within(&mut self, limit: Duration) -> Result<bool> {
        let host = HostRunner::unrestricted();
        Wait::fast(&host, limit).until(|| Ok(self.exit_status()?.is_some()))
    }

    /// Waits until the first process has ended.
    pub(crate) fn wait_for_exit(mut self) -> Result<()> {
        self.unshare.wait()?;
        Ok(())
    }
}
