//! Decides what ACME does next, and how long it waits after a failure.

use std::collections::BTreeSet;

use cias_host::text;

use crate::certificates::set::{
    ACME_NAME_PREFIX, AcmeFailure, CertificateSet, MAX_CERTIFICATES, acme_name,
};

/// The pause after a first failure. It doubles with each further one, so that a name stays below
/// the five failures in an hour that Let's Encrypt allows.
const FIRST_PAUSE_SECS: u64 = 5 * 60;

const LONGEST_PAUSE_SECS: u64 = 24 * 60 * 60;

const MAX_REASON_CHARS: usize = 800;

/// Each task is for one DNS name.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum AcmeTask {
    Issue(String),
    Forget(String),
}

/// The most urgent task that gets `dns_names` valid certificates from the server at `directory`.
pub(super) fn next_task(
    set: &CertificateSet,
    directory: &str,
    dns_names: &BTreeSet<String>,
    now: u64,
) -> Option<AcmeTask> {
    let covered = set.names_covered_by_user(now);
    let is_wanted = |dns_name: &str| dns_names.contains(dns_name) && !covered.covers(dns_name);
    let may_try = |failure: Option<&AcmeFailure>| {
        failure.is_none_or(|failure| !is_pausing(failure, directory, now))
    };
    let is_ready = |dns_name: &str| {
        is_wanted(dns_name)
            && may_try(set.account_failure.as_ref())
            && may_try(set.failures.get(dns_name))
    };

    // Renewals come first: those names have users.
    for (name, certificate) in &set.certificates {
        let Some(dns_name) = name.strip_prefix(ACME_NAME_PREFIX) else {
            continue;
        };
        let is_due = now >= certificate.bundle.renewal_time()
            || certificate.is_renewal_requested
            || certificate.acme_directory.as_deref() != Some(directory);

        if is_due && is_ready(dns_name) {
            return Some(AcmeTask::Issue(dns_name.to_owned()));
        }
        // Until it is due, a certificate is kept in case its entry comes back.
        if is_due && !is_wanted(dns_name) {
            return Some(AcmeTask::Forget(dns_name.to_owned()));
        }
    }

    for dns_name in set.failures.keys() {
        if !is_wanted(dns_name) {
            return Some(AcmeTask::Forget(dns_name.clone()));
        }
        if is_ready(dns_name) {
            return Some(AcmeTask::Issue(dns_name.clone()));
        }
    }

    if set.certificates.len() + set.failures.len() >= MAX_CERTIFICATES {
        return None;
    }
    let lacks_certificate = |dns_name: &str| !set.certificates.contains_key(&acme_name(dns_name));
    dns_names
        .iter()
        .find(|dns_name| is_ready(dns_name) && lacks_certificate(dns_name))
        .map(|dns_name| AcmeTask::Issue(dns_name.clone()))
}

fn is_pausing(failure: &AcmeFailure, directory: &str, now: u64) -> bool {
    // A pause that ends any later was set by a wrong clock.
    let remaining = failure.retry_at.saturating_sub(now);
    failure.directory == directory && (1..=LONGEST_PAUSE_SECS).contains(&remaining)
}

/// The record of an attempt that has failed with `error`, after the `previous` one.
pub(super) fn next_failure(
    previous: Option<&AcmeFailure>,
    directory: &str,
    error: &anyhow::Error,
    now: u64,
) -> AcmeFailure {
    let earlier_attempts = previous
        .filter(|previous| previous.directory == directory)
        .map_or(0, |previous| previous.attempts);
    let pause = FIRST_PAUSE_SECS.saturating_mul(2_u64.saturating_pow(earlier_attempts));

    AcmeFailure {
        directory: directory.to_owned(),
        attempts: earlier_attempts.saturating_add(1),
        retry_at: now + pause.min(LONGEST_PAUSE_SECS),
        reason: text::truncate(format!("{error:#}"), MAX_REASON_CHARS),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::set::tests::certificate;

    const NAME: &str = "www.a.test";

    fn task(set: &CertificateSet, directory: &str, now: u64) -> Option<AcmeTask> {
        next_task(set, directory, &BTreeSet::from([NAME.to_owned()]), now)
    }

    fn issue() -> AcmeTask {
        AcmeTask::Issue(NAME.into())
    }

    #[test]
    fn a_certificate_is_renewed_in_its_last_third_or_when_the_server_changes() {
        let mut set = CertificateSet::default();
        assert_eq!(task(&set, "ca", 0), Some(issue()));

        set.certificates
            .insert(acme_name(NAME), certificate(NAME, 90, Some("ca")));
        assert_eq!(task(&set, "ca", 59), None);
        assert_eq!(task(&set, "ca", 60), Some(issue()));
        assert_eq!(task(&set, "other", 1), Some(issue()));

        let without_entry = |now| next_task(&set, "ca", &BTreeSet::new(), now);
        assert_eq!(without_entry(59), None);
        assert_eq!(without_entry(60), Some(AcmeTask::Forget(NAME.into())));
    }

    #[test]
    fn the_users_certificate_keeps_acme_away_until_it_expires() {
        let mut set = CertificateSet::default();
        set.certificates
            .insert("own".into(), certificate("*.a.test", 90, None));

        assert_eq!(task(&set, "ca", 90), None);
        assert_eq!(task(&set, "ca", 91), Some(issue()));
    }

    #[test]
    fn the_pause_after_a_failure_doubles_up_to_a_day() {
        let mut set = CertificateSet::default();
        let mut now = 1_000_000;
        let mut minutes = Vec::new();
        for _ in 0..100 {
            let failure = next_failure(set.failures.get(NAME), "ca", &anyhow::anyhow!("no"), now);
            minutes.push((failure.retry_at - now) / 60);
            now = failure.retry_at;
            set.failures.insert(NAME.into(), failure);

            assert_eq!(task(&set, "ca", now - 1), None);
            assert_eq!(task(&set, "ca", now), Some(issue()));
            assert_eq!(task(&set, "other", now - 1), Some(issue()));
        }

        assert_eq!(minutes[..4], [5, 10, 20, 40]);
        assert_eq!(minutes[99], 24 * 60);
        assert_eq!(task(&set, "ca", 0), Some(issue()), "the clock was set back");
    }

    #[test]
    fn a_failed_account_holds_up_every_name() {
        let set = CertificateSet {
            account_failure: Some(next_failure(None, "ca", &anyhow::anyhow!("no"), 0)),
            ..CertificateSet::default()
        };

        assert_eq!(task(&set, "ca", 299), None);
        assert_eq!(task(&set, "ca", 300), Some(issue()));
    }
}
