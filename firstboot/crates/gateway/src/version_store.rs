//! A directory with the latest versions of `router.toml` and the key for the signed channel.

use std::io::{Read, Write};

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_platform::pmxcfs;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::ROUTER_TOML_PATH;

const MAX_VERSIONS: usize = 10;

/// The largest file that Proxmox VE's cluster file system takes (docs/facts.md 15).
const MAX_SHARED_FILE_BYTES: usize = 128 << 10;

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
        let time = humantime::format_rfc3339_seconds(std::time::SystemTime::now()).to_string();
        Self {
            number,
            time,
            note: note.to_owned(),
            restores: None,
            text: text.to_owned(),
        }
    }

    /// The version that first had this text.
    pub(super) fn origin(&self) -> u64 {
        self.restores.unwrap_or(self.number)
    }

    pub(super) fn id(&self) -> VersionId {
        VersionId {
            number: self.number,
            digest: format!("{:x}", Sha256::digest(&self.text)),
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

    /// The cluster's store. Fails unless its file system is mounted (docs/facts.md 15).
    pub(crate) fn shared(root: &'r Sysroot) -> Result<Self> {
        if !pmxcfs::is_mounted(root) {
            return Err(ErrorClass::TryLater
                .error("/etc/pve is not mounted: `service pve-cluster status` shows why"));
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
        let names = self.root.list_dir(&format!("{}/versions", self.directory));
        let mut numbers: Vec<u64> = names
            .iter()
            .filter_map(|name| name.strip_suffix(".gz")?.parse().ok())
            .collect();
        numbers.sort_unstable();
        numbers
    }

    /// The highest number, or 0.
    pub(crate) fn newest_number(&self) -> u64 {
        self.numbers().pop().unwrap_or_default()
    }

    pub(crate) fn get(&self, number: u64) -> Result<ConfigVersion> {
        let path = self.root.path(&self.version_path(number));
        let read = || -> Result<ConfigVersion> {
            let mut json = Vec::new();
            GzDecoder::new(&*std::fs::read(&path)?).read_to_end(&mut json)?;
            Ok(serde_json::from_slice(&json)?)
        };
        read().with_context(|| format!("reading {}", self.version_path(number)))
    }

    /// The version with the highest number.
    pub(crate) fn newest(&self) -> Result<Option<ConfigVersion>> {
        self.numbers()
            .pop()
            .map(|number| self.get(number))
            .transpose()
    }

    /// Adds a version, and drops the oldest beyond ten.
    pub(crate) fn put(&self, version: &ConfigVersion) -> Result<()> {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
        gzip.write_all(&serde_json::to_vec(version)?)?;
        let packed = gzip.finish()?;

        if self.is_shared && packed.len() > MAX_SHARED_FILE_BYTES {
            return Err(ErrorClass::BadInput.error(format!(
                "router.toml: found {} bytes when packed, wanted at most {MAX_SHARED_FILE_BYTES}, which is all that \
                 /etc/pve takes: remove rows or notes",
                packed.len()
            )));
        }

        self.write(&self.version_path(version.number), &packed)?;
        let numbers = self.numbers();
        let old = &numbers[..numbers.len().saturating_sub(MAX_VERSIONS)];
        for number in old {
            files::remove(&self.root.path(&self.version_path(*number)))?;
        }
        Ok(())
    }

    pub(crate) fn key(&self) -> Option<String> {
        self.root
            .read_trimmed(&format!("{}/key", self.directory))
            .filter(|key| !key.is_empty())
    }

    /// Sets the key. On a machine's own disk, the versions under another key belong to another
    /// site: they are deleted, and the working copy is moved aside.
    pub(crate) fn set_key(&self, key: &str) -> Result<()> {
        if self.key().is_some_and(|known| known == key) {
            return Ok(());
        }

        if !self.is_shared {
            files::remove_dir_all(&self.root.path(&format!("{}/versions", self.directory)))?;
            if self.root.exists(ROUTER_TOML_PATH) {
                files::rename(
                    &self.root.path(ROUTER_TOML_PATH),
                    &self.root.path(ROUTER_TOML_PATH).with_extension("toml.old"),
                )?;
            }
        }

        self.write(
            &format!("{}/key", self.directory),
            format!("{key}\n").as_bytes(),
        )
    }

    fn version_path(&self, number: u64) -> String {
        format!("{}/versions/{number}.gz", self.directory)
    }

    fn write(&self, file: &str, bytes: &[u8]) -> Result<()> {
        let path = self.root.path(file);
        if self.is_shared {
            return pmxcfs::write_shared(&path, bytes);
        }
        files::create_dir(&self.root.path(self.directory), 0o755)?;
        files::create_dir(
            &self.root.path(&format!("{}/versions", self.directory)),
            0o755,
        )?;
        files::write(&path, bytes, 0o600)
    }
}
