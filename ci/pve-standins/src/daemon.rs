//! Runs a stand-in in the background: the program starts itself again as the daemon, and waits
//! until the daemon is ready.

use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use crate::args::Args;

const DAEMON_LOG: &str = "/var/log/pve-standins.log";
/// Set for the daemon if the process that started it is waiting.
const PARENT_WAITS_VARIABLE: &str = "PVE_STANDINS_WAITED_FOR";

/// Starts the daemon with `foreground_option` and waits until it is ready. Returns 0 then, or the
/// daemon's exit code if it fails.
pub fn start_in_background(args: &Args, foreground_option: &str) -> Result<u8> {
    let log = OpenOptions::new()
        .create(true)
        .append(true)
        .open(DAEMON_LOG);
    let mut child = Command::new(std::env::current_exe().context("finding the own program")?)
        .arg0(&args.program)
        .arg(foreground_option)
        .args(&args.remaining)
        .env(PARENT_WAITS_VARIABLE, "1")
        .current_dir("/")
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(log.map_or_else(|_| Stdio::null(), Stdio::from))
        .spawn()
        .context("starting the daemon")?;

    let output = child.stdout.take().context("finding the daemon's output")?;
    for line in BufReader::new(output).lines() {
        let line = line.context("waiting for the daemon")?;
        if line == "ready" {
            return Ok(0);
        }
        eprintln!("{line}");
    }

    let code = child.wait().context("waiting for the daemon")?.code();
    Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(255))
}

/// Tells the waiting parent process that the daemon is ready.
pub fn report_ready() {
    send_to_parent("ready");
}

fn send_to_parent(text: &str) {
    let mut output = std::io::stdout();
    // The process that waited may be gone.
    let _ = writeln!(output, "{text}").and_then(|()| output.flush());
}

/// Logs a message of the daemon's startup, and passes it on to the parent process if that waits.
pub fn report(text: &str) {
    if std::env::var_os(PARENT_WAITS_VARIABLE).is_some() {
        send_to_parent(text);
    }
    crate::log(text);
}

/// The signals that stop a daemon.
pub struct StopSignals(UnixStream);

/// Catches SIGTERM and SIGINT from now on.
pub fn catch_stop_signals() -> Result<StopSignals> {
    let (reader, writer) = UnixStream::pair().context("making a pair of sockets")?;
    for signal in [signal_hook::consts::SIGTERM, signal_hook::consts::SIGINT] {
        let end = writer.try_clone().context("copying a socket")?;
        signal_hook::low_level::pipe::register(signal, end).context("catching signals")?;
    }
    Ok(StopSignals(reader))
}

impl StopSignals {
    /// Blocks until one of the signals arrives.
    pub fn wait(mut self) {
        // After an error no signal can be received any more, so the daemon stops as well.
        let _ = self.0.read(&mut [0]);
    }
}
