//! A site's certificates with the state of ACME, and the changes that can be made to them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_site::values::is_lower_case_of;
use serde::{Deserialize, Serialize};

use super::bundle::CertificateBundle;

/// Keeps the set small enough for `/etc/pve`, which has 30 MiB for everything.
pub(super) const MAX_CERTIFICATES: usize = 500;

/// Starts the name of each certificate from ACME, so that it never replaces one of the user's.
pub(super) const ACME_NAME_PREFIX: &str = "acme_";

/// A name becomes a file's name, with a suffix.
const MAX_NAME_BYTES: usize = 200;

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CertificateSet {
    /// Increases with every change; 0 if there has been none.
    pub(super) revision: u64,
    /// By the names that `cias gateway cert list` shows.
    pub(super) certificates: BTreeMap<String, StoredCertificate>,
    /// The private key of the ACME account in PEM, by the URL of the server's directory.
    pub(super) account_keys: BTreeMap<String, String>,
    /// Why the ACME account could not be used.
    pub(super) account_failure: Option<AcmeFailure>,
    /// Why ACME gave no certificate, by DNS name.
    pub(super) failures: BTreeMap<String, AcmeFailure>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredCertificate {
    pub(super) bundle: CertificateBundle,
    /// The ACME server that issued it; `None` if the user added it.
    pub(super) acme_directory: Option<String>,
    pub(super) is_renewal_requested: bool,
}

/// The last of several attempts in a row that have failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AcmeFailure {
    /// The ACME server that was asked.
    pub(super) directory: String,
    pub(super) attempts: u32,
    /// In Unix time.
    pub(super) retry_at: u64,
    pub(super) reason: String,
    #[serde(default)]
    pub(super) is_rate_limit: bool,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) enum CertificateChange {
    /// Adds a certificate, or replaces the one of that name.
    Put {
        name: String,
        certificate: StoredCertificate,
    },
    Remove {
        name: String,
    },
    /// Ends all waiting after failures. With a DNS name, also has its certificate renewed early.
    Renew {
        dns_name: Option<String>,
    },
    /// The account works.
    ConfirmAccount {
        directory: String,
        key: String,
    },
    AccountFailed(AcmeFailure),
    IssueFailed {
        dns_name: String,
        failure: AcmeFailure,
    },
    /// Drops what ACME has stored for a name that needs no certificate any more.
    Forget {
        dns_name: String,
    },
}

impl CertificateSet {
    /// The set after `change`. Its revision is higher unless nothing has changed.
    pub(super) fn changed_by(&self, change: CertificateChange) -> Result<Self> {
        let mut next = self.clone();
        match change {
            CertificateChange::Put { name, certificate } => next.put(name, certificate)?,
            CertificateChange::Remove { name } => {
                let removed = next.certificates.remove(&name);
                if removed.is_none() {
                    return Err(ErrorClass::BadInput.error(format!(
                        "there is no certificate {name:?}: `cias gateway cert list` shows the \
                         names"
                    )));
                }
            }
            CertificateChange::Renew { dns_name } => next.request_renewal(dns_name.as_deref())?,
            CertificateChange::ConfirmAccount { directory, key } => {
                next.account_keys.insert(directory, key);
                next.account_failure = None;
            }
            CertificateChange::AccountFailed(failure) => next.account_failure = Some(failure),
            CertificateChange::IssueFailed { dns_name, failure } => {
                next.failures.insert(dns_name, failure);
            }
            CertificateChange::Forget { dns_name } => {
                next.certificates.remove(&acme_name(&dns_name));
                next.failures.remove(&dns_name);
            }
        }

        if next != *self {
            next.revision += 1;
        }
        Ok(next)
    }

    fn put(&mut self, name: String, certificate: StoredCertificate) -> Result<()> {
        require_valid_name(&name)?;
        if self.certificates.len() >= MAX_CERTIFICATES && !self.certificates.contains_key(&name) {
            return Err(ErrorClass::BadInput.error(format!(
                "the site has {MAX_CERTIFICATES} certificates, which is the limit: remove one, \
                 or use a wildcard certificate"
            )));
        }

        if let Some(dns_name) = name.strip_prefix(ACME_NAME_PREFIX) {
            self.failures.remove(dns_name);
        }
        self.certificates.insert(name, certificate);
        Ok(())
    }

    fn request_renewal(&mut self, dns_name: Option<&str>) -> Result<()> {
        if let Some(dns_name) = dns_name {
            match self.certificates.get_mut(&acme_name(dns_name)) {
                Some(certificate) => certificate.is_renewal_requested = true,
                None if self.failures.contains_key(dns_name) => {}
                None => {
                    return Err(ErrorClass::BadInput.error(format!(
                        "there is no certificate from ACME for {dns_name:?}: use a DNS name that \
                         `cias gateway cert list` shows with the source acme"
                    )));
                }
            }
        }

        // If no name needs the account any more, no attempt would clear its failure.
        self.account_failure = None;
        for failure in self.failures.values_mut() {
            failure.retry_at = 0;
        }
        Ok(())
    }

