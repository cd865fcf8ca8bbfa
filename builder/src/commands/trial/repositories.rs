//! The only way out of a trial's network. With `--allow-repositories`, QEMU runs
//! `cias-builder repository-relay` on each connection to the repositories' address.

use std::io::{self, BufRead, Read};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result};
use cias_host::runner::process_without_secrets;
use rustix::net::{Shutdown, shutdown};

use crate::formats::iso9660::IsoImage;
use crate::io::host_tools::CURL;
use crate::io::output;
use crate::payload::base_system::BaseSystem;
use crate::payload::rules::SQUASHFS_RULES;

const PROXMOX_HOST: &str = "download.proxmox.com";

/// How apt writes the `+`, `:` and `~` of a version. Other escapes could hide `..` or `/`.
const APT_ESCAPES: [&str; 3] = ["2b", "3a", "7e"];

const MAX_REQUEST_BYTES: u64 = 16 << 10;

/// The hosts from which a node of this ISO takes Debian's packages and their security updates.
pub(super) fn debian_hosts(iso: &Path) -> Result<Vec<String>> {
    let image = IsoImage::open(iso)?;
    let base = BaseSystem::open(&image)?;
    let suites = SQUASHFS_RULES
        .debian_suite
        .into_iter()
        .flat_map(|suite| [suite.to_owned(), format!("{suite}-security")]);

    let mut hosts = Vec::new();
    for suite in suites {
        hosts.extend(base.debian_mirror(&suite)?.as_deref().and_then(http_host));
    }
    Ok(hosts)
}

/// The host's name becomes part of an option of QEMU, so only a plain one counts.
fn http_host(uri: &str) -> Option<String> {
    let host = uri.strip_prefix("http://")?.split('/').next()?;
    let is_plain = host.starts_with(|it: char| it.is_ascii_alphanumeric())
        && host
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || ".-".contains(it));
    is_plain.then(|| host.to_owned())
}

/// Answers one HTTP request on standard input. curl knows the workstation's proxy.
pub(crate) fn relay_request(debian_hosts: &[String]) -> Result<()> {
    let mut request = Vec::new();
    let mut input = io::stdin().lock().take(MAX_REQUEST_BYTES);
    while !request.ends_with(b"\r\n\r\n") && input.read_until(b'\n', &mut request)? > 0 {}

    if let Some(url) = repository_url(&request, debian_hosts) {
        // If curl fails, apt finds the response missing or short.
        process_without_secrets(CURL.locate()?)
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
fn repository_url(request: &[u8], debian_hosts: &[String]) -> Option<String> {
    let mut headers = [httparse::EMPTY_HEADER; 64];
    let mut head = httparse::Request::new(&mut headers);
    head.parse(request).ok()?;

    let path = head.path.filter(|path| path.starts_with('/'))?;
    let asked = head
        .headers
        .iter()
        .find(|it| it.name.eq_ignore_ascii_case("host"))?;
    let host = str::from_utf8(asked.value).ok()?;

    let is_download = head.method == Some("GET") && is_archive_file(path);
    (is_download && is_repository_host(host, debian_hosts)).then(|| format!("http://{host}{path}"))
}

/// Whether `path` is below `dists` or `pool` of an archive, which is all that apt reads.
fn is_archive_file(path: &str) -> bool {
    let path = path.to_ascii_lowercase();
    let mut escapes = path.split('%').skip(1);
    let is_plain = !path.contains(['?', '#', '\\'])
        && !path.contains("/..")
        && escapes.all(|rest| APT_ESCAPES.iter().any(|escape| rest.starts_with(escape)));

    let directories: Vec<&str> = path.split('/').skip(1).collect();
    // Proxmox has an archive for each product, such as `/debian/ceph-squid`.
    let is_in_archive = matches!(
        directories[..],
        ["dists" | "pool", _, ..]
            | ["debian" | "debian-security", "dists" | "pool", _, ..]
            | ["debian", _, "dists" | "pool", _, ..]
    );
    is_plain && is_in_archive
}

/// Proxmox's installers before 9.1 replace Debian's host with the mirror of the site's country.
pub(super) fn is_repository_host(host: &str, debian_hosts: &[String]) -> bool {
    let country = host
        .strip_prefix("ftp.")
        .and_then(|rest| rest.strip_suffix(".debian.org"));
    let is_country_mirror = country
        .is_some_and(|code| code.len() == 2 && code.bytes().all(|it| it.is_ascii_lowercase()));
    host == PROXMOX_HOST || debian_hosts.iter().any(|it| it == host) || is_country_mirror
}
