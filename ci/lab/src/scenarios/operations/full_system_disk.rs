//! A node's system disk fills up while it and the Master have guests.

use anyhow::{Result, ensure};

use super::start_guest;
use crate::nemesis::FILL_DISK;
use crate::rack::{NODE_NAMES, Rack};

const FULL: usize = 1;

/// A file in the bare mount point would keep pmxcfs from starting.
const WRITE_TO_ETC_PVE: &str = "{ [ -e /etc/pve/local ] && date >/etc/pve/written; }";

pub(crate) fn run(rack: &mut Rack) -> Result<()> {
    rack.slow_ha_manager_down()?;
    for (index, id) in [(0, 101), (FULL, 102)] {
        start_guest(rack, index, id, "a_mfs")?;
        rack.wait_until_guest_protected(id)?;
    }
    let guest_pid = || rack.servers[0].run("pgrep -f ^guest-101/kvm");
    let before = guest_pid()?;

    let fill = || {
        rack.servers[FULL].run(FILL_DISK)?;
        rack.wait_on(FULL, &format!("! {WRITE_TO_ETC_PVE}"))?;
        rack.wait_on(0, WRITE_TO_ETC_PVE)?;
        let alert = format!("[space:/@{}] failed", NODE_NAMES[FULL]);
        rack.wait_for_mail(&[&alert, "/etc/pve takes no writes"])
    };
    if rack.has_ha_manager() {
        rack.wait_until_watchdog_armed(FULL, 102)?;
        rack.expect_reset(FULL, fill)?;
    } else {
        fill()?;
    }

    rack.servers[FULL].run("rm /filler")?;
    rack.wait_on(FULL, WRITE_TO_ETC_PVE)?;
    // A reset has restarted pmxcfs, and the boot may have freed enough space for it.
    if !rack.has_ha_manager() {
        rack.wait_for_mail(&["pmxcfs had stopped taking writes, and was started again"])?;
    }
    rack.wait_until_healthy(3)?;
    rack.wait_until_guest_protected(102)?;
    ensure!(guest_pid()? == before, "guest 101 did not run on");
    Ok(())
}
