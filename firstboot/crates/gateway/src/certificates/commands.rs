//! `cias gateway cert`: adds, lists, removes and renews certificates.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};
use cias_host::clock;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use serde::Serialize;

use super::bundle::CertificateBundle;
use super::client::CertificateClient;
use super::install::{InstallReport, Installer};
use super::set::{
    self, ACME_NAME_PREFIX, AcmeFailure, CertificateChange, CoveredNames, StoredCertificate,
};
use super::{format_time, pem_files, storage};
use crate::schema::RouterConfig;
use crate::store::{self, ROUTER_TOML};
use crate::wire::MasterClient;
use crate::{appliance, names};

/// How long the gateway VM may take to install certificates.
const INSTALL_TIMEOUT: Duration = Duration::from_mins(5);

/// A gateway VM that has not asked for the certificates for this long is not going to.
const FETCH_TIMEOUT: Duration = Duration::from_secs(15);

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The result of [`add`].
#[derive(Debug, Serialize)]
pub struct CertificateOutcome {
    pub certificate: ListedCertificate,
    /// False if the site already had this certificate.
    pub changed: bool,
    pub warnings: Vec<String>,
}

impl fmt::Display for CertificateOutcome {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let certificate = &self.certificate;
        if !self.changed {
            write!(out, "nothing to change: ")?;
        }
        writeln!(
            out,
            "certificate {} is installed, for {}, until {}",
            certificate.name,
            certificate.dns_names.join(", "),
            certificate.expires
        )
    }
}

/// The site's certificates, without their keys.
#[derive(Debug, Serialize)]
pub struct CertificateList {
    pub certificates: Vec<ListedCertificate>,
    pub acme_failures: Vec<ListedFailure>,
}

#[derive(Debug, Serialize)]
pub struct ListedCertificate {
    pub name: String,
    /// `added` or `acme`.
    pub source: &'static str,
    pub dns_names: Vec<String>,
    pub issuer: String,
    /// In RFC 3339.
    pub expires: String,
    pub expired: bool,
}

impl ListedCertificate {
    fn of(name: &str, certificate: &StoredCertificate) -> Self {
        let bundle = &certificate.bundle;
        Self {
            name: name.to_owned(),
            source: match certificate.acme_directory {
                Some(_) => "acme",
                None => "added",
            },
            dns_names: bundle.dns_names.clone(),
            issuer: bundle.issuer.clone(),
            expires: format_time(bundle.not_after),
            expired: bundle.is_expired(clock::unix_now()),
        }
    }
}

/// Why ACME has not issued or renewed a certificate.
#[derive(Debug, Serialize)]
pub struct ListedFailure {
    /// `None` if the account has failed, which holds up all names.
    pub dns_name: Option<String>,
    pub attempts: u32,
    /// In RFC 3339.
    pub next_attempt: String,
    pub reason: String,
}

impl ListedFailure {
    fn of(dns_name: Option<&str>, failure: &AcmeFailure) -> Self {
        Self {
            dns_name: dns_name.map(str::to_owned),
            attempts: failure.attempts,
            next_attempt: format_time(failure.retry_at.max(clock::unix_now())),
            reason: failure.reason.clone(),
        }
    }
}

/// Checks the certificate in `paths`, stores it under `name` or else under its first DNS name, and
/// waits until the proxy has it. If the proxy rejects it, the previous one of that name is restored.
pub fn add(system: &System, paths: &[PathBuf], name: Option<&str>) -> Result<CertificateOutcome> {
    add_bundle(system, read_bundle(paths)?, name)
}

/// As [`add`], for the text of the files. Without a `name`, it replaces no valid certificate that
/// has further DNS names.
pub fn add_pem(system: &System, pem: &str, name: Option<&str>) -> Result<CertificateOutcome> {
    let bundle =
        CertificateBundle::from_pem(pem).map_err(|problem| ErrorClass::BadInput.error(problem))?;
    if name.is_none() {
        require_no_name_lost(&system.root, &bundle)?;
    }
    add_bundle(system, bundle, name)
}

