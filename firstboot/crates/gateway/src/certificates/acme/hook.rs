//! Has the proxy answer the one pending HTTP challenge, and no other path, so a guest can still run
//! an ACME client of its own.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_host::files;
use cias_host::system::Sysroot;
use cias_site::values::is_made_of;

use crate::appliance::ACME_CHALLENGE_MAP;

const PROXY_SOCKET: &str = "/run/cias-router/haproxy.sock";

const PROXY_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn withdraw_challenge(root: &Sysroot) -> Result<()> {
    files::write(&root.path(ACME_CHALLENGE_MAP), "", 0o644)?;
    tell_proxy(root, &format!("clear map {ACME_CHALLENGE_MAP}"))
}

pub(super) fn publish_challenge(root: &Sysroot, token: &str, answer: &str) -> Result<()> {
    // Both values come from the ACME server, and become part of a command to the proxy.
    ensure!(
        is_base64url(token) && answer.split('.').all(is_base64url),
        "found the token {token:?}, wanted base64url"
    );
    let entry = format!("/.well-known/acme-challenge/{token} {answer}");

    // The running proxy does not read the file again, but one that a reload starts does.
    files::write(&root.path(ACME_CHALLENGE_MAP), format!("{entry}\n"), 0o644)?;
    tell_proxy(root, &format!("add map {ACME_CHALLENGE_MAP} {entry}"))
}

pub(super) fn is_proxy_running(root: &Sysroot) -> bool {
    UnixStream::connect(root.path(PROXY_SOCKET)).is_ok()
}

fn is_base64url(text: &str) -> bool {
    !text.is_empty() && is_made_of(text, "-_")
}

/// Sends a command to which the proxy replies only if it fails.
fn tell_proxy(root: &Sysroot, command: &str) -> Result<()> {
    let exchange = || -> std::io::Result<String> {
        let mut socket = UnixStream::connect(root.path(PROXY_SOCKET))?;
        socket.set_read_timeout(Some(PROXY_TIMEOUT))?;
        socket.write_all(format!("{command}\n").as_bytes())?;

        let mut reply = String::new();
        socket.read_to_string(&mut reply)?;
        Ok(reply)
    };

    let reply = exchange().with_context(|| format!("talking to the proxy at {PROXY_SOCKET}"))?;
    ensure!(reply.trim().is_empty(), "the proxy says: {}", reply.trim());
    Ok(())
}
