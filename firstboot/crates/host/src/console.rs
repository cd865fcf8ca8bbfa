//! The server's physical consoles: VGA and serial, at the same time.
//!
//! The installer's own output goes to a console that nobody sees, so these are opened by name.
#![expect(
    clippy::disallowed_methods,
    reason = "terminals are devices, and the shell is interactive"
)]

use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::termios::{FlushArg, SetArg, Termios, cfmakeraw, tcflush, tcgetattr, tcsetattr};

use super::outcome::ErrorClass;
use super::text;

struct Terminal {
    file: File,
    /// The settings to restore.
    settings: Termios,
}

/// All working terminals. Without any, output is dropped and no key is ever read.
pub struct Console {
    terminals: Vec<Terminal>,
}

impl Console {
    /// Opens the visible virtual terminal, the first serial port and each `console=` on the
    /// kernel's command line, if they exist. `devices` is `/dev` outside tests.
    pub fn open(devices: &Path, kernel_command_line: &str) -> Self {
        let mut names = vec!["tty0", "ttyS0"];
        let consoles = kernel_command_line
            .split_whitespace()
            .filter_map(|word| word.strip_prefix("console="));
        for name in consoles.filter_map(|value| value.split(',').next()) {
            if !names.contains(&name) && name.starts_with("tty") {
                names.push(name);
            }
        }

        Self {
            terminals: names
                .iter()
                .filter_map(|name| open_terminal(&devices.join(name)))
                .collect(),
        }
    }

    /// Prints one or more lines on every terminal.
    pub fn print(&self, text: &str) {
        self.write(&format!("{}\n", text::lines(text)));
    }

    /// Adds the carriage returns that a terminal in raw mode does not add itself.
    fn write(&self, text: &str) {
        let text = text.replace('\n', "\r\n");
        for terminal in &self.terminals {
            // A terminal that takes no more output must not stop the installation.
            let _ = (&terminal.file).write_all(text.as_bytes());
        }
    }

    /// Waits for a key on any terminal and returns the terminal's index and the key.
    pub fn read_key(&mut self, timeout: Duration) -> Result<Option<(usize, u8)>> {
        let deadline = Instant::now() + timeout;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            // Rounded up, since a timeout of 0 ms would make this loop spin.
            let poll_timeout = PollTimeout::try_from(remaining.as_millis().saturating_add(1))
                .unwrap_or(PollTimeout::MAX);

            let mut polled: Vec<PollFd> = self
                .terminals
                .iter()
                .map(|terminal| PollFd::new(terminal.file.as_fd(), PollFlags::POLLIN))
                .collect();
            match poll(&mut polled, poll_timeout) {
                Ok(_) | Err(nix::errno::Errno::EINTR) => {}
                Err(error) => return Err(error).context("waiting for a key"),
            }

            let ready: Vec<bool> = polled
                .iter()
                .map(|fd| fd.revents().is_some_and(|events| !events.is_empty()))
                .collect();
            for (index, _) in ready.iter().enumerate().filter(|(_, ready)| **ready).rev() {
                let mut byte = [0];
                match (&self.terminals[index].file).read(&mut byte) {
                    Ok(1) => return Ok(Some((index, byte[0]))),
                    Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
                    // The terminal hung up, and would stay ready forever.
                    _ => {
                        self.terminals.remove(index);
                    }
                }
            }

            if Instant::now() >= deadline {
                return Ok(None);
            }
        }
    }

    /// Counts down with `text` in front. Any key stops it with [`ErrorClass::Interrupted`].
    pub fn countdown(&mut self, text: &str, seconds: u16) -> Result<()> {
        self.countdown_with(text, seconds, |_| Ok(None))
    }

    /// As [`Self::countdown`], beside other work whose error also stops it. `work_left` describes
    /// that work until it is done. If it outlasts the seconds, keys count until its end.
    pub fn countdown_with(
        &mut self,
        text: &str,
        seconds: u16,
        work_left: impl FnMut(&Self) -> Result<Option<String>>,
    ) -> Result<()> {
        self.set_raw_mode(true);
        for terminal in &self.terminals {
            // Keys that were pressed before the countdown must not stop it.
            let _ = tcflush(&terminal.file, FlushArg::TCIFLUSH);
        }

        let result = self.run_countdown(text, seconds, work_left);

        self.set_raw_mode(false);
        self.write("\n");
        result
    }

    fn run_countdown(
        &mut self,
        text: &str,
        seconds: u16,
        mut work_left: impl FnMut(&Self) -> Result<Option<String>>,
    ) -> Result<()> {
        for remaining in (1..=seconds).rev() {
            work_left(self)?;
            self.write(&format!("\r{} {remaining:>3} s ", text::line(text)));
            self.fail_at_key(Duration::from_secs(1))?;
        }

        let mut line_start = "\n";
        while let Some(work) = work_left(self)? {
            self.write(&format!("{line_start}{} ", text::line(&work)));
            line_start = "\r";
            self.fail_at_key(Duration::from_millis(500))?;
        }
        Ok(())
    }

    fn fail_at_key(&mut self, timeout: Duration) -> Result<()> {
        if self.read_key(timeout)?.is_some() {
            return Err(ErrorClass::Interrupted
                .error("a key was pressed during the countdown: nothing was written"));
        }
        Ok(())
    }

    /// Offers a shell on each terminal until someone presses `r`.
    pub fn offer_shell(&mut self) -> Result<()> {
        loop {
            self.print(
                "Press Enter for a shell, or r to give up and go on (Proxmox's script then reboots).",
            );
            self.set_raw_mode(true);
            let key = self.read_key(Duration::from_hours(24));
            self.set_raw_mode(false);

            match key? {
                Some((_, b'r')) => return Ok(()),
                Some((at, b'\r' | b'\n')) => run_shell(&self.terminals[at].file)?,
                // Without a usable terminal, the server waits here until somebody resets it.
                _ => {}
            }
        }
    }

    /// Switches to single keys without echo, or back to the original settings.
    fn set_raw_mode(&self, raw: bool) {
        for terminal in &self.terminals {
            let mut settings = terminal.settings.clone();
            if raw {
                cfmakeraw(&mut settings);
            }
            // A terminal that refuses the settings only echoes the keys.
            let _ = tcsetattr(&terminal.file, SetArg::TCSANOW, &settings);
        }
    }
}

