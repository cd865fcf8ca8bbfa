//! `/etc/pve/.vmlist`: every guest of the cluster and the node that owns it (docs/facts.md 15).

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use cias_host::system::Sysroot;
use serde::Deserialize;

use super::Kind;
use crate::pmxcfs::GUEST_LIST_FILE;

#[derive(Debug, Deserialize)]
pub struct GuestList {
    #[serde(default)]
    pub ids: BTreeMap<u32, ListedGuest>,
}

#[derive(Debug, Deserialize)]
pub struct ListedGuest {
    pub node: String,
    /// `qemu` or `openvz`.
    #[serde(rename = "type")]
    pub type_name: String,
}

impl GuestList {
    pub fn read(root: &Sysroot) -> Result<Self> {
        serde_json::from_str(&root.text(GUEST_LIST_FILE)?)
            .with_context(|| format!("reading {GUEST_LIST_FILE}"))
    }
}

impl ListedGuest {
    pub fn kind(&self) -> Kind {
        if self.type_name == "openvz" {
            Kind::Container
        } else {
            Kind::Machine
        }
    }
}
