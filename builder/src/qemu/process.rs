//! A running QEMU, with its serial console, its monitor and its errors in files.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_host::files;
use cias_host::qmp;
use cias_host::wait::Wait;
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use serde_json::{Value, json};

use super::escape;
use crate::io::runner;

const START_TIMEOUT: Duration = Duration::from_mins(3);

/// Dropping this kills QEMU.
pub struct QemuProcess {
    child: Child,
    keyboard: File,
    stem: PathBuf,
}

impl QemuProcess {
    /// Runs `command`, and waits for its monitor. The files are named `stem`, with an extension.
    pub fn start(command: &mut Command, stem: &Path) -> Result<Self> {
        let file = |extension| stem.with_added_extension(extension);
        for old in ["console", "tty.in", "tty.out", "qmp"] {
            files::remove(&file(old))?;
        }
        let keyboard = create_serial_files(&file("tty.in"), &file("tty.out"), &file("console"))
            .with_context(|| format!("making {}", file("console").display()))?;

        let escaped = escape(stem.display());
        let child = command
            .args(["-chardev", &format!("pipe,id=tty,path={escaped}.tty")])
            .args(["-serial", "chardev:tty"])
            .args([
                "-chardev",
                &format!("socket,id=qmp,path={escaped}.qmp,server=on,wait=off"),
            ])
            .args(["-qmp", "chardev:qmp"])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(file("qemu")).context("making QEMU's log")?)
            .spawn()
            .context("starting QEMU")?;
        let mut qemu = Self {
            child,
            keyboard,
            stem: stem.to_owned(),
        };

        let has_monitor = Wait::fast(&runner::uninterruptible(), START_TIMEOUT).until(|| {
            ensure!(
                qemu.exit_status()?.is_none(),
                "QEMU did not start: {}",
                qemu.errors()
            );
            // QEMU may abort if a second client connects while it starts, so this one awaits its answer.
            Ok(qmp::run(&file("qmp"), "query-status", &json!({})).is_ok())
        })?;
        ensure!(has_monitor, "QEMU opened no monitor: {}", qemu.errors());
        Ok(qemu)
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// `None` while QEMU runs.
    pub fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        self.child.try_wait().context("waiting for QEMU")
    }

    /// To the guest, this is a power cut.
    pub fn kill(&mut self) {
        // QEMU may have ended by itself, so errors are expected.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    pub fn file(&self, extension: &str) -> PathBuf {
        self.stem.with_added_extension(extension)
    }

    /// What the console showed so far, without colours and control characters.
    pub fn console(&self) -> String {
        let bytes = fs::read(self.file("console")).unwrap_or_default();
        strip_control_characters(&String::from_utf8_lossy(&bytes))
    }

    /// What QEMU itself has printed.
    pub fn errors(&self) -> String {
        let text = fs::read_to_string(self.file("qemu")).unwrap_or_default();
        text.trim().to_owned()
    }

    /// Types on the console.
    pub fn send(&self, text: &str) -> Result<()> {
        (&self.keyboard)
            .write_all(text.as_bytes())
            .with_context(|| format!("typing on {}", self.file("console").display()))
    }

    /// Runs a QMP command.
    pub fn qmp(&self, command: &str, arguments: &Value) -> Result<Value> {
        qmp::run(&self.file("qmp"), command, arguments)
    }

    /// Saves the screen as PNG, and returns the file.
    pub fn screenshot(&self) -> Result<PathBuf> {
        // A QEMU that ends meanwhile must not spoil the last picture.
        let picture = self.file("png");
        let partial = self.file("png.part");
        self.qmp(
            "screendump",
            &json!({"filename": partial.to_string_lossy(), "format": "png"}),
        )?;
        fs::rename(partial, &picture).context("keeping the screenshot")?;
        Ok(picture)
    }
}

impl Drop for QemuProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Creates the two files of a serial port, and returns the end to type into. QEMU writes straight to
/// `console`, because its log of a socket repeats each character for which the socket had no room.
fn create_serial_files(input: &Path, output: &Path, console: &Path) -> Result<File> {
    File::create(console)?;
    fs::hard_link(console, output)?;
    mkfifo(input, Mode::S_IRWXU)?;

    // Opening a pipe only for writing would wait for QEMU.
    Ok(File::options().read(true).write(true).open(input)?)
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
