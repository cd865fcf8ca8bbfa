//! The layout of the directory that servers install from over the network.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_site::region;
use nix::fcntl::Flock;
use serde::{Deserialize, Serialize};

use super::menu::{self, LOADER_MENUS};
use super::ownership;
use super::server_list::ServerList;

/// The file that describes the directory.
pub(crate) const DESCRIPTION_FILE: &str = "pxe.json";
/// The kernel, the initrds and the image.
const SERVED_DIR: &str = "served";
/// The menus, which a person may edit.
const MENUS_DIR: &str = "menus";
/// The first boot loaders, which `serve` writes.
pub(crate) const TFTP_DIR: &str = "tftp";
/// The site's data and the list of servers, which are never served as files.
pub(crate) const PRIVATE_DIR: &str = "private";

/// The kinds of firmware that the directory's installer boots on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Firmwares {
    #[default]
    Bios,
    BiosAndUefi,
}

impl Firmwares {
    pub(crate) fn has_uefi(self) -> bool {
        self == Self::BiosAndUefi
    }

    /// The format of such a directory. It is raised when an older version could misread it.
    pub(crate) fn directory_format(self) -> u32 {
        match self {
            Self::Bios => 1,
            Self::BiosAndUefi => 2,
        }
    }
}

/// A directory that `pxe` has made.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NetbootDir {
    pub(crate) format: u32,
    /// The build that servers install.
    pub(crate) build_id: String,
    /// The memory that a server needs, in MiB.
    pub(crate) memory_mib: u64,
    /// How many bytes a server downloads, at least.
    pub(crate) loaded_bytes: u64,
    /// How many initrds come before the image.
    pub(crate) initrds: usize,
    /// The value of `serial` in the stock menu.
    pub(crate) serial: Option<String>,
    #[serde(default)]
    pub(crate) firmwares: Firmwares,
    #[serde(skip)]
    pub(crate) path: PathBuf,
}

impl NetbootDir {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let shown = path.display();
        let text = match std::fs::read(path.join(DESCRIPTION_FILE)) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                return Err(ownership::not_owner_error(
                    path,
                    &format!("reading {shown}: {error}"),
                ));
            }
            Err(_) => {
                return Err(ErrorClass::BadInput.error(format!(
                    "there is no {DESCRIPTION_FILE} in {shown}: create the directory with \
                     `cias-builder pxe ISO --out {shown}`"
                )));
            }
        };

        let path = path
            .canonicalize()
            .with_context(|| format!("opening {shown}"))?;
        match serde_json::from_slice::<Self>(&text) {
            Ok(described) if described.format == described.firmwares.directory_format() => {
                Ok(Self { path, ..described })
            }
            _ => Err(ErrorClass::BadInput.error(format!(
                "{shown} is of another version of cias-builder; make it again"
            ))),
        }
    }

    pub(crate) fn create_subdirectories(&self) -> Result<()> {
        files::create_dir(&self.path.join(SERVED_DIR), 0o755)?;
        files::create_dir(&self.path.join(MENUS_DIR), 0o755)?;
        files::create_dir(&self.path.join(PRIVATE_DIR), 0o700)
    }

    pub(crate) fn write_description(&self) -> Result<()> {
        files::write_json(&self.path.join(DESCRIPTION_FILE), self, 0o644)
    }

    /// Fails unless every file that a server loads is there, readable and complete.
    pub(crate) fn require_complete(&self) -> Result<()> {
        self.check_files().map_err(|error| {
            ErrorClass::BadInput.error(format!(
                "{error:#}; make the directory again with `cias-builder pxe ISO --out {} --force`",
                cias_host::quote::path(&self.path)
            ))
        })
    }

    fn check_files(&self) -> Result<()> {
        for (_, name) in LOADER_MENUS {
            readable_bytes(&self.menu_path(name))?;
        }

        let mut served_bytes = readable_bytes(&self.served_path(menu::KERNEL_FILE))?;
        for index in 0..self.initrds {
            served_bytes += readable_bytes(&self.served_path(&menu::initrd_file(index)))?;
        }
        served_bytes += readable_bytes(&self.served_path(menu::IMAGE_FILE))?;
        anyhow::ensure!(
            served_bytes >= self.loaded_bytes,
            "the files in {} have {served_bytes} bytes, wanted at least {}",
            self.path.join(SERVED_DIR).display(),
            self.loaded_bytes
        );

        region::decode(&self.read_site_region()?)
            .with_context(|| format!("reading {}", self.site_path().display()))?;
        Ok(())
    }

    /// The path of a file that is served by HTTP.
    pub(crate) fn served_path(&self, name: &str) -> PathBuf {
        self.path.join(SERVED_DIR).join(name)
    }

    pub(crate) fn menu_path(&self, name: &str) -> PathBuf {
        self.path.join(MENUS_DIR).join(name)
    }

    pub(crate) fn tftp_root(&self) -> PathBuf {
        self.path.join(TFTP_DIR)
    }

    /// The path of a file that only the owner may read.
    pub(crate) fn private_path(&self, name: &str) -> PathBuf {
        self.path.join(PRIVATE_DIR).join(name)
    }

    pub(crate) fn site_path(&self) -> PathBuf {
        self.private_path("site.bin")
    }

    pub(crate) fn read_site_region(&self) -> Result<Vec<u8>> {
        files::read(&self.site_path())
    }

    pub(crate) fn server_list(&self) -> ServerList {
        server_list_in(&self.path)
    }
}

/// The list of servers of the netboot directory at `path`.
pub(crate) fn server_list_in(path: &Path) -> ServerList {
    ServerList {
        path: path.join(PRIVATE_DIR).join("machines.json"),
    }
}

/// Takes the lock that `serve` holds on the netboot directory at `path`.
pub(crate) fn take_serve_lock(path: &Path, busy: impl FnOnce() -> String) -> Result<Flock<File>> {
    let lock_path = path.join(PRIVATE_DIR).join("serve.lock");
    let lock = files::try_lock(&lock_path, busy)?;
    ownership::give_to_directory_owner(&lock_path);
    Ok(lock)
}

/// The size of a file, which must be readable and not empty.
fn readable_bytes(path: &Path) -> Result<u64> {
    let metadata = File::open(path)
        .and_then(|file| file.metadata())
        .with_context(|| format!("reading {}", path.display()))?;
    anyhow::ensure!(
        metadata.is_file() && metadata.len() > 0,
        "{} is empty, or not a file",
        path.display()
    );
    Ok(metadata.len())
}
