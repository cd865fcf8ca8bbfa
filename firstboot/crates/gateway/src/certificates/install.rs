//! Puts the site's certificates where the gateway VM's proxy reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, files};
use serde::{Deserialize, Serialize};

use super::INSTALLED_CERTIFICATES_DIR;
use super::bundle::CertificateBundle;
use super::client::CertificateClient;
use super::storage::CertificateSnapshot;
use crate::{appliance, lock};

/// How soon a failed installation is tried again.
const INSTALL_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// What became of a revision of the certificates in the gateway VM.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct InstallReport {
    pub(super) revision: u64,
    /// Why the proxy does not take a certificate, by its name.
    pub(super) rejected: BTreeMap<String, String>,
    /// Why the proxy has none of this revision.
    pub(super) error: Option<String>,
}

/// Keeps the installed certificates current.
#[derive(Default)]
pub(super) struct Installer {
    snapshot: CertificateSnapshot,
    last: Option<Installation>,
}

struct Installation {
    at: Instant,
    checksum: String,
    /// The names of the certificates that were served, which also depend on the time.
    served: Vec<String>,
    report: InstallReport,
}

impl Installer {
    /// Fetches the certificates, and installs them if they have changed.
    pub(super) fn poll(&mut self, system: &System) -> Result<()> {
        // Without a Master, a command may be installing too, and the later one must have the later set.
        let _lock = lock(&system.root, "certificates")?;
        let client = CertificateClient::new(&system.root)?;
        let report = self.report();
        client.refresh(&mut self.snapshot, Some(report))?;

        let served = self.snapshot.set.served(clock::unix_now());
        let is_current = self.last.as_ref().is_some_and(|last| {
            last.checksum == self.snapshot.checksum
                && last.served.iter().eq(served.keys())
                && (last.report.error.is_none() || last.at.elapsed() < INSTALL_RETRY_INTERVAL)
        });
        if is_current {
            return Ok(());
        }

        let mut report = InstallReport {
            revision: self.snapshot.set.revision,
            ..InstallReport::default()
        };
        match self.install(system, &served) {
            Ok(rejected) => report.rejected = rejected,
            Err(error) => {
                log::error!("gateway: installing the certificates: {error:#}");
                report.error = Some(format!("{error:#}"));
            }
        }
        self.last = Some(Installation {
            at: Instant::now(),
            checksum: self.snapshot.checksum.clone(),
            served: served.into_keys().map(str::to_owned).collect(),
            report,
        });

        // Report at once, because a command may be waiting.
        let report = self.report();
        client.refresh(&mut self.snapshot, Some(report))
    }

    /// The result of the last installation; before the first, that of revision 0.
    pub(super) fn report(&self) -> InstallReport {
        self.last
            .as_ref()
            .map_or_default(|last| last.report.clone())
    }

    /// Returns why the proxy has rejected certificates, by their names.
    fn install(
        &self,
        system: &System,
        served: &BTreeMap<&str, &CertificateBundle>,
    ) -> Result<BTreeMap<String, String>> {
        if served.is_empty() && !system.root.exists(INSTALLED_CERTIFICATES_DIR) {
            return Ok(BTreeMap::new());
        }

        let has_changed = write_files(&system.root, served)?;
        if let Some(last) = &self.last
            && last.report.error.is_none()
            && !has_changed
        {
            return Ok(last.report.rejected.clone());
        }

        let mut reasons = BTreeMap::from_iter(appliance::reload_certificates(system)?);
        let mut rejected = BTreeMap::new();
        for name in served.keys() {
            if let Some(reason) = reasons.remove(&installed_path(name)) {
                rejected.insert((*name).to_owned(), reason);
            }
        }
        Ok(rejected)
    }
}

fn installed_path(name: &str) -> String {
    format!("{INSTALLED_CERTIFICATES_DIR}/{name}.pem")
}

/// Leaves exactly the `served` certificates in the directory. Returns whether it has changed.
fn write_files(root: &Sysroot, served: &BTreeMap<&str, &CertificateBundle>) -> Result<bool> {
    files::create_dir(&root.path(INSTALLED_CERTIFICATES_DIR), 0o700)?;
    let mut stale: BTreeSet<String> = root
        .list_dir(INSTALLED_CERTIFICATES_DIR)
        .iter()
        .map(|file| format!("{INSTALLED_CERTIFICATES_DIR}/{file}"))
        .collect();

    let mut has_written = false;
    for (name, bundle) in served {
        let path = installed_path(name);
        has_written |= files::write_if_changed(&root.path(&path), &bundle.pem, 0o600)?;
        stale.remove(&path);
    }

    for path in &stale {
        files::remove(&root.path(path))?;
    }
    Ok(has_written || !stale.is_empty())
}
