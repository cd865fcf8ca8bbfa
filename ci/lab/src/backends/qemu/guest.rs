//! One virtual server: QEMU under emulation, with its console in a file.

use std::fmt::Write as _;
use std::fs::File;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, mkfifo};
use serde_json::json;

use crate::backends::qemu::cpu_limit::CpuLimit;
use crate::backends::qemu::hardware::{BootMedia, ServerHardware};
use crate::backends::qemu::qmp::QmpClient;
use crate::net::LabNetwork;
use crate::wait;

/// Limit for saving or loading a state: five times the longest that either has taken.
const STATE_TRANSFER_TIMEOUT: Duration = Duration::from_mins(1);

/// The login prompt of getty.
const LOGIN_PROMPT: &str = "login: ";

/// What init says before it starts getty.
const GETTY_FOLLOWS: &str = "INIT: Entering runlevel";

/// How long to wait for a prompt before Enter is pressed to get a new one.
const PROMPT_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// How a server is powered on.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BootSource<'a> {
    /// From the server's disks.
    Disk,
    /// From a medium that comes before the disks in the boot order.
    Media(BootMedia<'a>),
    /// From the network by the first NIC, before the disks, at each boot.
    Network,
    /// From a file with its saved state; the server stays paused until [`QemuGuest::set_running`].
    SavedState(&'a Path),
}

/// A running server. Dropping it kills QEMU, which is like a power cut.
pub(crate) struct QemuGuest<'n> {
    net: &'n LabNetwork,
    taps: Vec<String>,
    qemu: Child,
    keyboard: File,
    directory: PathBuf,
    name: String,
    /// Dropped after QEMU is killed: a control group can only be removed once its process has
    /// ended.
    _cpu_limit: Option<CpuLimit>,
}

impl<'n> QemuGuest<'n> {
    /// Powers a server on.
    pub(crate) fn start(
        net: &'n LabNetwork,
        machine: &ServerHardware,
        boot_source: BootSource<'_>,
        directory: &Path,
    ) -> Result<Self> {
        std::fs::create_dir_all(directory)
            .with_context(|| format!("making {}", directory.display()))?;
        let file = |what: &str| directory.join(format!("{}.{what}", machine.name));
        for old in ["console", "tty.in", "tty.out", "qmp"] {
            crate::cache::remove(&file(old))?;
        }

        let taps: Vec<String> = (0..machine.nics.len())
            .map(|index| format!("{}{index}", machine.name))
            .collect();
        let [first, rest @ ..] = net.command_prefix();
        let mut command = Command::new(first);
        command.args(rest);
        if let Some(slow_motion) = machine.slow_motion {
            command.args(slow_motion.command_prefix()?);
        }
        command.arg("qemu-system-x86_64");
        command.args(machine.qemu_args());

        let keyboard = create_serial_files(&file("tty.in"), &file("tty.out"), &file("console"))?;
        command
            .arg("-chardev")
            .arg(format!("pipe,id=tty,path={}", file("tty").display()));
        command.args([
            "-serial",
            "chardev:tty",
            "-qmp",
            &format!("unix:{},server=on,wait=off", file("qmp").display()),
        ]);
        command.args(match boot_source {
            BootSource::Disk | BootSource::Network => Vec::new(),
            BootSource::Media(medium) => medium.qemu_args(),
            BootSource::SavedState(state) => {
                ["-S", "-incoming", &format!("exec:cat {}", state.display())]
                    .map(str::to_owned)
                    .into()
            }
        });

        for ((index, mac), tap) in machine.nics.iter().enumerate().zip(&taps) {
            net.add_tap(tap)?;
            command.args([
                "-netdev",
                &format!("tap,id=n{index},ifname={tap},script=no,downscript=no"),
            ]);
            // Without its ROM a NIC starts nothing.
            let boot = if matches!(boot_source, BootSource::Network) && index == 0 {
                "bootindex=0"
            } else {
                "romfile="
            };
            command.args([
                "-device",
                &format!("virtio-net-pci,id=nic{index},netdev=n{index},mac={mac},{boot}"),
            ]);
        }
        if taps.is_empty() {
            command.args(["-nic", "none"]);
        }

        let errors = File::create(file("qemu")).context("making QEMU's log")?;
        let mut qemu = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(errors)
            .spawn()
            .context("starting QEMU")?;

        let connected = wait::until(Duration::from_secs(30), || {
            if qemu.try_wait()?.is_some() {
                bail!(
                    "QEMU did not start: {}",
                    std::fs::read_to_string(file("qemu"))
                        .unwrap_or_default()
                        .trim()
                );
            }
            Ok(UnixStream::connect(file("qmp")).ok())
        })?;
        connected.context("QEMU opened no monitor within 30 s")?;
        let share = machine
            .cpu_percent
            .map(|percent| CpuLimit::apply(qemu.id(), percent))
            .transpose()?;

        let directory = directory.to_owned();
        let name = machine.name.clone();
        let guest = Self {
            net,
            taps,
            qemu,
            keyboard,
            directory,
            name,
            _cpu_limit: share,
        };

        if !machine.has_link {
            for nic in 0..machine.nics.len() {
                guest.set_link(nic, false)?;
            }
        }
        Ok(guest)
    }