/// Opens a terminal. A serial port without hardware opens but has no settings, and is skipped. The
/// file is non-blocking, so that modem or flow control cannot stall the installation.
fn open_terminal(path: &Path) -> Option<Terminal> {
    let flags = OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(flags.bits())
        .open(path)
        .ok()?;
    let settings = tcgetattr(&file).ok()?;
    Some(Terminal { file, settings })
}

/// Bypasses the runner, because the shell is interactive.
fn run_shell(terminal: &File) -> Result<()> {
    let name = nix::unistd::ttyname(terminal).context("finding the terminal's name")?;
    let open = || {
        OpenOptions::new()
            .read(true)
            .write(true)
            .open(&name)
            .context("opening the terminal")
    };
    process::Command::new("/bin/bash")
        .arg("-l")
        .stdin(open()?)
        .stdout(open()?)
        .stderr(open()?)
        .status()
        .context("starting /bin/bash")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;

    use nix::pty::openpty;

    use super::*;
    use crate::testing::assert_fails;

    fn pty_console() -> (OwnedFd, Console) {
        let pty = openpty(None, None).unwrap();
        let path = nix::unistd::ttyname(&pty.slave).unwrap();
        (
            pty.master,
            Console {
                terminals: vec![open_terminal(&path).unwrap()],
            },
        )
    }

    fn read_output(master: &OwnedFd) -> String {
        let mut bytes = [0; 4096];
        let count = nix::unistd::read(master, &mut bytes).unwrap();
        String::from_utf8_lossy(&bytes[..count]).into_owned()
    }

    #[test]
    fn the_countdown_shows_its_text_and_a_key_stops_it() {
        let (master, mut console) = pty_console();
        let presser = master.try_clone().unwrap();
        let waiting = std::thread::spawn(move || console.countdown("erasing /dev/sdx in", 60));
        assert!(read_output(&master).contains("erasing /dev/sdx in  60 s"));
        nix::unistd::write(&presser, b"\x03").unwrap();
        assert_fails(waiting.join().unwrap(), ErrorClass::Interrupted, "");
    }

    #[test]
    fn a_key_stops_a_countdown_that_waits_for_other_work() {
        let (master, mut console) = pty_console();
        let work_left = |_: &Console| Ok(Some("checking".to_owned()));
        let waiting = std::thread::spawn(move || console.countdown_with("x", 0, work_left));
        assert!(read_output(&master).contains("checking"));
        nix::unistd::write(&master, b"q").unwrap();
        assert_fails(waiting.join().unwrap(), ErrorClass::Interrupted, "");
    }

    #[test]
    fn an_untouched_countdown_ends_after_its_seconds() {
        let (_master, mut console) = pty_console();
        let start = Instant::now();
        console.countdown("x", 1).unwrap();
        assert!(start.elapsed() >= Duration::from_secs(1));
        console.countdown("x", 0).unwrap();
    }

    #[test]
    fn a_terminal_that_hangs_up_is_dropped_and_the_time_still_passes() {
        let (master, mut console) = pty_console();
        drop(master);
        // A child of another test may have inherited the master, which delays the hangup.
        let hangup = PollFd::new(console.terminals[0].file.as_fd(), PollFlags::POLLHUP);
        assert_eq!(poll(&mut [hangup], 60_000_u16), Ok(1));

        assert_eq!(console.read_key(Duration::from_millis(50)).unwrap(), None);
        assert!(console.terminals.is_empty());
    }

    #[test]
    fn a_device_that_is_not_a_terminal_is_skipped() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("tty0"), "").unwrap();
        assert!(
            Console::open(directory.path(), "console=ttyS1,115200n8 quiet")
                .terminals
                .is_empty()
        );
    }

    #[test]
    fn a_shell_is_offered_until_r_is_pressed() {
        let (master, mut console) = pty_console();
        // Stay in raw mode between the prompts, so that no key is held back for a line end.
        cfmakeraw(&mut console.terminals[0].settings);
        console.set_raw_mode(false);
        let offering = std::thread::spawn(move || console.offer_shell());

        for key in [b"x", b"R", b"r"] {
            let mut prompt = String::new();
            while !prompt.ends_with('\n') {
                prompt += &read_output(&master);
            }
            assert!(prompt.starts_with("Press Enter for a shell"), "{prompt}");
            assert!(!offering.is_finished());
            nix::unistd::write(&master, key).unwrap();
        }
        offering.join().unwrap().unwrap();
    }
}
