//! Shuts a VM down by its power button. Unlike `qm shutdown`, this needs neither `/etc/pve` nor the
//! VM's configuration.

use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_host::qmp;
use cias_host::system::System;
use cias_host::wait::Wait;
use cias_platform::guests::local::VM_PID_DIR;

use super::processes;

/// Sends the ACPI event through QEMU's monitor, and fails if the VM still runs after `timeout`.
pub fn shut_down(system: &System, id: u32, timeout: Duration) -> Result<()> {
    let socket = format!("{VM_PID_DIR}/{id}.qmp");
    let monitor = UnixStream::connect(system.root.path(&socket))
        .with_context(|| format!("connecting to {socket}"))?;
    qmp::send_first(&monitor, "system_powerdown")
        .with_context(|| format!("writing to {socket}"))?;

    // The connection stays open during the wait, because QEMU may not have read the commands yet.
    ensure!(
        wait_for_exit(system, id, timeout)?,
        "guest {id} has ignored its power button for {} s",
        timeout.as_secs()
    );
    Ok(())
}

/// Returns whether the VM's process on this node exits within `timeout`.
pub(crate) fn wait_for_exit(system: &System, id: u32, timeout: Duration) -> Result<bool> {
    Wait::new(system.runner, timeout)
        .until(|| Ok(!processes::running(&system.root).contains_key(&id)))
}