    /// What the console showed so far, without colours and control characters.
    pub(crate) fn console(&self) -> String {
        let bytes = std::fs::read(self.file("console")).unwrap_or_default();
        strip_control_characters(&String::from_utf8_lossy(&bytes))
    }

    /// Waits until the console shows `text`; past `limit` the error ends with its last lines.
    pub(crate) fn wait_for(&mut self, text: &str, limit: Duration) -> Result<()> {
        self.wait_until(&format!("{text:?} on the console"), limit, |guest| {
            Ok(guest.console().contains(text).then_some(()))
        })
    }

    /// Waits for the login prompt. The agent writes to the same console and may split the prompt;
    /// then Enter makes getty print it again.
    pub(crate) fn wait_for_login(&mut self, limit: Duration) -> Result<()> {
        let mut last_enter = Instant::now();
        self.wait_until(
            &format!("{LOGIN_PROMPT:?} on the console"),
            limit,
            |guest| {
                let console = guest.console();
                if console.contains(LOGIN_PROMPT) {
                    return Ok(Some(()));
                }
                if console.contains(GETTY_FOLLOWS) && last_enter.elapsed() >= PROMPT_RETRY_INTERVAL
                {
                    last_enter = Instant::now();
                    (&guest.keyboard)
                        .write_all(b"\r")
                        .context("pressing Enter")?;
                }
                Ok(None)
            },
        )
    }

    /// Waits until `condition` gives a value. Fails after `limit`, or when QEMU ends or the guest
    /// runs out of memory; the error ends with the last lines of the console.
    pub(crate) fn wait_until<T>(
        &mut self,
        what: &str,
        limit: Duration,
        mut condition: impl FnMut(&Self) -> Result<Option<T>>,
    ) -> Result<T> {
        wait_until_all(std::slice::from_mut(self), what, limit, |guests| {
            condition(&guests[0])
        })
    }

    /// Fails if QEMU has ended or the guest has run out of memory.
    fn ensure_healthy(&mut self, what: &str) -> Result<()> {
        if self.qemu.try_wait()?.is_some() {
            bail!(
                "{}: QEMU ended while the lab waited for {what}\n{}",
                self.name,
                self.console_tail()
            );
        }
        if self.console().contains("Out of memory") {
            bail!(
                "{}: out of memory while the lab waited for {what}\n{}",
                self.name,
                self.console_tail()
            );
        }
        Ok(())
    }

    /// Waits until QEMU ends: the guest has powered off, or has rebooted with the image in the
    /// drive.
    pub(crate) fn wait_for_exit(&mut self, limit: Duration) -> Result<()> {
        if wait::until(limit, || Ok(self.qemu.try_wait()?))?.is_none() {
            let picture = self.screenshot();
            let message = format!(
                "{}: still running after {} s ({picture})\n{}",
                self.name,
                wait::scaled(limit).as_secs(),
                self.console_tail()
            );
            return Err(wait::DeadlineMissed(message).into());
        }
        Ok(())
    }

