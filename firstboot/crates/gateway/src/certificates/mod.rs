//! The proxy's TLS certificates. docs/gateway/get-certificates.md is the manual.
//!
//! All of a site's certificates form one `CertificateSet`, which is stored beside the versions of
//! `router.toml`. Only the Master changes it, at the request of a command or of the gateway VM's
//! ACME client. The VM polls the Master for it, and installs it as files for the proxy.

mod acme;
mod bundle;
mod client;
mod commands;
mod health;
mod install;
mod pem_files;
mod set;
pub(crate) mod storage;

use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::clock::format_time;
use cias_host::outcome::ErrorClass;
use cias_host::runner::HostRunner;
use cias_host::system::{Sysroot, System};

pub use self::commands::{
    CertificateList, CertificateOutcome, ListedCertificate, ListedFailure, add, add_pem, list,
    remove, renew,
};
pub use self::health::{CertificateHealth, Validity, health};
pub(crate) use self::install::InstallReport;

/// Where the gateway VM has the site's certificates, as `NAME.pem` with chain and key.
pub(crate) const INSTALLED_CERTIFICATES_DIR: &str = "/etc/cias-router/cluster-certs";

/// How often the gateway VM asks the Master whether the certificates have changed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the gateway VM's threads that install and obtain certificates. They are apart from each
/// other and from the caller, because an ACME server may take minutes to answer.
pub(crate) fn spawn_services(root: &Sysroot) -> Result<()> {
    let mut installer = install::Installer::default();
    spawn_repeating(root, "certificates", move |system| installer.poll(system))?;

    let mut acme = acme::AcmeService::default();
    spawn_repeating(root, "ACME", move |system| acme.poll(system))
}

/// Calls `poll` for as long as the process runs, and logs each new error.
pub(crate) fn spawn_repeating(
    root: &Sysroot,
    subject: &'static str,
    mut poll: impl FnMut(&System) -> Result<()> + Send + 'static,
) -> Result<()> {
    let root = root.clone();
    let prefix = format!("gateway: {subject}");
    let repeat = move || {
        let runner = HostRunner::unrestricted();
        let system = System::new(root, &runner);
        let mut last_error = None;
        loop {
            // The service's main loop already reports a Master that is unreachable.
            let error = poll(&system).err();
            let error = error.filter(|error| ErrorClass::of(error) != ErrorClass::TryLater);
            crate::warn_if_new(&mut last_error, &prefix, error.as_ref());

            if system.runner.sleep(POLL_INTERVAL).is_err() {
                return;
            }
        }
    };

    std::thread::Builder::new()
        .spawn(repeat)
        .with_context(|| format!("starting the thread for {subject}"))?;
    Ok(())
}
