//! How postfix verifies the certificate of a relay that must use TLS.

use std::net::Ipv4Addr;

use cias_host::system::{Sysroot, System};

use crate::{maincf, migrations};

pub(super) const SECURITY_LEVEL: &str = "smtp_tls_security_level";
const AUTHORITIES_SETTING: &str = "smtp_tls_CAfile";
const FINGERPRINT_SETTING: &str = "smtp_tls_fingerprint_cert_match";

/// The site's fingerprint is set through a parameter of our own, which tells it from a node's pin.
const SITE_FINGERPRINT_REFERENCE: &str = "$cias_relay_fingerprint";

const SYSTEM_AUTHORITIES: &str = "/etc/ssl/certs/ca-certificates.crt";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RelayTrust {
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
            ("encrypt", _) => migrations::probe_relay(system, main_cf, host, port)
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
pub(crate) fn authorities(root: &Sysroot, main_cf: &str) -> Option<String> {
    let own = maincf::value(main_cf, AUTHORITIES_SETTING).filter(|file| !file.is_empty());
    own.or_else(|| {
        root.exists(SYSTEM_AUTHORITIES)
            .then(|| SYSTEM_AUTHORITIES.to_owned())
    })
}