    /// Types on the console.
    pub(crate) fn send(&mut self, text: &str) -> Result<()> {
        self.keyboard
            .write_all(text.as_bytes())
            .with_context(|| format!("typing on the console of {}", self.name))
    }

    /// Pulls the cable of a NIC, or puts it back. The bridge's port follows, and forgets what was
    /// behind it.
    pub(crate) fn set_link(&self, nic: usize, up: bool) -> Result<()> {
        self.qmp("set_link", &json!({"name": format!("nic{nic}"), "up": up}))?;
        self.net.set_link(&self.taps[nic], up)
    }

    /// Limits each disk to so many operations a second; 0 means no limit. Slow disks make short
    /// stages long enough for a power cut to hit them.
    pub(crate) fn throttle_disks(&self, count: usize, operations: u32) -> Result<()> {
        for index in 0..count {
            let limits = json!({"device": format!("d{index}"), "bps": 0, "bps_rd": 0, "bps_wr": 0,
                "iops": operations, "iops_rd": 0, "iops_wr": 0});
            self.qmp("block_set_io_throttle", &limits)?;
        }
        Ok(())
    }

    /// Runs a QMP command.
    pub(crate) fn qmp(
        &self,
        command: &str,
        arguments: &serde_json::Value,
    ) -> Result<serde_json::Value> {
        QmpClient::connect(&self.file("qmp"))?.run(command, arguments)
    }

    /// The video card's text screen: 25 lines of 80 characters, each followed by a byte for its
    /// colour.
    pub(crate) fn screen(&self) -> Result<String> {
        let memory = self.file("screen");
        self.qmp(
            "pmemsave",
            &json!({"val": 0xb8000, "size": 80 * 25 * 2, "filename": memory}),
        )?;
        let bytes = std::fs::read(&memory).context("reading the screen")?;
        let text: String = bytes
            .iter()
            .step_by(2)
            .map(|byte| char::from(*byte))
            .collect();
        let lines: Vec<String> = (0..25)
            .map(|line| text.chars().skip(line * 80).take(80).collect())
            .collect();
        Ok(lines.join("\n"))
    }

    /// The server's name in files and messages.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The tap devices of the server's NICs.
    pub(crate) fn ports(&self) -> impl Iterator<Item = &str> {
        self.taps.iter().map(String::as_str)
    }

    /// Resumes or pauses the server; the guest does not notice.
    pub(crate) fn set_running(&self, on: bool) -> Result<()> {
        self.qmp(if on { "cont" } else { "stop" }, &json!({}))?;
        Ok(())
    }

    /// Freezes or thaws QEMU itself. Unlike in a pause, the server's clock runs on.
    pub(crate) fn set_hung(&self, hangs: bool) -> Result<()> {
        let signal = if hangs {
            Signal::SIGSTOP
        } else {
            Signal::SIGCONT
        };
        Ok(kill(Pid::from_raw(self.qemu.id().try_into()?), signal)?)
    }

    /// Saves the state of a paused server to a file. The state only fits the disks as they are now,
    /// so the server must not be resumed.
    pub(crate) fn save(&mut self, state: &Path) -> Result<()> {
        self.qmp(
            "migrate-set-parameters",
            &json!({"max-bandwidth": 10_000_000_000_u64}),
        )?;
        self.qmp(
            "migrate",
            &json!({"uri": format!("exec:cat > {}", state.display())}),
        )?;
        self.wait_until("saved state", STATE_TRANSFER_TIMEOUT, |guest| {
            let found = guest.qmp("query-migrate", &json!({}))?;
            match found["status"].as_str() {
                Some("completed") => Ok(Some(())),
                Some("failed" | "cancelled") => {
                    bail!("{}: saving its state failed: {found}", guest.name)
                }
                _ => Ok(None),
            }
        })
    }

