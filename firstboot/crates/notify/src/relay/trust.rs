//! How postfix verifies the certificate of a relay that must use TLS.
//!
//! Release 0.5.0 accepted any certificate. So that its upgrade loses no alarm, such a node looks at
//! the relay's certificate once, and pins it if no authority vouches for it.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};

use crate::maincf;

pub(super) const SECURITY_LEVEL: &str = "smtp_tls_security_level";
const AUTHORITIES_SETTING: &str = "smtp_tls_CAfile";
const FINGERPRINT_SETTING: &str = "smtp_tls_fingerprint_cert_match";

/// The site's fingerprint is set through a parameter of our own, which tells it from a node's pin.
const SITE_FINGERPRINT_REFERENCE: &str = "$cias_relay_fingerprint";

const SYSTEM_AUTHORITIES: &str = "/etc/ssl/certs/ca-certificates.crt";

const PROBE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RelayTrust {
    /// An authority must vouch for the relay's name.
    Authorities,
    /// `notify.relay_fingerprint`.
    SiteFingerprint(String),
    /// The fingerprint that this node has found.
    Pinned(String),
    /// The relay could not be asked, for this reason, so the upgrade has to wait.
    AnyCertificate(String),
}

impl RelayTrust {
    /// For a site without a fingerprint, whose relay is the one that `main_cf` has already.
    pub(super) fn of_known_relay(system: &System, main_cf: &str, host: &str, port: u16) -> Self {
        let level = maincf::value(main_cf, SECURITY_LEVEL).unwrap_or_default();
        match (level.as_str(), maincf::value(main_cf, FINGERPRINT_SETTING)) {
            ("fingerprint", Some(pin)) if pin != SITE_FINGERPRINT_REFERENCE => Self::Pinned(pin),
            ("encrypt", _) => probe(system, main_cf, host, port)
                .unwrap_or_else(|error| Self::AnyCertificate(format!("{error:#}"))),
            _ => Self::Authorities,
        }
    }

    pub(super) fn settings(
        &self,
        root: &Sysroot,
        main_cf: &str,
        host: &str,
    ) -> Vec<(&'static str, String)> {
        let by_fingerprint = |fingerprint: &str| {
            vec![
                (SECURITY_LEVEL, "fingerprint".to_owned()),
                ("smtp_tls_fingerprint_digest", "sha256".to_owned()),
                (FINGERPRINT_SETTING, fingerprint.to_owned()),
            ]
        };
        let mut settings = match self {
            Self::AnyCertificate(_) => return Vec::new(),
            Self::Authorities => {
                let mut settings = vec![(SECURITY_LEVEL, "secure".to_owned())];
                settings.extend(authorities(root, main_cf).map(|file| (AUTHORITIES_SETTING, file)));
                settings
            }
            Self::SiteFingerprint(fingerprint) => {
                let mut settings = by_fingerprint(SITE_FINGERPRINT_REFERENCE);
                settings.push((&SITE_FINGERPRINT_REFERENCE[1..], fingerprint.clone()));
                settings
            }
            Self::Pinned(fingerprint) => by_fingerprint(fingerprint),
        };
        // A server with several names chooses its certificate by the one that the client sends.
        // On Debian 7, neither postfix nor `openssl s_client` sends any.
        if host.parse::<Ipv4Addr>().is_err() {
            settings.push(("smtp_tls_servername", "nexthop".to_owned()));
        }
        settings
    }

    pub(super) fn warning(&self) -> Option<String> {
        match self {
            Self::Authorities | Self::SiteFingerprint(_) => None,
            Self::Pinned(fingerprint) => Some(format!(
                "notify.relay: no known authority vouches for its certificate, so this node has pinned it, and sends no mail once it is renewed: if it is the right one, set notify.relay_fingerprint = \"{fingerprint}\""
            )),
            Self::AnyCertificate(reason) => Some(format!(
                "notify.relay: this node still accepts any certificate, because it could not get the relay's ({reason}): `cias run` tries again"
            )),
        }
    }
}

/// The administrator's file of authorities, or the system's. postfix turns TLS off altogether if the
/// file that it is given is missing.
fn authorities(root: &Sysroot, main_cf: &str) -> Option<String> {
    let own = maincf::value(main_cf, AUTHORITIES_SETTING).filter(|file| !file.is_empty());
    own.or_else(|| {
        root.exists(SYSTEM_AUTHORITIES)
            .then(|| SYSTEM_AUTHORITIES.to_owned())
    })
}

/// Begins TLS with the relay, and sends nothing else.
fn probe(system: &System, main_cf: &str, host: &str, port: u16) -> Result<RelayTrust> {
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
