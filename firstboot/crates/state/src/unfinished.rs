//! The traces by which health tells a command that runs from one that was cut short.

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::cluster::durability;
use cias_platform::pmxcfs;
use cias_platform::pmxcfs::cias::UNFINISHED_COMMANDS_DIR;

/// Names the operation that holds it.
pub const COORDINATOR_LOCK: &str = "/run/cias/update.lock";

/// Held during a long request, which goes on if its coordinator dies.
pub const STEP_LOCK: &str = "/run/cias/step.lock";

/// The new secrets, until all nodes have them.
pub const ROTATION_IN_PROGRESS: &str = "/var/lib/cias/rotation.json";

pub const REBUILD_JOURNAL: &str = "/var/lib/cias/rebuild.json";

pub const RECOVERY_JOURNAL: &str = "/var/lib/cias/recovery.json";

/// In `/run`, because the `cias run` of a boot finishes an addition.
pub const DISK_ADDITION_MARKER: &str = "/run/cias/disk-addition";

/// Not a record in `/etc/pve`, because a repair needs no quorum there.
pub const REPAIR_MARKER: &str = "/var/lib/cias/chunk-repair";

fn record_file(command: &str) -> String {
    format!("{UNFINISHED_COMMANDS_DIR}/{}", command.replace(' ', "_"))
}

/// Records that `node` begins a `command` that has no journal of its own, such as `cias upgrade`.
/// The record ends when that command succeeds on any node.
pub fn begin(root: &Sysroot, command: &str, node: &str) -> Result<()> {
    pmxcfs::write_shared(&root.path(&record_file(command)), node)?;
    durability::sync_pmxcfs(root)
}

/// Whether any node has begun `command`, and none has finished it.
pub fn is_begun(root: &Sysroot, command: &str) -> Result<bool> {
    root.try_exists(&record_file(command))
}

/// Without a record, `/etc/pve` is not written to.
pub fn end(root: &Sysroot, command: &str) -> Result<()> {
    if !root.exists(&record_file(command)) {
        return Ok(());
    }
    files::remove(&root.path(&record_file(command)))?;
    durability::sync_pmxcfs(root)
}

/// The commands that `node` has begun, and that no node has finished.
pub fn begun_on(root: &Sysroot, node: &str) -> Result<Vec<String>> {
    let mut commands = Vec::new();
    for name in root.try_list_dir(UNFINISHED_COMMANDS_DIR)? {
        let record = files::read_editable(&root.path(&record_file(&name)))?;
        if name.starts_with("cias_") && record.as_deref() == Some(node) {
            commands.push(name.replace('_', " "));
        }
    }
    Ok(commands)
}