    /// Waits until QEMU has loaded the saved state that the server was started from.
    pub(crate) fn wait_until_loaded(&mut self) -> Result<()> {
        self.wait_until("state taken in", STATE_TRANSFER_TIMEOUT, |guest| {
            let found = guest.qmp("query-status", &json!({}))?;
            Ok((found["status"] != "inmigrate").then_some(()))
        })
    }

    fn file(&self, what: &str) -> PathBuf {
        self.directory.join(format!("{}.{what}", self.name))
    }

    fn screenshot(&self) -> String {
        let picture = self.file("png");
        match self.qmp("screendump", &json!({"filename": picture, "format": "png"})) {
            Ok(_) => format!("screen in {}", picture.display()),
            Err(error) => format!("no screenshot: {error:#}"),
        }
    }

    /// The last lines of the console, for an error.
    pub(crate) fn console_tail(&self) -> String {
        let console = self.console();
        let lines: Vec<&str> = console
            .lines()
            .filter(|line| !line.trim().is_empty())
            .collect();
        let mut text = format!("last lines of {}:", self.file("console").display());
        for line in &lines[lines.len().saturating_sub(30)..] {
            let _ = write!(text, "\n  | {line}");
        }
        text
    }
}

/// As [`QemuGuest::wait_until`], for several servers; after `limit` the error ends with the last lines of
/// each.
pub(crate) fn wait_until_all<'n, T>(
    guests: &mut [QemuGuest<'n>],
    what: &str,
    limit: Duration,
    mut condition: impl FnMut(&[QemuGuest<'n>]) -> Result<Option<T>>,
) -> Result<T> {
    let found = wait::until(limit, || {
        if let Some(value) = condition(guests)? {
            return Ok(Some(value));
        }
        guests
            .iter_mut()
            .try_for_each(|guest| guest.ensure_healthy(what))?;
        Ok(None)
    })?;
    if let Some(value) = found {
        return Ok(value);
    }

    let mut message = format!("no {what} within {} s", wait::scaled(limit).as_secs());
    for guest in guests {
        let picture = guest.screenshot();
        let _ = write!(
            message,
            "\n{} ({picture}): {}",
            guest.name,
            guest.console_tail()
        );
    }
    Err(wait::DeadlineMissed(message).into())
}

impl Drop for QemuGuest<'_> {
    fn drop(&mut self) {
        // QEMU may have ended by itself, so errors are expected.
        let _ = self.qemu.kill();
        let _ = self.qemu.wait();
        crate::backends::qemu::slow_motion::clean_up(self.qemu.id());
        for tap in &self.taps {
            if let Err(error) = self.net.remove_port(tap) {
                eprintln!("lab: {error:#}");
            }
        }
    }
}

/// Creates the two files of a serial port, and returns the end to type into. QEMU writes straight to
/// `console`, because its log of a socket repeats each character for which the socket had no room.
fn create_serial_files(input: &Path, output: &Path, console: &Path) -> Result<File> {
    File::create(console).with_context(|| format!("making {}", console.display()))?;
    std::fs::hard_link(console, output).with_context(|| format!("making {}", output.display()))?;
    mkfifo(input, Mode::S_IRWXU).with_context(|| format!("making {}", input.display()))?;

    // Opening a pipe only for writing would wait for QEMU.
    let keyboard = File::options().read(true).write(true).open(input);
    keyboard.with_context(|| format!("opening {}", input.display()))
}

/// Text without escape sequences and control characters, but with its lines.
fn strip_control_characters(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        if c == '\u{1b}' {
            if chars.next_if_eq(&'[').is_some() {
                while chars.next().is_some_and(|c| !c.is_ascii_alphabetic()) {}
            }
        } else if c == '\n' || !c.is_control() {
            out.push(c);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_and_control_characters_are_dropped() {
        assert_eq!(
            strip_control_characters("\u{1b}[33mwarn\u{1b}[0m\r\nnode login: \0LAB[1]"),
            "warn\nnode login: LAB[1]"
        );
    }
}
