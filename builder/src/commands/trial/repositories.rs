//! The only way out of a trial's network. With `--allow-repositories`, QEMU runs
//! `cias-builder repository-relay` on each connection to the repositories' address.

use std::io::{self, BufRead, Read};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use rustix::net::{Shutdown, shutdown};

use crate::io::host_tools::CURL;
use crate::io::output;

const PROXMOX_HOST: &str = "download.proxmox.com";

/// Debian has mirrors under many names, such as one for each country.
const DEBIAN_DOMAIN: &str = ".debian.org";

const MAX_REQUEST_BYTES: u64 = 16 << 10;

/// Answers one HTTP request on standard input. curl knows the workstation's proxy.
pub(crate) fn relay_request() -> Result<()> {
    let mut request = Vec::new();
    let mut input = io::stdin().lock().take(MAX_REQUEST_BYTES);
    while !request.ends_with(b"\r\n\r\n") && input.read_until(b'\n', &mut request)? > 0 {}

    if let Some(url) = repository_url(&request) {
        // If curl fails, apt finds the response missing or short.
        Command::new(CURL.locate()?)
            .args(["--disable", "--silent", "--globoff", "--include", "--raw"])
            .args(["--connect-timeout", "30", "--speed-time", "30"])
            .args(["--header", "Connection: close", "--url", &url])
            .stdin(Stdio::null())
            .status()
            .context("starting curl")?;
    } else {
        output::print_text("HTTP/1.0 403 Forbidden\r\n\r\n")?;
    }

    // Closing a socket that holds further requests would discard the end of the response.
    if shutdown(io::stdout(), Shutdown::Write).is_ok() {
        io::copy(&mut input, &mut io::sink())?;
    }
    Ok(())
}

/// What the request asks for, if that is a download from a repository.
fn repository_url(request: &[u8]) -> Option<String> {
    let mut headers = [httparse::EMPTY_HEADER; 64];
    let mut head = httparse::Request::new(&mut headers);
    head.parse(request).ok()?;

    let path = head.path.filter(|path| path.starts_with('/'))?;
    let asked = head
        .headers
        .iter()
        .find(|it| it.name.eq_ignore_ascii_case("host"))?;
    let host = str::from_utf8(asked.value).ok()?;

    // Debian's domain has other services too, but apt reads only these two directories.
    let is_in_archive = path.contains("/dists/") || path.contains("/pool/");
    let is_plain_file = !path.contains(['?', '#']) && !path.contains("/..");
    let is_download = head.method == Some("GET") && is_in_archive && is_plain_file;
    (is_download && is_repository_host(host)).then(|| format!("http://{host}{path}"))
}

pub(super) fn is_repository_host(host: &str) -> bool {
    // In a URL, a character such as `/` would end the host before Debian's domain.
    let is_plain_name = host
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
    host == PROXMOX_HOST || (is_plain_name && host.ends_with(DEBIAN_DOMAIN))
}