    /// The DNS names of the valid certificates that pass `filter`.
    fn valid_names(
        &self,
        now: u64,
        filter: impl Fn(&StoredCertificate) -> bool,
    ) -> CoveredNames<'_> {
        let mut names = BTreeSet::new();
        for certificate in self.certificates.values() {
            if filter(certificate) && !certificate.bundle.is_expired(now) {
                names.extend(certificate.bundle.dns_names.iter().map(String::as_str));
            }
        }
        CoveredNames(names)
    }

    /// The DNS names of the valid certificates that the user has added.
    pub(super) fn names_covered_by_user(&self, now: u64) -> CoveredNames<'_> {
        self.valid_names(now, |certificate| certificate.acme_directory.is_none())
    }

    /// The certificates for the proxy, which would pick any of several for one DNS name. So an
    /// expired one gives way to a valid one, and one from ACME gives way to the user's.
    pub(super) fn served(&self, now: u64) -> BTreeMap<&str, &CertificateBundle> {
        let by_anybody = self.valid_names(now, |_| true);
        let by_user = self.names_covered_by_user(now);

        let mut served = BTreeMap::new();
        for (name, certificate) in &self.certificates {
            let bundle = &certificate.bundle;
            let overlaps = |others: &CoveredNames| {
                let mut dns_names = bundle.dns_names.iter();
                dns_names.any(|dns_name| others.covers(dns_name))
            };
            let gives_way = (bundle.is_expired(now) && overlaps(&by_anybody))
                || (certificate.acme_directory.is_some() && overlaps(&by_user));
            if !gives_way {
                served.insert(name.as_str(), bundle);
            }
        }
        served
    }

    /// The expired certificates with a DNS name for which there is no valid one.
    pub(super) fn expired_and_needed(&self, now: u64) -> BTreeMap<&str, &CertificateBundle> {
        let valid = self.valid_names(now, |_| true);
        self.certificates
            .iter()
            .map(|(name, certificate)| (name.as_str(), &certificate.bundle))
            .filter(|(_, bundle)| bundle.dns_names.iter().any(|name| !valid.covers(name)))
            .collect()
    }
}

/// The DNS names in some certificates, which may be wildcards.
pub(super) struct CoveredNames<'s>(pub(super) BTreeSet<&'s str>);

impl CoveredNames<'_> {
    pub(super) fn covers(&self, dns_name: &str) -> bool {
        // A certificate's wildcard stands for exactly one label.
        let parent = dns_name.split_once('.').map(|(_, parent)| parent);
        self.0.contains(dns_name)
            || parent.is_some_and(|parent| self.0.contains(format!("*.{parent}").as_str()))
    }
}

/// The name of the certificate that ACME issues for `dns_name`.
pub(super) fn acme_name(dns_name: &str) -> String {
    format!("{ACME_NAME_PREFIX}{dns_name}")
}

pub(super) fn require_valid_name(name: &str) -> Result<()> {
    let is_valid = (1..=MAX_NAME_BYTES).contains(&name.len())
        && is_lower_case_of(name, "._-")
        && !name.starts_with(['.', '-']);
    if is_valid {
        return Ok(());
    }
    Err(ErrorClass::BadInput.error(format!(
        "found the name {name:?}, wanted at most {MAX_NAME_BYTES} lower-case letters, digits, dots, \
         hyphens and underscores: give the certificate another with --name"
    )))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A certificate for one name that is valid from 0 to `not_after`.
    pub(in crate::certificates) fn certificate(
        dns_name: &str,
        not_after: u64,
        acme_directory: Option<&str>,
    ) -> StoredCertificate {
        StoredCertificate {
            bundle: CertificateBundle {
                pem: String::new(),
                dns_names: vec![dns_name.to_owned()],
                issuer: String::new(),
                lacks_chain: false,
                not_before: 0,
                not_after,
            },
            acme_directory: acme_directory.map(str::to_owned),
            is_renewal_requested: false,
        }
    }

    #[test]
    fn the_users_certificate_is_served_until_it_expires_and_then_the_one_from_acme() {
        let set = CertificateSet {
            certificates: BTreeMap::from([
                ("own".into(), certificate("*.a.test", 10, None)),
                (
                    "acme_x.a.test".into(),
                    certificate("x.a.test", 90, Some("ca")),
                ),
                (
                    "acme_x.y.a.test".into(),
                    certificate("x.y.a.test", 90, Some("ca")),
                ),
                ("old".into(), certificate("x.y.a.test", 1, None)),
            ]),
            ..CertificateSet::default()
        };
        let served = |now| set.served(now).into_keys().collect::<Vec<_>>();

        assert_eq!(served(5), ["acme_x.y.a.test", "own"]);
        assert_eq!(served(50), ["acme_x.a.test", "acme_x.y.a.test", "own"]);
    }

    #[test]
    fn a_full_set_takes_a_replacement_but_no_further_certificate() {
        let mut set = CertificateSet::default();
        for number in 0..MAX_CERTIFICATES {
            set.certificates
                .insert(number.to_string(), certificate("a.test", 1, None));
        }
        let put = |name: &str| {
            set.changed_by(CertificateChange::Put {
                name: name.into(),
                certificate: certificate("a.test", 2, None),
            })
        };

        assert_eq!(put("7").unwrap().revision, 1);
        assert!(put("new").is_err());
    }
}
