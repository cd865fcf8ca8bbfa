//! The site as one server sees it: its entry in `[[nodes.machine]]` replaces keys of the site.

use serde::Serialize;

use crate::reader::TableReader;
use crate::schema::Effect::AtNextUse;
use crate::schema::declare;
use crate::zfs_pool::PoolLayout;
use crate::{MachineEntry, Site, ZfsOptions, values};

/// `disks` in `[[nodes.machine]]`. What is empty or `None` is left to `[disks]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ServerDisks {
    pub models: Vec<String>,
    pub zfs_match: Vec<String>,
    pub zfs_pool: Option<PoolLayout>,
}

impl ServerDisks {
    pub(crate) fn read(section: &TableReader) -> Self {
        let selectors = |key, meaning| {
            declare(section, key, AtNextUse)
                .means(meaning)
                .since("0.6.0")
                .not_empty("name at least one disk, or remove the key")
                .list(values::disk_selector)
        };
        Self {
            models: selectors("match", "replaces `disks.match`"),
            zfs_match: selectors("zfs_match", "replaces `disks.zfs_match`"),
            zfs_pool: declare(section, "zfs_pool", AtNextUse)
                .means("replaces `disks.zfs_pool`")
                .since("0.6.0")
                .text(PoolLayout::parse),
        }
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Site {
    /// The site with the system disk, the file system and the data disks of the server that has this
    /// `entry`, or none.
    #[must_use]
    pub fn for_server(&self, entry: Option<&MachineEntry>) -> Self {
        let mut site = self.clone();
        let Self { install, disks, .. } = &mut site;
        disks.lacks_entry = entry.is_none() && self.has_entry_with_data_disks();

        let entry = entry.cloned().unwrap_or_default();
        install.disk = entry.disk.unwrap_or_else(|| self.install.disk.clone());
        install.filesystem = entry.filesystem.unwrap_or(install.filesystem);
        if !install.filesystem.is_zfs() {
            install.zfs = ZfsOptions::default();
        }

        disks.zfs_pool = entry.disks.zfs_pool.or(disks.zfs_pool);
        if !entry.disks.models.is_empty() {
            disks.models = entry.disks.models;
        }
        if !entry.disks.zfs_match.is_empty() {
            disks.zfs_match = entry.disks.zfs_match;
        }
        site
    }

    pub fn has_entry_with_data_disks(&self) -> bool {
        self.nodes.machine.iter().any(|it| !it.disks.is_empty())
    }
}
