//! Releases up to 0.5.0 accepted any certificate of the relay. So that its upgrade loses no alarm,
//! such a node looks at the certificate once, and pins it if no authority vouches for it.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::runner::Command;
use cias_host::system::System;

use crate::relay::trust::{RelayTrust, authorities};

const PROBE_TIMEOUT: Duration = Duration::from_secs(15);

/// Begins TLS with the relay, and sends nothing else.
pub(crate) fn probe_relay(
    system: &System,
    main_cf: &str,
    host: &str,
    port: u16,
) -> Result<RelayTrust> {
    let authorities = authorities(&system.root, main_cf);
    let mut connect = Command::new("openssl")
        .args(["s_client", "-starttls", "smtp", "-connect"])
        .arg(format!("{host}:{port}"));
    if let Some(file) = &authorities {
        connect = connect.args(["-CAfile", file]);
    }
    let session = system.runner.run(&connect.timeout(PROBE_TIMEOUT))?.stdout;
    let is_vouched_for = authorities.is_some() && session.contains("Verify return code: 0 (ok)");

    let describe = ["x509", "-noout", "-text", "-fingerprint", "-sha256"];
    let describe = Command::new("openssl").args(describe).stdin(session);
    let certificate = system.runner.run(&describe)?.stdout;
    if is_vouched_for && has_name(&certificate, host) {
        return Ok(RelayTrust::Authorities);
    }

    let (_, fingerprint) = certificate
        .rsplit_once("Fingerprint=")
        .context("openssl has printed no fingerprint")?;
    Ok(RelayTrust::Pinned(fingerprint.trim().to_owned()))
}

/// Debian 7's openssl cannot compare names. This accepts less than postfix does, because a needless
/// pin loses no mail.
fn has_name(certificate: &str, host: &str) -> bool {
    let wildcard = host
        .split_once('.')
        .map(|(_, domain)| format!("*.{domain}"));
    let words = certificate.split([' ', ',', '\n']);
    let mut names = words.filter_map(|word| word.strip_prefix("DNS:"));
    host.parse::<Ipv4Addr>().is_err()
        && names.any(|name| name == host || Some(name) == wildcard.as_deref())
}
