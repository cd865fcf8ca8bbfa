//! One server in a container.

use std::cell::{Cell, RefCell};
use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{self, Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_host::runner::{Command, HostRunner, Output, Runner};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::net::Net;
use crate::scenario::install_run;
use crate::{base, cache, wait};

/// What stands before each of its programs, which must reach neither this machine's clock, nor its kernel or devices.
const CONFINED: [&str; 7] = [
    "setpriv",
    "--bounding-set",
    "-sys_time,-mknod,-sys_module,-sys_rawio,-syslog",
    "env",
    "-i",
    "PATH=/usr/sbin:/usr/bin",
    "HOME=/root",
];

/// The files of its two disks.
const DISKS: [&str; 2] = ["system", "data"];

/// A server.
pub struct Server<'n> {
    net: &'n Net,
    number: usize,
    folder: PathBuf,
    /// The parent of its init, while it is on.
    running: RefCell<Option<Child>>,
    is_cable_pulled: Cell<bool>,
    boots: Cell<u32>,
}

impl<'n> Server<'n> {
    /// One with copies of the `disks` in that folder.
    pub(super) fn new(net: &'n Net, number: usize, folder: PathBuf, disks: &Path) -> Result<Self> {
        ["root", "changes"]
            .iter()
            .try_for_each(|name| fs::create_dir_all(folder.join(name)))?;
        DISKS
            .iter()
            .try_for_each(|disk| install_run::copy(&disks.join(disk), &folder.join(disk)))?;
        Ok(Self {
            net,
            number,
            folder,
            running: RefCell::default(),
            is_cable_pulled: Cell::new(false),
            boots: Cell::new(0),
        })
    }

    /// Copies the disks of one that is off into this folder.
    pub(super) fn save(&self, to: &Path) -> Result<()> {
        self.await_disks()?;
        fs::create_dir_all(to)?;
        DISKS
            .iter()
            .try_for_each(|disk| install_run::copy(&self.folder.join(disk), &to.join(disk)))
    }

    /// Waits until the kernel has let go of its disks.
    fn await_disks(&self) -> Result<()> {
        let is_free = |disk| {
            let call = Command::new("losetup")
                .arg("-j")
                .arg(self.folder.join(disk).display().to_string());
            HostRunner::unrestricted()
                .run(&call)
                .is_ok_and(|output| output.stdout.is_empty())
        };
        wait::until(Duration::from_mins(1), || {
            Ok(DISKS.into_iter().all(is_free).then_some(()))
        })?
        .with_context(|| format!("the disks of server {} stay in use", self.number))
    }

    /// Its port of the switch.
    pub fn port(&self) -> String {
        format!("port{}", self.number)
    }

    /// Writes a file of it: at once, or when it is switched on.
    pub fn put(&self, path: &str, mode: u32, content: impl AsRef<[u8]>) -> Result<()> {
        let root = self.init().map_or(self.folder.join("changes"), |init| {
            format!("/proc/{init}/root").into()
        });
        base::put(&root, path, mode, content)
    }

    /// Switches it on.
    pub fn power_on(&self) -> Result<()> {
        self.await_disks()?;
        // The kernel may have removed it already.
        let _ = self.net.untap(&self.port());
        let console = File::options()
            .create(true)
            .append(true)
            .open(self.folder.join("console"))?;
        let child = process::Command::new("setpriv")
            .args([
                "--pdeathsig",
                "KILL",
                "unshare",
                "--net",
                "--mount",
                "--pid",
                "--uts",
                "--ipc",
                "--kill-child",
                "--mount-proc",
            ])
            .args(["bash", "-c", include_str!("boot.sh"), "boot"])
            .arg(&self.folder)
            .args([&self.number.to_string(), self.net.name()])
            .args(CONFINED)
            // Otherwise init mounts the kernel's own /sys over ours, to look for a policy.
            .args(["SELINUX_INIT=YES", "/sbin/init"])
            .stdin(Stdio::null())
            .stdout(console.try_clone()?)
            .stderr(console)
            .spawn()?;
        self.running.replace(Some(child));
        self.boots.set(self.boots.get() + 1);
        wait::until(Duration::from_mins(1), || Ok(self.init()))?
            .with_context(|| format!("it does not boot: {}", self.console()))?;
        if self.is_cable_pulled.get() {
            self.pull_cable()
        } else {
            Ok(())
        }
    }

    /// How often it has booted. A reset is only noticed by [`Self::is_on`].
    pub fn boots(&self) -> u32 {
        self.boots.get()
    }

    /// Takes its link down until [`Self::plug_cable`], also over a reboot.
    pub fn pull_cable(&self) -> Result<()> {
        self.is_cable_pulled.set(true);
        self.update_link()
    }

