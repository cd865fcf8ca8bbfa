//! One virtual server: QEMU under emulation, with its console in a file.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use cias_builder::qemu::QemuProcess;
use serde_json::json;

use crate::backends::qemu::hardware::{BootMedia, ServerHardware};
use crate::net::LabNetwork;
use crate::wait;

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
}

/// A running server. Dropping it kills QEMU, which is like a power cut.
pub(crate) struct QemuGuest<'n> {
    net: &'n LabNetwork,
    taps: Vec<String>,
    qemu: QemuProcess,
    name: String,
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

        let mut args = machine.qemu_args();
        match boot_source {
            BootSource::Disk | BootSource::Network => {}
            BootSource::Media(media) => {
                args.add_media(media);
                args.end_at_reboot();
            }
        }

        for ((index, mac), tap) in machine.nics.iter().enumerate().zip(&taps) {
            net.add_tap(tap)?;
            // Without its ROM a NIC starts nothing.
            let boot = if matches!(boot_source, BootSource::Network) && index == 0 {
                "bootindex=0"
            } else {
                "romfile="
            };
            let backend = format!("tap,ifname={tap},script=no,downscript=no");
            args.add_nic(index, &backend, &format!("virtio-net-pci,mac={mac},{boot}"));
        }
        if taps.is_empty() {
            args.add("-nic", "none");
        }

        let qemu = QemuProcess::start(command.args(args.0), &directory.join(&machine.name))?;
        let name = machine.name.clone();
        let guest = Self {
            net,
            taps,
            qemu,
            name,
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
        self.qemu.console()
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
                    guest.qemu.send("\r")?;
                }
                Ok(None)
            },
        )
    }

    /// Waits until `condition` gives a value. Fails after `limit`, or when QEMU ends or the guest
    /// panics or runs out of memory; the error ends with the last lines of the console.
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

    /// Fails if QEMU has ended or the guest has panicked or run out of memory.
    fn ensure_healthy(&mut self, what: &str) -> Result<()> {
        if self.qemu.exit_status()?.is_some() {
            bail!(
                "{}: QEMU ended while the lab waited for {what}\n{}",
                self.name,
                self.console_tail()
            );
        }
        let console = self.console();
        let fatal_messages = ["Out of memory", "Kernel panic"];
        if let Some(message) = fatal_messages.iter().find(|it| console.contains(*it)) {
            bail!(
                "{}: \"{message}\" while the lab waited for {what}\n{}",
                self.name,
                self.console_tail()
            );
        }
        Ok(())
    }

    /// Waits until QEMU ends: the guest has powered off, or has rebooted with the image in the
    /// drive.
    pub(crate) fn wait_for_exit(&mut self, limit: Duration) -> Result<()> {
        if wait::until(limit, || self.qemu.exit_status())?.is_none() {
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
        self.qemu.send(text)
    }

    /// Pulls the cable of a NIC, or puts it back. The bridge's port follows, and forgets what was
    /// behind it.
    pub(crate) fn set_link(&self, nic: usize, up: bool) -> Result<()> {
        self.qmp("set_link", &json!({"name": format!("nic{nic}"), "up": up}))?;
        self.net.set_link(&self.taps[nic], up)
    }

    /// Runs a QMP command.
    pub(crate) fn qmp(
        &self,
        command: &str,
        arguments: &serde_json::Value,
    ) -> Result<serde_json::Value> {
        self.qemu.qmp(command, arguments)
    }

    /// The video card's text screen: 25 lines of 80 characters, each followed by a byte for its
    /// colour.
    pub(crate) fn screen(&self) -> Result<String> {
        let memory = self.qemu.file("screen");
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

    /// The tap devices of the server's NICs.
    pub(crate) fn ports(&self) -> impl Iterator<Item = &str> {
        self.taps.iter().map(String::as_str)
    }

    fn screenshot(&self) -> String {
        match self.qemu.screenshot() {
            Ok(picture) => format!("screen in {}", picture.display()),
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
        let mut text = format!("last lines of {}:", self.qemu.file("console").display());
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
        self.qemu.kill();
        crate::backends::qemu::slow_motion::clean_up(self.qemu.id());
        for tap in &self.taps {
            if let Err(error) = self.net.remove_port(tap) {
                eprintln!("lab: {error:#}");
            }
        }
    }
}
