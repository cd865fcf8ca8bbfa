//! Keeps the last archive of a guest whose id another guest has taken.
//!
//! vzdump prunes by id, and Proxmox VE offers a destroyed guest's id again. No retention prunes the
//! newest archive of an id, so the danger begins with the new guest. Each node therefore looks through
//! the archives of a guest that is new to it. They show whose they are, so the earlier guest need
//! never have been seen.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_host::system::{Sysroot, System};
use cias_host::{files, mounts};
use cias_platform::backup_server::{self, PBS_TYPE, ServerBackup};
use cias_platform::guests::GuestKind;
use cias_platform::guests::config::{self, GuestConfig};
use cias_platform::guests::settings::GuestSettings;
use cias_platform::guests::volume::Storages;
use cias_platform::json_file::{JsonFile, Lenient};
use cias_platform::pmxcfs;
use cias_platform::storage::{self, Storage};
use cias_state::node::Node;
use cias_storage::backup::archive_names::{self, KEPT_INFIX};

use super::archive;

/// Shorter than creating a guest and backing it up.
pub(crate) const REUSED_ID_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Each [`GuestIdentity::key`] whose archives have been looked through.
static CHECKED_FILE: JsonFile<BTreeSet<String>, Lenient> =
    JsonFile::local("/var/lib/cias/checked-archives.json", 0o644);

const MOUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause after a storage could not be listed.
const STORAGE_RETRY_DELAY: Duration = Duration::from_mins(1);

/// The pause after an archive could not be read, which may mean reading it to its end.
const ARCHIVE_RETRY_DELAY: Duration = Duration::from_mins(30);

/// What tells a guest from another with its id.
struct GuestIdentity {
    config: GuestConfig,
    /// A tool that creates a VM again may give it the old name and MAC addresses, but not this.
    uuid: Option<String>,
}

impl GuestIdentity {
    fn parse(kind: GuestKind, id: u32, text: &str) -> Self {
        let settings = GuestSettings::parse(kind, text);
        let mut smbios = settings.get("smbios1").unwrap_or_default().split(',');
        Self {
            config: GuestConfig::parse(kind, id, text, &Storages::new()),
            uuid: smbios
                .find_map(|it| it.strip_prefix("uuid="))
                .map(str::to_owned),
        }
    }

    fn is_same(&self, other: &Self) -> bool {
        let has_other_uuid = self.uuid.is_some() && other.uuid.is_some() && self.uuid != other.uuid;
        !has_other_uuid && archive::is_same_guest(&self.config, &other.config)
    }

    /// Changes whenever the guest's archives on `storage` must be looked through again.
    fn key(&self, storage: &str) -> String {
        let identity = archive::describe_identity(&self.config);
        let uuid = self.uuid.as_deref().unwrap_or_default();
        format!("{storage} {} {identity} {uuid}", self.config.id)
    }
}

#[derive(Default)]
pub(crate) struct ReusedIdWatcher {
    /// When a key that has failed is tried again.
    retry_at: BTreeMap<String, Duration>,
}

impl ReusedIdWatcher {
    /// Touches a storage only if a guest is new or has changed.
    pub fn check(&mut self, system: &System) -> Result<()> {
        let root = &system.root;
        if !pmxcfs::claims_writable(root) {
            return Ok(());
        }
        let node = Node::load(root)?;
        self.check_node(system, &node.identity.name, node.site.gateway_vm())
    }

    fn check_node(&mut self, system: &System, node: &str, gateway: Option<u32>) -> Result<()> {
        let root = &system.root;
        let mut guests = finished_guests(root, node)?;
        // A new image of the gateway VM is meant to replace the old one.
        guests.retain(|guest| Some(guest.config.id) != gateway);
        self.retry_at.retain(|_, time| *time > system.runner.now());

        let recorded = CHECKED_FILE.read_or_default(root);
        let mut checked = BTreeSet::new();
        for (name, storage) in config::read_storages(root)? {
            if !storage.is_usable_on(node) || !storage.holds_backups() {
                continue;
            }

            let mut listing = None;
            for guest in &guests {
                let key = guest.key(&name);
                if recorded.contains(&key) {
                    checked.insert(key);
                    continue;
                }
                if self.retry_at.contains_key(&key) {
                    continue;
                }

                let delay = match listing.get_or_insert_with(|| list(system, &name, &storage)) {
                    Ok(all) => match protect_earlier_guests(system, guest, &storage, all) {
                        Ok(()) => {
                            checked.insert(key);
                            continue;
                        }
                        Err(error) => {
                            log::info!("backups: {error:#}");
                            ARCHIVE_RETRY_DELAY
                        }
                    },
                    Err(error) => {
                        log::debug!("backups: {name} cannot be listed: {error:#}");
                        STORAGE_RETRY_DELAY
                    }
                };
                self.retry_at.insert(key, system.runner.now() + delay);
            }
        }

        if checked != recorded {
            CHECKED_FILE.write(root, &checked)?;
        }
        Ok(())
    }
}

