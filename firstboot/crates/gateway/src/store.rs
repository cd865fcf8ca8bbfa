//! The versions of `router.toml` in a cluster. They are kept in `/etc/pve`, where only the Master
//! adds them, and mirrored to each node's disk, from which they are restored if `/etc/pve` is lost.

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_platform::json_file::{JsonFile, Lenient};
use serde::{Deserialize, Serialize};

use super::edit::{self, SiteHost};
pub use super::version_store::ConfigVersion;
use super::version_store::VersionStore;
use super::{certificates, load, lock, wire, working_copy};

/// The name that messages give to a text that is in no file.
pub(super) const ROUTER_TOML: &str = "router.toml";
static REPORT_FILE: JsonFile<GatewayReport, Lenient> =
    JsonFile::local("/run/cias-router/report.json", 0o644);

/// What the gateway VM reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayReport {
    /// The active version.
    pub version: u64,
    /// A version that does not run, with the reason: a newer one, or the one that should be active.
    pub failed: Option<(u64, String)>,
}

/// What the gateway VM needs to follow a Master.
#[derive(Serialize, Deserialize)]
pub(super) struct Handover {
    pub(crate) key: String,
    pub(crate) version: ConfigVersion,
}

impl Handover {
    /// The key and the newest version that this machine knows.
    pub(super) fn read(root: &Sysroot) -> Result<Self> {
        let versions = VersionStore::preferred(root);
        let (key, version) = versions
            .key()
            .zip(versions.newest()?)
            .ok_or_else(no_version_error)?;
        Ok(Self { key, version })
    }
}

pub(super) fn no_version_error() -> anyhow::Error {
    ErrorClass::BadInput.error(
        "there is no version of router.toml on this machine: name a file, or run this in \
                the gateway VM or on a node of a site whose gateway is set up",
    )
}

pub(super) fn unknown_version_error(missing: &str) -> anyhow::Error {
    ErrorClass::BadInput.error(format!(
        "there is {missing}: `cias gateway versions` lists those that exist"
    ))
}

/// The newest version that this machine knows.
pub fn newest(root: &Sysroot) -> Result<Option<ConfigVersion>> {
    VersionStore::preferred(root).newest()
}

/// As [`newest`], where there must be one.
pub(super) fn require_newest(root: &Sysroot) -> Result<ConfigVersion> {
    newest(root)?.ok_or_else(no_version_error)
}

/// The number of the newest version, or 0. This is cheaper to read than the version.
pub fn newest_number(root: &Sysroot) -> u64 {
    VersionStore::preferred(root).newest_number()
}

/// All versions that this machine knows, the oldest first.
pub fn versions(root: &Sysroot) -> Result<Vec<ConfigVersion>> {
    let versions = VersionStore::preferred(root);
    versions
        .numbers()
        .into_iter()
        .map(|number| versions.get(number))
        .collect()
}

/// Creates the key and stores `text` as version 1, unless the site has a version. Returns the
/// newest.
pub fn initialise(root: &Sysroot, text: &str) -> Result<ConfigVersion> {
    let _lock = lock(root, "store")?;
    let shared = VersionStore::shared(root)?;
    mirror(root)?;
    if let Some(newest) = shared.newest()? {
        return Ok(newest);
    }

    load::load(ROUTER_TOML, text)?;
    if shared.key().is_none() {
        shared.set_key(&wire::new_key()?)?;
    }
    let first = ConfigVersion::new(1, "made from site.toml", text);
    shared.put(&first)?;
    mirror(root)?;
    Ok(first)
}

/// Replaces the key, if the site has one. The gateway VM cannot reach the Master until it has had a
/// new [`handover`].
pub fn replace_key(root: &Sysroot) -> Result<()> {
    let _lock = lock(root, "store")?;
    let shared = VersionStore::shared(root)?;

    // A node drops its own versions when the key changes, so the cluster must have them all by
    // then.
    mirror_with_certificates(root)?;
    if shared.key().is_none() {
        return Ok(());
    }
    shared.set_key(&wire::new_key()?)?;
    mirror_with_certificates(root)
}

/// Gives each of these nodes and NAS a row, and removes the generated rows of others. Returns
/// whether that made a new version. Only the Master calls this.
pub fn sync_site_hosts(root: &Sysroot, nodes: &[SiteHost], nas: &[SiteHost]) -> Result<bool> {
    let Some(newest) = newest(root)? else {
        return Ok(false);
    };
    let text = edit::sync_site_hosts(&newest.text, nodes, nas)?;
    if text == newest.text {
        return Ok(false);
    }

    load::load(ROUTER_TOML, &text)?;
    let version = ConfigVersion::new(newest.number + 1, "nodes and NAS of the site", &text);
    add(root, newest.number, &version)?;
    Ok(true)
}

/// Stores a version that was derived from the version `base`, if that is still the newest.
pub(super) fn add(root: &Sysroot, base: u64, version: &ConfigVersion) -> Result<()> {
    let _lock = lock(root, "store")?;
    let shared = VersionStore::shared(root)?;
    mirror(root)?;
    if shared.newest_number() != base || version.number <= base {
        let last = shared.newest_number();
        return Err(ErrorClass::TryLater.error(format!(
            "version {last} was made meanwhile: run the command again"
        )));
    }

    shared.put(version)?;
    // `/etc/pve` has not written it to any disk yet (docs/dev/facts.md 15), but the mirror does.
    mirror(root)
}

/// The key and the newest version, as `cias gateway adopt` reads them. The result is a secret.
pub fn handover(root: &Sysroot) -> Result<Vec<u8>> {
    Ok(serde_json::to_vec(&Handover::read(root)?)?)
}

/// The gateway VM's last report to this node as the Master.
pub fn report(root: &Sysroot) -> Option<GatewayReport> {
    REPORT_FILE.read(root)
}

pub(super) fn save_report(root: &Sysroot, report: &GatewayReport) -> Result<()> {
    let _lock = lock(root, "report")?;
    REPORT_FILE.write_if_changed(root, report)?;
    Ok(())
}

/// Brings this node's mirror up to date.
pub(super) fn update_mirror(root: &Sysroot) -> Result<()> {
    let _lock = lock(root, "store")?;
    mirror_with_certificates(root)
}

/// As [`mirror`], for the certificates too. A change of `router.toml` leaves them out, so that it
/// does not depend on them.
pub(super) fn mirror_with_certificates(root: &Sysroot) -> Result<()> {
    mirror(root)?;
    let Ok(shared) = VersionStore::shared(root) else {
        return Ok(());
    };
    let local = VersionStore::local(root);
    certificates::storage::mirror(&shared.certificate_files(), &local.certificate_files())
}

/// Copies newer versions from the cluster to this node, or back. The caller holds the store lock.
fn mirror(root: &Sysroot) -> Result<()> {
    let local = VersionStore::local(root);
    // Without the cluster's file system there is nothing to mirror.
    let Ok(shared) = VersionStore::shared(root) else {
        return Ok(());
    };

    match (shared.key(), local.key()) {
        (Some(key), _) => local.set_key(&key)?,
        (None, Some(key)) => shared.set_key(&key)?,
        (None, None) => return Ok(()),
    }

    let (from, to) = if local.newest_number() > shared.newest_number() {
        (local, shared)
    } else {
        (shared, local)
    };
    if from.newest_checksum() != to.newest_checksum() {
        from.copy_versions_to(&to)?;
    }
    working_copy::refresh(root)
}