fn require_no_name_lost(root: &Sysroot, new: &CertificateBundle) -> Result<()> {
    let name = choose_name(None, new)?;
    let covered = CoveredNames(new.dns_names.iter().map(String::as_str).collect());
    if let Some(old) = read_set(root)?.certificates.get(&name)
        && !old.bundle.is_expired(clock::unix_now())
        && let Some(lost) = old.bundle.dns_names.iter().find(|own| !covered.covers(own))
    {
        return Err(ErrorClass::Refused.error(format!(
            "it would replace {name}, which is also for {lost}: give it that name to replace it, or another to keep both"
        )));
    }
    Ok(())
}

fn add_bundle(
    system: &System,
    bundle: CertificateBundle,
    name: Option<&str>,
) -> Result<CertificateOutcome> {
    let name = choose_name(name, &bundle)?;

    let client = CertificateClient::new(&system.root)?;
    let mut warnings = bundle_warnings(&bundle);
    if let Some(newest) = store::newest(&system.root)? {
        warnings.extend(unused_warning(&newest.router()?, &bundle));
    }

    let certificate = StoredCertificate {
        bundle,
        acme_directory: None,
        is_renewal_requested: false,
    };
    let previous = client.fetch()?.set.certificates.remove(&name);
    let outcome = CertificateOutcome {
        certificate: ListedCertificate::of(&name, &certificate),
        changed: previous.as_ref() != Some(&certificate),
        warnings,
    };

    let put = CertificateChange::Put {
        name: name.clone(),
        certificate,
    };
    let mut report = submit_and_install(system, &client, &put)?;
    let Some(reason) = report.rejected.remove(&name).or(report.error) else {
        return Ok(outcome);
    };

    let undo = match previous {
        Some(certificate) => CertificateChange::Put { name, certificate },
        None => CertificateChange::Remove { name },
    };
    submit_and_install(system, &client, &undo)?;
    bail!("the proxy does not take the certificate, so it was taken back: {reason}")
}

/// Removes a certificate with its key, and waits until the proxy has dropped it.
pub fn remove(system: &System, name: &str) -> Result<()> {
    let client = CertificateClient::new(&system.root)?;
    let name = name.to_owned();
    let report = submit_and_install(system, &client, &CertificateChange::Remove { name })?;

    if let Some(reason) = report.error {
        bail!("the certificate is removed, but the proxy still has it: {reason}");
    }
    Ok(())
}

/// Has the gateway VM retry now what ACME failed to do, and renew the certificate of `dns_name`.
pub fn renew(root: &Sysroot, dns_name: Option<&str>) -> Result<()> {
    if store::require_newest(root)?.router()?.acme.is_none() {
        return Err(ErrorClass::BadInput.error(format!(
            "{ROUTER_TOML}: proxy.tls is not \"acme\": renew a certificate of your own with \
             `cias gateway cert add`"
        )));
    }

    let dns_name = dns_name.map(|name| {
        let name = name.strip_prefix(ACME_NAME_PREFIX).unwrap_or(name);
        name.to_ascii_lowercase()
    });
    CertificateClient::new(root)?.submit(&CertificateChange::Renew { dns_name })?;
    Ok(())
}

/// The site's certificates. A node has a copy of them, so it needs no Master for this.
pub(super) fn read_set(root: &Sysroot) -> Result<set::CertificateSet> {
    let snapshot = if appliance::is_appliance(root) {
        CertificateClient::new(root)?.fetch()?
    } else if store::newest_number(root) == 0 {
        return Err(store::no_version_error());
    } else {
        storage::read_if_changed(root, "")?.unwrap_or_default()
    };
    Ok(snapshot.set)
}

pub fn list(root: &Sysroot) -> Result<CertificateList> {
    let set = read_set(root)?;

    let mut certificates = Vec::new();
    for (name, certificate) in &set.certificates {
        certificates.push(ListedCertificate::of(name, certificate));
    }

    let mut acme_failures = Vec::new();
    if let Some(failure) = &set.account_failure {
        acme_failures.push(ListedFailure::of(None, failure));
    }
    for (dns_name, failure) in &set.failures {
        acme_failures.push(ListedFailure::of(Some(dns_name), failure));
    }
    Ok(CertificateList {
        certificates,
        acme_failures,
    })
}

