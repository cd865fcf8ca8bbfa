//! Whether the certificates that the proxy uses are valid, and will stay so.

use anyhow::Result;
use cias_host::clock;
use cias_host::system::Sysroot;
use serde::Serialize;

use super::bundle::CertificateBundle;
use super::set::{ACME_NAME_PREFIX, CertificateSet, acme_name};
use super::{commands, format_time};
use crate::schema::TlsMode;

const LONGEST_NOTICE_SECS: u64 = 30 * 24 * 60 * 60;

/// The name under which a failure of the ACME account is reported. No certificate can have it.
const ACCOUNT_NAME: &str = "ACME account";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Validity {
    Valid,
    ExpiresSoon,
    Expired,
    /// ACME has failed to give the name its first certificate, or the account has failed.
    NotIssued,
}

impl Validity {
    fn of(bundle: &CertificateBundle, now: u64) -> Self {
        // ACME clients renew when a third is left, so one that works never causes a warning.
        let notice = bundle.not_after.saturating_sub(bundle.not_before) / 6;
        if bundle.is_expired(now) {
            Self::Expired
        } else if bundle.not_after - now <= notice.min(LONGEST_NOTICE_SECS) {
            Self::ExpiresSoon
        } else {
            Self::Valid
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CertificateHealth {
    /// As in `cias gateway cert list`.
    pub name: String,
    /// In Unix time; `None` if it has not been issued.
    pub expires_at: Option<u64>,
    pub validity: Validity,
    /// Why ACME's last attempt has failed.
    pub renewal_failure: Option<String>,
}

impl CertificateHealth {
    /// What is wrong, and its remedy.
    pub fn problem(&self) -> Option<String> {
        let name = &self.name;
        let time = self.expires_at.map_or_default(format_time);
        let state = match self.validity {
            Validity::Valid if self.renewal_failure.is_none() => return None,
            Validity::Valid | Validity::ExpiresSoon => {
                format!("the certificate {name} expires at {time}")
            }
            Validity::Expired => format!("the certificate {name} expired at {time}"),
            Validity::NotIssued if name == ACCOUNT_NAME => "no certificate is renewed".to_owned(),
            Validity::NotIssued => format!("the certificate {name} is missing"),
        };

        Some(match &self.renewal_failure {
            Some(reason) => {
                format!("{state}: ACME fails ({reason}); `cias gateway cert renew` tries again")
            }
            None if name.starts_with(ACME_NAME_PREFIX) => format!(
                "{state}: the gateway VM renews it only while it runs with proxy.tls = \"acme\""
            ),
            None => format!("{state}: replace it with `cias gateway cert add`, or remove it"),
        })
    }
}

/// The certificates that the proxy uses in the mode `tls`, and those that ACME fails to obtain.
pub fn health(root: &Sysroot, tls: TlsMode) -> Result<Vec<CertificateHealth>> {
    if !matches!(tls, TlsMode::Dir | TlsMode::Acme) {
        return Ok(Vec::new());
    }
    Ok(assess(commands::read_set(root)?, tls, clock::unix_now()))
}

fn assess(mut set: CertificateSet, tls: TlsMode, now: u64) -> Vec<CertificateHealth> {
    // Nothing clears the failures once ACME is turned off.
    if tls != TlsMode::Acme {
        set.failures.clear();
        set.account_failure = None;
    }

    let mut needed = set.served(now);
    needed.extend(set.expired_and_needed(now));
    let mut all = Vec::new();
    for (&name, bundle) in &needed {
        let dns_name = name.strip_prefix(ACME_NAME_PREFIX);
        let failure = dns_name.and_then(|dns_name| set.failures.get(dns_name));
        all.push(CertificateHealth {
            name: name.to_owned(),
            expires_at: Some(bundle.not_after),
            validity: Validity::of(bundle, now),
            renewal_failure: failure.map(|failure| failure.reason.clone()),
        });
    }

    let not_issued = |name: &str, reason: &str| CertificateHealth {
        name: name.to_owned(),
        expires_at: None,
        validity: Validity::NotIssued,
        renewal_failure: Some(reason.to_owned()),
    };
    for (dns_name, failure) in &set.failures {
        let name = acme_name(dns_name);
        if !needed.contains_key(name.as_str()) {
            all.push(not_issued(&name, &failure.reason));
        }
    }
    if let Some(failure) = &set.account_failure {
        all.push(not_issued(ACCOUNT_NAME, &failure.reason));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::set::AcmeFailure;
    use crate::certificates::set::tests::certificate;

    const DAY: u64 = 24 * 60 * 60;

    #[test]
    fn a_certificate_expires_soon_in_its_last_sixth_but_for_at_most_30_days() {
        for (lifetime, day, wanted) in [
            (90, 74, Validity::Valid),
            (90, 75, Validity::ExpiresSoon),
            (90, 91, Validity::Expired),
            (3650, 3619, Validity::Valid),
            (3650, 3620, Validity::ExpiresSoon),
        ] {
            let mut set = CertificateSet::default();
            set.certificates
                .insert("own".into(), certificate("a.test", lifetime * DAY, None));

            let found = &assess(set, TlsMode::Dir, day * DAY)[0];
            assert_eq!(found.validity, wanted, "day {day}");
            assert_eq!(found.problem().is_none(), wanted == Validity::Valid);
        }
    }

    #[test]
    fn an_expired_certificate_counts_until_each_of_its_names_has_another() {
        let mut old = certificate("a.test", DAY, None);
        old.bundle.dns_names.push("b.test".to_owned());
        let mut set = CertificateSet::default();
        set.certificates.insert("old".into(), old);

        for (dns_name, counts) in [("a.test", true), ("b.test", false)] {
            set.certificates
                .insert(dns_name.into(), certificate(dns_name, 90 * DAY, None));
            let all = assess(set.clone(), TlsMode::Dir, 2 * DAY);
            assert_eq!(all.iter().any(|it| it.problem().is_some()), counts);
        }
    }

    #[test]
    fn failures_count_while_acme_is_on_and_a_replaced_certificate_never_does() {
        let stored = r#"{"directory":"ca","attempts":1,"retry_at":0,"reason":"no"}"#;
        let failure: AcmeFailure = serde_json::from_str(stored).unwrap();
        let set = CertificateSet {
            certificates: [
                ("acme_a.test".into(), certificate("a.test", 90, Some("ca"))),
                ("old".into(), certificate("a.test", 1, None)),
            ]
            .into(),
            failures: ["a.test", "b.test"]
                .map(|name| (name.into(), failure.clone()))
                .into(),
            account_failure: Some(failure),
            ..CertificateSet::default()
        };
        let with_problems = |tls| {
            let all = assess(set.clone(), tls, 61).into_iter();
            all.filter_map(|found| found.problem().map(|_| found.name))
                .collect::<Vec<_>>()
        };

        assert_eq!(
            with_problems(TlsMode::Acme),
            ["acme_a.test", "acme_b.test", ACCOUNT_NAME]
        );
        assert_eq!(with_problems(TlsMode::Dir), [""; 0]);

        let renew = crate::certificates::set::CertificateChange::Renew { dns_name: None };
        assert_eq!(set.changed_by(renew).unwrap().account_failure, None);
    }
}
