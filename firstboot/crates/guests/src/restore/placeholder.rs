//! Holds a guest's id during its restore on Proxmox VE 9 (docs/dev/facts-pve-9.md 6.6).

use anyhow::{Error, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::Sysroot;
use cias_platform::guests::{commands, config};
use cias_platform::{capabilities, pmxcfs};

/// Lets `run` execute `restore`, which writes the configuration `file` of guest `id`. Frees the id
/// again if that fails.
///
/// With `enforce` in the option `next-id`, Proxmox VE refuses a new guest whose id was used before or
/// is out of range. It always restores over an existing guest, so an empty one is created first.
pub(crate) fn restore_over_placeholder(
    root: &Sysroot,
    file: &str,
    id: u32,
    restore: Command,
    run: impl FnOnce(&Command) -> Result<()>,
) -> Result<()> {
    if !capabilities::of(root).restores_over_placeholders {
        return run(&restore);
    }
    if !pmxcfs::create_new(&root.path(file))? {
        return Err(id_is_taken(id));
    }

    let restored = run(&commands::replacing_guest(restore));
    if restored.is_err() {
        remove_placeholder(root, file, id)?;
    }
    restored
}

/// Removes the [placeholder](config::restore_placeholder) of guest `id`, if the configuration `file`
/// is one.
pub fn remove_placeholder(root: &Sysroot, file: &str, id: u32) -> Result<()> {
    if root.try_exists(file)? && config::restore_placeholder(root, id)?.is_some() {
        files::remove(&root.path(file))?;
    }
    Ok(())
}

pub(crate) fn id_is_taken(id: u32) -> Error {
    ErrorClass::Refused.error(format!("a node has guest {id} again"))
}