fn read_bundle(paths: &[PathBuf]) -> Result<CertificateBundle> {
    let blocks = pem_files::read_blocks(paths)?;
    CertificateBundle::assemble(&blocks, clock::unix_now()).map_err(|problem| {
        let files: Vec<_> = paths.iter().map(|path| path.to_string_lossy()).collect();
        ErrorClass::BadInput.error(format!("{}: {problem}", files.join(", ")))
    })
}

fn choose_name(given: Option<&str>, bundle: &CertificateBundle) -> Result<String> {
    let name = given.map_or_else(|| bundle.dns_names[0].replace('*', "_"), str::to_owned);
    set::require_valid_name(&name)?;

    if name.starts_with(ACME_NAME_PREFIX) {
        return Err(ErrorClass::BadInput.error(format!(
            "found the name {name:?}, wanted one that does not start with {ACME_NAME_PREFIX}: give \
             the certificate another with --name"
        )));
    }
    Ok(name)
}

fn bundle_warnings(bundle: &CertificateBundle) -> Vec<String> {
    let mut warnings = Vec::new();
    if bundle.lacks_chain {
        warnings.push(format!(
            "the certificate of the issuer {} is missing, and many clients need it: add fullchain.pem \
             instead of cert.pem",
            bundle.issuer
        ));
    }
    if bundle.not_before > clock::unix_now() {
        let start = format_time(bundle.not_before);
        warnings.push(format!("the certificate is not valid before {start}"));
    }
    warnings
}

/// Says why the proxy would not serve the certificate under `router`.
fn unused_warning(router: &RouterConfig, bundle: &CertificateBundle) -> Option<String> {
    if !router.uses_certificates() {
        return Some(format!(
            "the proxy uses the certificate only once {ROUTER_TOML} has proxy.tls = \"dir\" or \"acme\""
        ));
    }

    let proxied = CoveredNames(names::proxied(router).into_iter().collect());
    let certified = CoveredNames(bundle.dns_names.iter().map(String::as_str).collect());
    let is_used = proxied.0.iter().any(|name| certified.covers(name))
        || certified.0.iter().any(|name| proxied.covers(name));
    (!is_used).then(|| format!("no entry of {ROUTER_TOML} has a name of the certificate yet"))
}

fn submit_and_install(
    system: &System,
    client: &CertificateClient,
    change: &CertificateChange,
) -> Result<InstallReport> {
    let revision = client.submit(change)?;
    if let Some(master) = &client.master {
        if let Err(error) = store::update_mirror(&system.root) {
            log::warn!("copying the certificates: {error:#}");
        }
        return wait_until_installed(system, master, revision);
    }

    let mut installer = Installer::default();
    installer.poll(system)?;
    Ok(installer.report())
}

fn wait_until_installed(
    system: &System,
    master: &MasterClient,
    revision: u64,
) -> Result<InstallReport> {
    let started = system.runner.now();
    let unreachable_error = || {
        ErrorClass::TryLater.error(
            "the change is stored, but the gateway has not fetched it: it does so when it is back. If \
             `cias gateway status` shows that it is up, its image is too old for this: replace it",
        )
    };

    let wait = Wait::new(system.runner, INSTALL_TIMEOUT).every(PROGRESS_INTERVAL);
    let report = wait.until_some(|| {
        // An unreachable Master counts as no progress.
        let progress = master.progress().unwrap_or_default();
        if let Some(report) = progress.installed_certificates
            && report.revision >= revision
        {
            return Ok(Some(report));
        }

        let is_late = system.runner.now().saturating_sub(started) > FETCH_TIMEOUT;
        if is_late && progress.fetched_certificates < revision {
            return Err(unreachable_error());
        }
        Ok(None)
    })?;
    report.ok_or_else(unreachable_error)
}
