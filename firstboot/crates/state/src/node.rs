//! The context that steps, probes, operations, tasks and the voting daemons share.

use std::sync::Arc;

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_site::{NodeIdentity, Site, installed};

use crate::journal;
use crate::role::MasterRole;
use crate::shared_storage::SharedStorage;

/// This node. The site and the identity stay as they were loaded, whereas each question is answered
/// anew. Nothing here reads `/etc/pve`, which may hang.
#[derive(Clone)]
pub struct Node {
    pub root: Sysroot,
    pub site: Arc<Site>,
    pub identity: NodeIdentity,
}

impl Node {
    /// Reads the site file, and then the identity.
    pub fn load(root: &Sysroot) -> Result<Self> {
        let site = installed::load(root)?;
        Ok(Self::new(root, site, journal::read_identity(root)?))
    }

    /// For a caller that has read both already, or that plans with a site that is not installed.
    pub fn new(root: &Sysroot, site: impl Into<Arc<Site>>, identity: NodeIdentity) -> Self {
        Self {
            root: root.clone(),
            site: site.into(),
            identity,
        }
    }

    pub fn cluster_name(&self) -> &str {
        &self.site.site.cluster_name
    }

    pub fn is_master(&self) -> Result<bool> {
        Ok(MasterRole::read(&self.root)?.is_master())
    }

    pub fn storage(&self) -> SharedStorage {
        SharedStorage::of(&self.root, &self.site)
    }
}
