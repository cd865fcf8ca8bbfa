//! The site's certificates with their health, as the pages show them.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use cias_gateway::certificates::{self, CertificateHealth, CertificateList, Validity};
use cias_gateway::load::RouterConfig;
use cias_gateway::names;
use serde::Serialize;

use crate::visit::Visit;

const CACHE_LIFETIME: Duration = Duration::from_secs(30);

/// The proxy also uses the files in this directory, which the page does not read.
const LOCAL_CERTIFICATES_DIR: &str = "/etc/cias-router/certs";

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) struct Badge {
    level: &'static str,
    text: &'static str,
}

impl Badge {
    const VALID: Self = Self::new("ok", "Valid");
    const UNUSED: Self = Self::new("off", "Not in use");
    const UNKNOWN: Self = Self::new("off", "Unknown");
    const MISSING: Self = Self::new("error", "Missing");

    const fn new(level: &'static str, text: &'static str) -> Self {
        Self { level, text }
    }

    fn of(health: &CertificateHealth) -> Self {
        match health.validity {
            Validity::Valid if health.renewal_failure.is_none() => Self::VALID,
            Validity::Valid => Self::new("warning", "Renewal fails"),
            Validity::ExpiresSoon => Self::new("warning", "Expires soon"),
            Validity::Expired => Self::new("error", "Expired"),
            Validity::NotIssued => Self::MISSING,
        }
    }
}

pub(crate) struct CertificateState {
    pub(crate) list: CertificateList,
    health: Vec<CertificateHealth>,
    has_local_files: bool,
}

/// The state, or the message that says why it is unknown.
type StateResult = Result<Arc<CertificateState>, String>;

/// Spares the tables a request to the Master, which may hang, for each view.
#[derive(Default)]
pub(crate) struct CertificateCache(Mutex<Option<CachedState>>);

struct CachedState {
    state: StateResult,
    version: u64,
    read_at: Instant,
}

impl CertificateCache {
    fn lock(&self) -> MutexGuard<'_, Option<CachedState>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CertificateState {
    /// Asks the Master, if there is one.
    pub(crate) fn current(visit: &Visit) -> StateResult {
        let state = Self::read(visit)
            .map(Arc::new)
            .map_err(|error| unknown_state(&error));
        *visit.server.certificates.lock() = Some(CachedState {
            state: state.clone(),
            version: visit.snapshot.version,
            read_at: Instant::now(),
        });
        state
    }

    /// As [`Self::current`], but up to [`CACHE_LIFETIME`] old.
    pub(crate) fn recent(visit: &Visit) -> StateResult {
        if let Some(cached) = &*visit.server.certificates.lock()
            && cached.version == visit.snapshot.version
            && cached.read_at.elapsed() < CACHE_LIFETIME
        {
            return cached.state.clone();
        }
        Self::current(visit)
    }

    fn read(visit: &Visit) -> Result<Self> {
        let root = &visit.server.root;
        Ok(Self {
            list: certificates::list(root)?,
            health: certificates::health(root, visit.snapshot.router.proxy.tls)?,
            has_local_files: !root.try_list_dir(LOCAL_CERTIFICATES_DIR)?.is_empty(),
        })
    }

    pub(crate) fn problems(&self) -> Vec<String> {
        self.health
            .iter()
            .filter_map(CertificateHealth::problem)
            .collect()
    }

    /// The names that lead to the proxy, and have none of the site's certificates.
    pub(crate) fn uncovered_names<'r>(&self, router: &'r RouterConfig) -> Vec<&'r str> {
        let mut uncovered = names::reaching_proxy(router);
        uncovered.retain(|name| self.badges_for(name).is_empty());
        uncovered
    }

    /// The badge of the certificate that is stored as `name`.
    pub(crate) fn badge(&self, name: &str) -> Badge {
        let health = self.health.iter().find(|health| health.name == name);
        health.map_or(Badge::UNUSED, Badge::of)
    }

    /// The badges of the certificates that the proxy may pick for `dns_name`. It prefers those with
    /// the exact name to a wildcard, which stands for one label.
    fn badges_for(&self, dns_name: &str) -> Vec<Badge> {
        let with_name = |wanted: &str| -> Vec<Badge> {
            self.list
                .certificates
                .iter()
                .filter(|certificate| certificate.dns_names.iter().any(|name| name == wanted))
                .map(|certificate| self.badge(&certificate.name))
                .filter(|badge| *badge != Badge::UNUSED)
                .collect()
        };

        let exact = with_name(dns_name);
        match dns_name.split_once('.') {
            Some((_, parent)) if exact.is_empty() => with_name(&format!("*.{parent}")),
            _ => exact,
        }
    }

    /// What is wrong with the certificate of `dns_name`, if anything.
    pub(crate) fn problem_of(&self, dns_name: &str) -> Option<Badge> {
        let badges = self.badges_for(dns_name);
        if badges.is_empty() {
            return Some(if self.has_local_files {
                Badge::UNKNOWN
            } else {
                Badge::MISSING
            });
        }
        badges.into_iter().find(|badge| *badge != Badge::VALID)
    }
}

/// The message for certificates that could not be read, which must not pass for valid ones.
pub(crate) fn unknown_state(error: &anyhow::Error) -> String {
    format!("The state of the certificates is unknown: {error:#}")
}
