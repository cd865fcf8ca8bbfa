//! Removes downloads, and what an interrupted import has left.
//!
//! Only the node of an import knows that nothing writes to its disk any more. Shared LVM would give
//! a freed volume's blocks to the next guest, and a node that is offline may still reach them.

use anyhow::{Result, ensure};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::System;
use cias_platform::guests::{config, template};
use cias_platform::json_file::{JsonFile, Replaceable};
use cias_platform::{pmxcfs, storage};
use cias_site::template::{DOWNLOAD_PREFIX, IMAGES_ON_NODE};
use serde::{Deserialize, Serialize};

use crate::restore::remove_placeholder;

/// Written before `qm create`, and only for a VMID without a guest or a disk.
pub(super) const BEGUN_IMPORT: JsonFile<BegunImport, Replaceable> =
    JsonFile::local("/var/lib/cias/template-import.json", 0o644);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct BegunImport {
    pub(super) node: String,
    pub(super) vmid: u32,
    pub(super) storage: String,
}

pub(super) fn remove(system: &System) -> Result<()> {
    let root = &system.root;
    if let Some(begun) = BEGUN_IMPORT.read(root)? {
        ensure!(
            !template::is_being_created(root, begun.vmid),
            ErrorClass::TryLater.error("an import is still running")
        );
        // Without the import's placeholder, others may have used the VMID since.
        let placeholder = config::vm_config_file(&begun.node, begun.vmid);
        if config::restore_placeholder(root, begun.vmid)?.as_ref() == Some(&placeholder) {
            for disk in template::disks_of(system.runner, &begun.storage, begun.vmid)? {
                system.runner.run(&storage::free_volume(&disk))?;
            }
            remove_placeholder(root, &placeholder, begun.vmid)?;
        }
        pmxcfs::require_mounted(root)?;
        BEGUN_IMPORT.remove(root)?;
    }

    for name in root.list_dir(IMAGES_ON_NODE) {
        if name.starts_with(DOWNLOAD_PREFIX) {
            files::remove(&root.path(IMAGES_ON_NODE).join(name))?;
        }
    }
    Ok(())
}
