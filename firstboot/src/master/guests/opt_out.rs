//! The nodes whose site file no longer lets a Master take their guests: it says `guests.takeover = "leave"`, or has
//! the watchdog off.
//!
//! Their heartbeats say so too. But a node that was cut off during the change has only an old heartbeat, and may
//! become the Master before it hears a new one. `/etc/pve` tells it what it has missed.

use anyhow::Result;

use crate::host::files;
use crate::host::system::Sysroot;
use crate::site::Site;

const DIRECTORY: &str = "/etc/pve/priv/cias/no-takeover";

/// Records what the `site` file of this node, `me`, says. It needs quorum.
pub fn publish(root: &Sysroot, site: &Site, me: &str) -> Result<()> {
    let has_opted_out = !site.guests.restart() || !site.master.wants_watchdog();
    if has_opted_out == has(root, me) {
        return Ok(());
    }

    let file = root.path(&format!("{DIRECTORY}/{me}"));
    if has_opted_out {
        files::write_shared(&file, "")
    } else {
        files::remove(&file)
    }
}

/// Has this node opted out?
pub fn has(root: &Sysroot, node: &str) -> bool {
    root.has(&format!("{DIRECTORY}/{node}"))
}
