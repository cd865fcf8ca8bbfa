//! A stand-in for `watchdog-mux`, and the locks that it guards. Read in the source.
//!
//! Unlike the real one it never opens /dev/watchdog, whose 10 s a busy lab would miss. It resets the
//! node itself.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result};

use super::scaled;
use crate::etc_pve;
use crate::host::Host;
use crate::pve9::lock;

const SOCKET: &str = "/run/watchdog-mux.sock";
/// A directory that exists while the watchdog has a client.
const ACTIVE_MARKER: &str = "/run/watchdog-mux.active";
const CLIENT_TIMEOUT: Duration = Duration::from_mins(1);
/// The real daemon also looks at its clients once a second.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A client that sends this byte last may go.
const MAGIC_CLOSE: u8 = b'V';

pub fn run_multiplexer(host: &Host) -> Result<u8> {
    // An earlier process may have left the socket behind.
    let _ = fs::remove_file(host.path(SOCKET));
    let listener = UnixListener::bind(host.path(SOCKET)).context("binding the socket")?;
    let client_count = Mutex::new(0);
    let count_client = |change: i32| {
        let mut count = client_count.lock().unwrap_or_else(PoisonError::into_inner);
        *count += change;
        if *count > 0 {
            fs::create_dir_all(host.path(ACTIVE_MARKER))
        } else {
            fs::remove_dir(host.path(ACTIVE_MARKER))
        }
    };

    let serve = |client: UnixStream| -> Result<()> {
        count_client(1)?;
        if !leaves_in_order(client)? {
            crate::log("client watchdog expired - disable watchdog updates");
            // The reset follows whether or not the message has reached the disk.
            let _ = host.run("/usr/bin/journalctl", &["--sync"]);
            return host.run("/usr/sbin/reboot", &["-f", "-n"]);
        }
        Ok(count_client(-1)?)
    };
    std::thread::scope(|scope| {
        for client in listener.incoming().flatten() {
            scope.spawn(|| serve(client).inspect_err(|error| crate::log(&format!("{error:#}"))));
        }
    });
    Ok(0)
}

/// Reads until the client goes or falls silent, and returns whether it has disarmed the watchdog.
fn leaves_in_order(mut client: UnixStream) -> Result<bool> {
    client.set_read_timeout(Some(CHECK_INTERVAL))?;
    let mut byte = [0];
    let mut last_heard = Instant::now();
    loop {
        match client.read(&mut byte).map_err(|error| error.kind()) {
            Ok(0) => return Ok(byte[0] == MAGIC_CLOSE),
            Ok(_) => last_heard = Instant::now(),
            Err(ErrorKind::Interrupted | ErrorKind::WouldBlock) => {
                if has_expired(last_heard.elapsed()) {
                    return Ok(false);
                }
            }
            Err(_) => return Ok(false),
        }
    }
}

/// Whether a client's `silence` resets the node. Where the times of HA are shortened, its locks
/// expire sooner, so a node without quorum must be reset sooner too. Nobody takes the lock of a node
/// that has quorum. Such a node gets the real timeout, because a busy machine can hold up the writes
/// to /etc/pve for longer than the shortened one.
fn has_expired(silence: Duration) -> bool {
    if silence >= CLIENT_TIMEOUT {
        return true;
    }
    if silence < scaled(CLIENT_TIMEOUT) {
        return false;
    }

    // Reading /etc/pve blocks while a write there hangs, so a thread asks for the quorum.
    let (sender, answer) = mpsc::channel();
    std::thread::spawn(move || sender.send(etc_pve::is_quorate(&Host::new())).is_ok());
    answer.recv_timeout(CHECK_INTERVAL) == Ok(false)
}

/// A cluster-wide lock whose holder is reset unless it renews the lock in time, or releases it.
pub struct GuardedLock {
    name: String,
    /// `Some` while the lock is held.
    watchdog: Option<UnixStream>,
}

impl GuardedLock {
    pub const fn new(name: String) -> Self {
        Self {
            name,
            watchdog: None,
        }
    }

    pub const fn is_held(&self) -> bool {
        self.watchdog.is_some()
    }

    /// Takes or renews the lock, and feeds the watchdog if that worked.
    pub fn renew(&mut self, host: &Host) -> Result<()> {
        if self.is_held() {
            etc_pve::set_time(&lock::path(host, &self.name), SystemTime::now())
                .with_context(|| format!("lost lock '{}'", self.name))?;
        } else if lock::try_take(host, &self.name) {
            let watchdog = UnixStream::connect(host.path(SOCKET))
                .inspect_err(|_| lock::release(host, &self.name));
            self.watchdog = Some(watchdog.context("unable to open watchdog socket")?);
            crate::log(&format!("successfully acquired lock '{}'", self.name));
        }

        if let Some(watchdog) = &mut self.watchdog {
            watchdog.write_all(&[0])?;
        }
        Ok(())
    }

    /// Releases the watchdog, and leaves the lock to expire.
    pub fn abandon(&mut self) -> Result<()> {
        if let Some(mut watchdog) = self.watchdog.take() {
            watchdog.write_all(&[MAGIC_CLOSE])?;
        }
        Ok(())
    }

    pub fn release(&mut self, host: &Host) -> Result<()> {
        if let Some(mut watchdog) = self.watchdog.take() {
            watchdog.write_all(&[MAGIC_CLOSE])?;
            lock::release(host, &self.name);
        }
        Ok(())
    }
}
