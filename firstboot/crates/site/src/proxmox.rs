//! `[proxmox]`: settings of Proxmox VE itself.

use serde::Serialize;

use crate::reader::TableReader;
use crate::schema::Effect::AtOnce;
use crate::schema::declare;
use crate::values::{self, Validated};

/// The release of Proxmox VE that a site is made for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum ProxmoxVersion {
    #[serde(rename = "3.2")]
    Pve3,
    #[serde(rename = "9")]
    Pve9,
}

impl ProxmoxVersion {
    /// The value in the site file.
    pub fn number(self) -> &'static str {
        match self {
            Self::Pve3 => "3.2",
            Self::Pve9 => "9",
        }
    }

    pub fn parse(text: &str) -> Validated<Self> {
        match text {
            "3.2" => Ok(Self::Pve3),
            "9" => Ok(Self::Pve9),
            _ => Err("one of: 9, 3.2".to_owned()),
        }
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct ProxmoxConfig {
    /// `None` if the site may be used with either release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<ProxmoxVersion>,
    /// One of [`Self::REPOSITORIES`]. `None` leaves apt's sources as they are.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repository: Option<String>,
}

impl ProxmoxConfig {
    pub const REPOSITORIES: &[&str] = &["enterprise", "no-subscription", "test"];

    pub(crate) fn is_default(&self) -> bool {
        self.version.is_none() && self.repository.is_none()
    }
}

pub(crate) fn read(section: &TableReader) -> ProxmoxConfig {
    ProxmoxConfig {
        version: declare(section, "version", AtOnce)
            .means(
                "the release that the site is made for; ISOs and nodes of the other one refuse it. \
                 Without this key, `check` and `match` need `--iso`",
            )
            .text(ProxmoxVersion::parse),
        repository: declare(section, "repository", AtOnce)
            .means(
                "the [package repository](../how-to/update.md) of Proxmox VE 9; without the key, \
                 apt's sources stay as they are",
            )
            .text(values::one_of(ProxmoxConfig::REPOSITORIES)),
    }
}
