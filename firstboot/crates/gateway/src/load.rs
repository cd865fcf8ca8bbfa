//! Loads `router.toml`, reporting all findings at once.

use std::path::Path;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_site::findings::Warning;
use cias_site::{Finding, document};

pub use super::read::{DEFAULT_LAN_ADDRESS, DEFAULT_MASTER_VIP, ServiceDefaults, service_defaults};
pub use super::schema::{
    AccessLevel, AcmeSection, BackendScheme, DnsRecord, ExternalAddresses, ForwardedPort,
    MachineKind, MachineRow, MailExchanger, RouterConfig, TlsMode,
};
pub use super::values::{
    ACCESS_LEVELS, Choices, PROTOCOLS, REDIRECT_CODES, SCHEMES, TLS_MODES, expiry, guest_index,
    url_authority,
};
use super::{read, validate};

/// Enough for all 124,245 guests with a name each.
pub(crate) const MAX_FILE_BYTES: usize = 8 << 20;

/// `cias gateway check --json` lists all findings; an error stops after this many.
const MAX_SHOWN_FINDINGS: usize = 100;

/// A file without findings.
#[derive(Debug)]
pub struct LoadedRouter {
    pub router: RouterConfig,
    pub warnings: Vec<Warning>,
}

/// Reads the file at `path`, whichever editor saved it.
pub fn read_text(path: &Path) -> Result<String> {
    document::read_text(
        path,
        MAX_FILE_BYTES,
        "a router.toml that starts with schema = 1; a site has one once its gateway is set up",
    )
}

/// Reads `text`, which came from `file`; on failure all findings, in the order of the text.
pub fn validate_text(file: &str, text: &str) -> Result<LoadedRouter, Vec<Finding>> {
    let (mut router, warnings) = document::validate_text(file, text, |root| {
        let router = read::router(root);
        validate::cross_check(&router, root.findings());
        router
    })?;

    // From here on nothing depends on the order of the rows.
    router
        .machines
        .sort_by_key(|machine| (machine.kind, machine.address));
    router.redirects.sort_by(|a, b| a.domain.cmp(&b.domain));
    router.dns.records.sort_by(|a, b| a.domain.cmp(&b.domain));
    Ok(LoadedRouter { router, warnings })
}

/// As [`validate_text`], but findings become an error.
pub fn load(file: &str, text: &str) -> Result<LoadedRouter> {
    validate_text(file, text).map_err(|findings| findings_error(file, &findings))
}

/// Warnings about what `new` changes under the feet of the machines that use `active`.
pub fn change_warnings(active: &RouterConfig, new: &RouterConfig) -> Vec<String> {
    let mut warnings = Vec::new();
    let (old_address, new_address) = (active.lan.address.address, new.lan.address.address);
    if old_address != new_address {
        warnings.push(format!(
            "lan.address: nodes and guests use {old_address} as their router and resolver, and lose both if the gateway moves to {new_address}"
        ));
    }

    let (old_vip, new_vip) = (active.lan.master_vip, new.lan.master_vip);
    if old_vip != new_vip {
        warnings.push(format!(
            "lan.master_vip: the gateway follows the Master at {old_vip}, and rolls the change back unless one answers at {new_vip}"
        ));
    }
    warnings
}

pub fn findings_error(file: &str, findings: &[Finding]) -> anyhow::Error {
    let mut lines: Vec<String> = findings
        .iter()
        .take(MAX_SHOWN_FINDINGS)
        .map(ToString::to_string)
        .collect();
    if findings.len() > MAX_SHOWN_FINDINGS {
        lines.push(format!("and {} more", findings.len() - MAX_SHOWN_FINDINGS));
    }

    let count = findings.len();
    ErrorClass::BadInput.error(format!(
        "{file}: {count} finding(s), and nothing was changed:\n{}",
        lines.join("\n")
    ))
}