/// The node's guests, except those that are being created or restored.
fn finished_guests(root: &Sysroot, node: &str) -> Result<Vec<GuestIdentity>> {
    let mut guests = Vec::new();
    for kind in GuestKind::ALL {
        for id in config::guests_of_node(root, node, kind)? {
            // A guest may move at any time.
            let Some(text) = files::read_editable(&root.path(&kind.config_file(node, id)))? else {
                continue;
            };
            let guest = GuestIdentity::parse(kind, id, &text);
            let is_unfinished = ["create", "clone"].contains(&guest.config.lock.as_str());
            if !is_unfinished && !config::is_placeholder(kind, &text) {
                guests.push(guest);
            }
        }
    }
    Ok(guests)
}

/// The names of a storage's files, or a backup server's volumes.
fn list(system: &System, name: &str, storage: &Storage) -> Result<Vec<String>> {
    if storage.kind == PBS_TYPE {
        let backups = backup_server::list(system.runner, name)?;
        return Ok(backups.into_iter().map(|it| it.volume).collect());
    }
    let Some(directory) = storage.backup_directory() else {
        return Ok(Vec::new());
    };
    // The directory is missing while its file system is not mounted.
    ensure!(
        mounts::is_responsive(system, &directory, MOUNT_TIMEOUT),
        "{directory} is missing or hangs"
    );
    system.root.try_list_dir(&directory)
}

/// The paths or volumes in a storage's `listing` that have the guest's id, the newest first.
fn archives_of(guest: &GuestConfig, storage: &Storage, listing: &[String]) -> Vec<String> {
    if let Some(directory) = storage.backup_directory() {
        let names = archive_names::finished_archives(listing, guest.kind, guest.id);
        return names
            .iter()
            .map(|name| format!("{directory}/{name}"))
            .collect();
    }
    let mut volumes = listing.to_vec();
    volumes.retain(|volume| {
        ServerBackup::parse(volume).is_some_and(|it| it.kind == guest.kind && it.guest == guest.id)
    });
    volumes.sort_by(|one, other| other.cmp(one));
    volumes
}

/// Protects the newest archive of each other guest that has had the id. One that cannot be read does
/// not keep the older ones from being protected.
fn protect_earlier_guests(
    system: &System,
    guest: &GuestIdentity,
    storage: &Storage,
    listing: &[String],
) -> Result<()> {
    let GuestConfig { kind, id, .. } = guest.config;
    let paths = archives_of(&guest.config, storage, listing);
    let read = |path: &String| {
        // With this option `tar` stops at the configuration.
        let text = archive::read_config(system, kind, path, &["--occurrence"])
            .with_context(|| format!("{path} cannot be read, so its guest is unknown"))?;
        anyhow::Ok(GuestIdentity::parse(kind, id, &text))
    };

    // A storage may keep hundreds of archives of a guest.
    let is_own = |path: &String| read(path).is_ok_and(|archived| archived.is_same(guest));
    if let [newest, _, .., oldest] = &paths[..]
        && is_own(newest)
        && is_own(oldest)
    {
        return Ok(());
    }

    let mut result = Ok(());
    let mut protected: Vec<GuestIdentity> = Vec::new();
    for path in &paths {
        match read(path) {
            Ok(archived)
                if protected
                    .iter()
                    .chain([guest])
                    .any(|it| it.is_same(&archived)) => {}
            Ok(archived) => {
                protect(system, path).with_context(|| format!("protecting {path}"))?;
                let identity = archive::describe_identity(&archived.config);
                log::info!(
                    "backups: {path} is kept: it is the last of an earlier guest {id}, {identity}"
                );
                protected.push(archived);
            }
            Err(error) => result = Err(error),
        }
    }
    result
}

fn protect(system: &System, path: &str) -> Result<()> {
    let root = &system.root;
    if let Some(on_server) = ServerBackup::parse(path) {
        system.runner.run(&on_server.protect())?;
        return Ok(());
    }
    if storage::of(root).has_protected_backups {
        return files::write(&root.path(&format!("{path}.protected")), "", 0o644);
    }

    let (directory, name) = path.rsplit_once('/').unwrap_or_default();
    if name.contains(KEPT_INFIX) {
        return Ok(());
    }
    let kept_name = name.replacen('.', &format!(".{KEPT_INFIX}"), 1);
    files::rename(
        &root.path(path),
        &root.path(&format!("{directory}/{kept_name}")),
    )
}

#[cfg(test)]
mod tests;