    /// Brings its link back.
    pub fn plug_cable(&self) -> Result<()> {
        self.is_cable_pulled.set(false);
        self.update_link()
    }

    fn update_link(&self) -> Result<()> {
        let result = self.net.link(&self.port(), !self.is_cable_pulled.get());
        // A server that is off has no port.
        if self.init().is_some() {
            result
        } else {
            Ok(())
        }
    }

    fn first(&self) -> Option<Pid> {
        let parent = self.running.borrow().as_ref()?.id();
        fs::read_to_string(format!("/proc/{parent}/task/{parent}/children"))
            .ok()?
            .trim()
            .parse()
            .ok()
            .map(Pid::from_raw)
    }

    /// Its first process, once that is init: before, it still sees this machine's files.
    fn init(&self) -> Option<Pid> {
        self.first().filter(|first| {
            fs::read_to_string(format!("/proc/{first}/comm")).is_ok_and(|name| name == "init\n")
        })
    }

    /// Cuts its power. What its programs wrote stays, unlike on a real disk.
    pub fn power_off(&self) -> Result<()> {
        if let Some(first) = self.first() {
            let _ = self.net.untap(&self.port());
            kill(first, Signal::SIGKILL)?;
        }
        self.running
            .take()
            .map(|mut child| child.wait())
            .transpose()?;
        Ok(())
    }

    /// Is it on? One that has asked for a reboot, which the kernel tells by SIGHUP, is started again.
    pub fn is_on(&self) -> Result<bool> {
        let ended = self
            .running
            .borrow_mut()
            .as_mut()
            .map(Child::try_wait)
            .transpose()?
            .flatten();
        if let Some(status) = ended {
            self.running.take();
            if status.signal() == Some(Signal::SIGHUP as i32) {
                self.power_on()?;
            }
        }
        Ok(self.running.borrow().is_some())
    }

    /// All that its console has shown.
    pub fn console(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.folder.join("console")).unwrap_or_default())
            .into_owned()
    }

    /// Where the lab finds a file of it, while it is on.
    pub fn path(&self, path: &str) -> Option<PathBuf> {
        self.init()
            .map(|init| format!("/proc/{init}/root{path}").into())
    }

    /// Runs a line in root's shell, whatever its exit code.
    pub fn output(&self, line: &str) -> Result<Output> {
        HostRunner::unrestricted().output(
            &self
                .shell(line)?
                .timeout(wait::here(Duration::from_mins(12))),
        )
    }

    /// Starts a line in root's shell, unless the server is off. All that it prints goes to `output`.
    pub fn spawn(&self, line: &str, output: File) -> Result<Option<Child>> {
        let Ok(shell) = self.shell(line) else {
            return Ok(None);
        };
        let mut command = process::Command::new(shell.program());
        command
            .args(shell.arguments())
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        Ok(Some(command.spawn()?))
    }

    fn shell(&self, line: &str) -> Result<Command> {
        let init = self
            .init()
            .with_context(|| format!("server {} is off", self.number))?
            .to_string();
        let enter = Command::new("nsenter").args([
            "--target", &init, "--net", "--mount", "--pid", "--uts", "--ipc", "--root", "--wd",
        ]);
        Ok(enter.args(CONFINED).args(["bash", "-c", line]))
    }

    /// All that a line prints, which must end with `code` and print each of `parts`.
    pub fn ends(&self, line: &str, code: i32, parts: &[&str]) -> Result<String> {
        let output = self.output(line)?;
        let said = output.stderr + &output.stdout;
        ensure!(
            output.code == code && parts.iter().all(|part| said.contains(part)),
            "server {}: `{line}`: wanted exit code {code} and {parts:?}, found {}:\n{said}",
            self.number,
            output.code
        );
        Ok(said.trim().to_owned())
    }

    /// The same for a line that must succeed.
    pub fn run(&self, line: &str) -> Result<String> {
        self.ends(line, 0, &[])
    }
}

impl Drop for Server<'_> {
    /// Its logs stay.
    fn drop(&mut self) {
        let logs = format!("rdump /var/log {}", self.folder.display());
        let copy = Command::new("debugfs")
            .args(["-c", "-R", &logs])
            .arg(self.folder.join("system").display().to_string());
        let ended = self
            .power_off()
            .and_then(|()| HostRunner::unrestricted().run(&copy));
        if let Err(error) = ended.and_then(|_| {
            DISKS
                .iter()
                .try_for_each(|disk| cache::remove(&self.folder.join(disk)))
        }) {
            eprintln!("lab: {error:#}");
        }
    }
}
