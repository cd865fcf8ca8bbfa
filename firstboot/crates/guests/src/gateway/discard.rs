//! Makes way for the gateway VM of a site that is being recovered.

use anyhow::Result;
use cias_gateway::vm::GATEWAY_VM_ID;
use cias_host::system::System;
use cias_host::{clock, files};
use cias_platform::guests::GuestKind;
use cias_storage::backup::LOCAL_GATEWAY_ARCHIVE;

use super::vm::{self, LOCAL_IMAGES_DIR};

/// Stops the VM that a new cluster has imported on this node, and moves its files out of sight.
pub fn set_aside(system: &System) -> Result<()> {
    let root = &system.root;
    vm::shut_down(system)?;

    let aside = format!("/var/lib/vz/gateway-before-recovery-{}", clock::unix_now());
    for (path, suffix) in [
        (format!("{LOCAL_IMAGES_DIR}/{GATEWAY_VM_ID}"), ""),
        // A restore would prefer this copy of the new VM to the lost site's backups.
        (format!("{LOCAL_GATEWAY_ARCHIVE}.from"), ".vma.from"),
        (LOCAL_GATEWAY_ARCHIVE.to_owned(), ".vma"),
    ] {
        if root.try_exists(&path)? {
            files::rename(&root.path(&path), &root.path(&format!("{aside}{suffix}")))?;
        }
    }
    files::remove(&root.path(&GuestKind::Vm.local_config_file(GATEWAY_VM_ID)))
}
