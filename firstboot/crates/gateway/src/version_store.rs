//! A directory with the latest versions of `router.toml`, the site's certificates, and the key for
//! the signed channel.

use anyhow::Result;
use cias_host::files;
use cias_host::hex;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_platform::cluster::stack::PMXCFS_SERVICE;
use cias_platform::{init, pmxcfs};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::ROUTER_TOML_PATH;
use super::load::{self, RouterConfig};
use super::numbered_files::{self, NumberedFiles};
use super::size::CompressedSize;
use super::store::{self, ROUTER_TOML};

const MAX_VERSIONS: usize = 10;

/// The share of `/etc/pve` for all versions together. Of a very large file, fewer are kept.
const MAX_SHARED_VERSIONS_BYTES: usize = 4 << 20;

/// One version of `router.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigVersion {
    /// Increases with every change, including a rollback.
    pub number: u64,
    /// When the version was made, in RFC 3339.
    pub time: String,
    /// The command or event that made it.
    pub note: String,
    /// The earlier version whose text this one restores.
    pub restores: Option<u64>,
    pub text: String,
}

impl ConfigVersion {
    pub(super) fn new(number: u64, note: &str, text: &str) -> Self {
        Self {
            number,
            time: cias_host::clock::timestamp(),
            note: note.to_owned(),
            restores: None,
            text: text.to_owned(),
        }
    }

    /// A new version with the text of this one.
    pub(super) fn restored_as(&self, number: u64, note: &str) -> Self {
        Self {
            restores: Some(self.origin()),
            ..Self::new(number, note, &self.text)
        }
    }

    pub(super) fn router(&self) -> Result<RouterConfig> {
        Ok(load::load(ROUTER_TOML, &self.text)?.router)
    }

    /// The version that first had this text.
    pub(super) fn origin(&self) -> u64 {
        self.restores.unwrap_or(self.number)
    }

    pub(super) fn id(&self) -> VersionId {
        VersionId {
            number: self.number,
            digest: hex::encode(Sha256::digest(&self.text)),
        }
    }
}

/// Identifies a version without its text. Number 0 means no version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VersionId {
    pub(crate) number: u64,
    /// The SHA-256 of the text.
    pub(crate) digest: String,
}

/// Either the cluster's store or this machine's own.
#[derive(Clone, Copy)]
pub(crate) struct VersionStore<'r> {
    root: &'r Sysroot,
    directory: &'static str,
    is_shared: bool,
}

impl<'r> VersionStore<'r> {
    /// The store on this machine's own disk.
    pub(crate) fn local(root: &'r Sysroot) -> Self {
        Self {
            root,
            directory: "/etc/cias-router",
            is_shared: false,
        }
    }

    /// The cluster's store. Fails unless its file system is mounted (docs/dev/facts.md 15).
    pub(crate) fn shared(root: &'r Sysroot) -> Result<Self> {
        if !pmxcfs::is_mounted(root) {
            let status = init::command_advice(root, PMXCFS_SERVICE, "status");
            return Err(
                ErrorClass::TryLater.error(format!("/etc/pve is not mounted: {status} shows why"))
            );
        }
        Ok(Self {
            root,
            directory: pmxcfs::cias::GATEWAY_VERSIONS_DIR,
            is_shared: true,
        })
    }

    /// The cluster's store if it has a version, and otherwise this machine's.
    pub(crate) fn preferred(root: &'r Sysroot) -> Self {
        Self::shared(root)
            .ok()
            .filter(|store| store.newest_number() > 0)
            .unwrap_or_else(|| Self::local(root))
    }

    /// The version numbers, in ascending order.
    pub(crate) fn numbers(&self) -> Vec<u64> {
        self.version_files().numbers()
    }

    /// The highest number, or 0.
    pub(crate) fn newest_number(&self) -> u64 {
        self.version_files().newest_number()
    }

    pub(crate) fn get(&self, number: u64) -> Result<ConfigVersion> {
        self.version_files().read(number)
    }

    /// As [`Self::get`], for a number that the user has given.
    pub(crate) fn get_requested(&self, number: u64) -> Result<ConfigVersion> {
        if !self.numbers().contains(&number) {
            return Err(store::unknown_version_error(&format!(
                "no version {number}"
            )));
        }
        self.get(number)
    }

    /// Tells whether the newest version has changed, without unpacking it.
    pub(crate) fn newest_checksum(&self) -> Option<String> {
        self.version_files().checksum(self.newest_number())
    }

    /// The version with the highest number.
    pub(crate) fn newest(&self) -> Result<Option<ConfigVersion>> {
        self.numbers()
            .pop()
            .map(|number| self.get(number))
            .transpose()
    }

    /// Adds a version, and drops the oldest beyond the limits.
    pub(crate) fn put(&self, version: &ConfigVersion) -> Result<()> {
        let packed = numbered_files::pack(version)?;
        if self.is_shared {
            CompressedSize::of_packed(&packed).require_fits_cluster(ROUTER_TOML)?;
        }

        self.version_files().write(version.number, &packed)?;
        self.drop_old_versions()
    }

    /// Copies the versions that `target` lacks, or has with other contents.
    pub(crate) fn copy_versions_to(&self, target: &Self) -> Result<()> {
        // Copy the newest first, so that a concurrent reader never takes an older one for it.
        for number in self.numbers().into_iter().rev() {
            self.version_files()
                .copy_to::<ConfigVersion>(number, &target.version_files())?;
            target.drop_old_versions()?;
        }
        Ok(())
    }

    fn drop_old_versions(&self) -> Result<()> {
        let files = self.version_files();
        let mut oldest_kept = 0;
        let mut bytes = 0;
        for number in files.numbers().into_iter().rev().take(MAX_VERSIONS) {
            bytes += files.reserved_bytes(number);
            if self.is_shared && bytes > MAX_SHARED_VERSIONS_BYTES {
                break;
            }
            oldest_kept = number;
        }
        files.remove_before(oldest_kept)
    }

    fn version_files(&self) -> NumberedFiles<'r> {
        self.files_in("versions")
    }

    pub(crate) fn certificate_files(&self) -> NumberedFiles<'r> {
        self.files_in("certificate-store")
    }

    fn files_in(&self, subdirectory: &str) -> NumberedFiles<'r> {
        NumberedFiles {
            root: self.root,
            directory: format!("{}/{subdirectory}", self.directory),
            is_shared: self.is_shared,
        }
    }

    pub(crate) fn key(&self) -> Option<String> {
        self.root
            .read_trimmed(&format!("{}/key", self.directory))
            .filter(|key| !key.is_empty())
    }

    /// Sets the key. On a machine's own disk, the versions and certificates under another key belong
    /// to another site: they are deleted, and the working copy is moved aside.
    pub(crate) fn set_key(&self, key: &str) -> Result<()> {
        if self.key().is_some_and(|known| known == key) {
            return Ok(());
        }

        if !self.is_shared {
            self.version_files().remove_all()?;
            self.certificate_files().remove_all()?;
            if self.root.exists(ROUTER_TOML_PATH) {
                let copy = self.root.path(ROUTER_TOML_PATH);
                files::rename(&copy, &copy.with_extension("toml.old"))?;
            }
        }

        let path = self.root.path(&format!("{}/key", self.directory));
        if self.is_shared {
            return pmxcfs::write_shared(&path, format!("{key}\n"));
        }
        files::create_dir(&self.root.path(self.directory), 0o755)?;
        files::write(&path, format!("{key}\n"), 0o600)
    }
}
