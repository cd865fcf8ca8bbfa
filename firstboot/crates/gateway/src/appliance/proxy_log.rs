//! Writes the proxy's log, and rotates it. `haproxy` can only send its lines to a socket, and the
//! image's syslog daemon has neither rotation nor a file for each program.

use std::fs::File;
use std::io::Write;
use std::net::UdpSocket;
use std::os::unix::fs::OpenOptionsExt;
use std::thread;

use anyhow::{Context, Result};
use cias_host::system::Sysroot;
use cias_host::text::escape_invisible;

use super::{PROXY_LOG_ADDRESS, rotate_log};

const PROXY_LOG: &str = "/var/log/cias-proxy.log";

/// The log is rotated once it has this size.
const MAX_LOG_BYTES: u64 = 10 << 20;

/// The longest line that `haproxy` is configured to send.
const MAX_LINE_BYTES: usize = 2048;

/// Starts a thread that writes the log for as long as the program runs.
pub(super) fn spawn_writer(root: &Sysroot) -> Result<()> {
    let socket = UdpSocket::bind(PROXY_LOG_ADDRESS)
        .with_context(|| format!("listening on {PROXY_LOG_ADDRESS}"))?;
    let root = root.clone();

    thread::Builder::new().spawn(move || {
        // A full disk would otherwise be reported for every request.
        let mut is_failing = false;
        loop {
            let result = receive_line(&socket).and_then(|line| append(&root, &line));
            if let Err(error) = &result
                && !is_failing
            {
                log::warn!("gateway: writing {PROXY_LOG}: {error:#}");
            }
            is_failing = result.is_err();
        }
    })?;
    Ok(())
}

/// Waits for the next message, and returns it as one line with the time in front.
fn receive_line(socket: &UdpSocket) -> Result<String> {
    let mut message = [0; MAX_LINE_BYTES];
    let length = socket.recv(&mut message)?;

    let time = cias_host::clock::timestamp();
    let text = String::from_utf8_lossy(&message[..length]);
    Ok(format!("{time} {}\n", escape_invisible(text.trim_end())))
}

/// Opens the log for each line, so that anybody may remove or empty it.
#[expect(
    clippy::disallowed_methods,
    reason = "a log is appended to, and is not worth a sync for each line"
)]
fn append(root: &Sysroot, line: &str) -> Result<()> {
    let mut log = File::options()
        .append(true)
        .create(true)
        .mode(0o640)
        .open(root.path(PROXY_LOG))?;
    log.write_all(line.as_bytes())?;

    if log.metadata()?.len() >= MAX_LOG_BYTES {
        rotate_log(root, PROXY_LOG)?;
    }
    Ok(())
}
