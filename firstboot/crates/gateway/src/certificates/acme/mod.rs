//! Obtains and renews a certificate for each of the proxy's names, in the gateway VM.
//!
//! The account, the certificates and the failures are all in the site's certificate set. So a new
//! or restored VM goes on where the last one stopped, and stays within the ACME server's limits.

pub(super) mod hook;
mod http;
mod key;
mod schedule;
mod session;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use cias_host::clock;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};

use self::schedule::AcmeTask;
use self::session::AcmeSession;
use super::bundle::CertificateBundle;
use super::client::CertificateClient;
use super::format_time;
use super::set::{self, CertificateChange, MAX_CERTIFICATES, StoredCertificate};
use super::storage::CertificateSnapshot;
use crate::schema::{AcmeSection, RouterConfig, TlsMode};
use crate::version_store::VersionId;
use crate::{appliance, lock, names};

/// How often a result is offered to a Master that is unreachable or has no quorum.
const STORE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The pause after a failure that could not be stored, and that the schedule therefore cannot see.
const UNRECORDED_FAILURE_PAUSE: Duration = Duration::from_hours(1);

/// What a version of `router.toml` asks of ACME.
struct AcmeGoal {
    version: VersionId,
    settings: AcmeSection,
    dns_names: BTreeSet<String>,
}

impl AcmeGoal {
    fn of_active_version(root: &Sysroot) -> Result<Option<Self>> {
        let Some(version) = appliance::active_version(root) else {
            return Ok(None);
        };
        let router = version.router()?;

        let dns_names = names_to_certify(&router);
        if dns_names.len() > MAX_CERTIFICATES {
            log::warn!(
                "gateway: ACME: found {} names, and a site has at most {MAX_CERTIFICATES} \
                 certificates: cover the others with a wildcard certificate",
                dns_names.len()
            );
        }

        Ok(router.acme.map(|settings| Self {
            version: version.id(),
            settings,
            dns_names,
        }))
    }
}

/// The names at which the proxy ends TLS, and can answer an HTTP challenge.
fn names_to_certify(router: &RouterConfig) -> BTreeSet<String> {
    names::reaching_proxy(router)
        .into_iter()
        .filter(|name| !name.starts_with('*'))
        .map(str::to_owned)
        .collect()
}

#[derive(Default)]
pub(super) struct AcmeService {
    goal: Option<AcmeGoal>,
    snapshot: CertificateSnapshot,
}

impl AcmeService {
    /// Does the next task that is due, if any.
    pub(super) fn poll(&mut self, system: &System) -> Result<()> {
        let root = &system.root;
        if appliance::active_tls_mode(root) != Some(TlsMode::Acme) {
            return Ok(());
        }

        let active = appliance::active_version_id(root);
        if self.goal.as_ref().is_none_or(|goal| goal.version != active) {
            self.goal = AcmeGoal::of_active_version(root)?;
        }
        let Some(goal) = &self.goal else {
            return Ok(());
        };

        // An adoption activates the Master's version before it stores the key. In between, this VM
        // would take its own empty set for the site's, and order every certificate again.
        let adoption_lock = lock(root, "apply")?;
        let client = CertificateClient::new(root)?;
        drop(adoption_lock);
        client.refresh(&mut self.snapshot, None)?;

        let set = &self.snapshot.set;
        let directory = &goal.settings.directory;
        let result = match schedule::next_task(set, directory, &goal.dns_names, clock::unix_now()) {
            None => Ok(()),
            Some(AcmeTask::Forget(dns_name)) => {
                store_patiently(system, &CertificateChange::Forget { dns_name })
            }
            // After a boot, the challenge can be answered only once the proxy runs.
            Some(AcmeTask::Issue(_)) if !hook::is_proxy_running(root) => Ok(()),
            Some(AcmeTask::Issue(dns_name)) => self.attempt(system, &goal.settings, dns_name),
        };

        if let Err(error) = result {
            log::error!("gateway: ACME pauses for an hour: {error:#}");
            system.runner.sleep(UNRECORDED_FAILURE_PAUSE)?;
        }
        Ok(())
    }

    /// Asks for one certificate, and stores it or the reason why there is none.
    fn attempt(&self, system: &System, settings: &AcmeSection, dns_name: String) -> Result<()> {
        let set = &self.snapshot.set;
        let directory = &settings.directory;
        let record = |subject: &str, previous, error: &anyhow::Error| {
            let failure = schedule::next_failure(previous, directory, error, clock::unix_now());
            log::warn!(
                "gateway: ACME: {subject}: {}; the next attempt is at {}",
                failure.reason,
                format_time(failure.retry_at)
            );
            failure
        };

        let known_key = set.account_keys.get(directory).map(String::as_str);
        let mut session = match AcmeSession::open(system, settings, known_key) {
            Ok(session) => session,
            Err(error) => {
                let failure = record("the account", set.account_failure.as_ref(), &error);
                return store_patiently(system, &CertificateChange::AccountFailed(failure));
            }
        };
        let confirmation = CertificateChange::ConfirmAccount {
            directory: directory.clone(),
            key: session.account_key.pem.clone(),
        };
        store_patiently(system, &confirmation)?;

        let issued = obtain_certificate(&system.root, &mut session, &dns_name)
            .and_then(|bundle| store_certificate(system, directory, &dns_name, bundle));
        let Err(error) = issued else { return Ok(()) };

        let failure = record(&dns_name, set.failures.get(&dns_name), &error);
        let change = CertificateChange::IssueFailed { dns_name, failure };
        store_patiently(system, &change)
    }
}

fn obtain_certificate(
    root: &Sysroot,
    session: &mut AcmeSession,
    dns_name: &str,
) -> Result<CertificateBundle> {
    let issued = session.issue(dns_name, &|token, answer| {
        hook::publish_challenge(root, token, answer)
    });
    // A challenge that stays behind is no reason to throw a certificate away.
    if let Err(error) = hook::withdraw_challenge(root) {
        log::warn!("gateway: ACME: {error:#}");
    }

    CertificateBundle::from_pem(&issued?)
        .map_err(|problem| anyhow!(problem))
        .context("checking what the ACME server has issued")
}

fn store_certificate(
    system: &System,
    directory: &str,
    dns_name: &str,
    bundle: CertificateBundle,
) -> Result<()> {
    let expires = format_time(bundle.not_after);
    let now = clock::unix_now();
    // Accepting such a certificate would renew it without end.
    anyhow::ensure!(
        now < bundle.renewal_time(),
        "the new certificate expires as early as {expires}: check the gateway's clock, which says {}",
        format_time(now)
    );

    let put = CertificateChange::Put {
        name: set::acme_name(dns_name),
        certificate: StoredCertificate {
            bundle,
            acme_directory: Some(directory.to_owned()),
            is_renewal_requested: false,
        },
    };
    store_patiently(system, &put)?;
    log::info!("gateway: ACME: {dns_name} has a new certificate, until {expires}");
    Ok(())
}

/// Stores a change, waiting for as long as the Master or its quorum is missing. Asking the ACME
/// server again instead would use up its limits.
fn store_patiently(system: &System, change: &CertificateChange) -> Result<()> {
    loop {
        match CertificateClient::new(&system.root)?.submit(change) {
            Ok(_revision) => return Ok(()),
            Err(error) if ErrorClass::of(&error) == ErrorClass::TryLater => {
                system.runner.sleep(STORE_RETRY_INTERVAL)?;
            }
            Err(error) => return Err(error),
        }
    }
}
