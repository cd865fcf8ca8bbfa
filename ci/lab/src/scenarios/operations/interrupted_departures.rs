//! `cias remove` and `cias leave` are killed after each of their writes, and run again.

use anyhow::Result;

use super::interrupted::run_with_kills;
use super::{assert_runs_on, departures, start_guest};
use crate::rack::{NODE_NAMES, Rack};

pub(crate) fn leave(rack: &mut Rack) -> Result<()> {
    departures::populate(rack, 2)?;
    rack.servers[2].power_off()?;
    rack.wait_on(0, "cias status | grep '2 of 3 voters'")?;
    run_with_kills(rack, 1, "cias remove pve-rack-a-1-2 --yes")?;
    departures::check_guests_adopted(rack, 0, NODE_NAMES[2])?;
    rack.wait_until_healthy(2)?;

    for (id, storage) in [(100, "local"), (105, "a_mfs")] {
        start_guest(rack, 0, id, storage)?;
    }
    run_with_kills(rack, 0, "cias leave --stay --yes")?;
    rack.servers[0].run(&format!(
        "touch /etc/pve/alone && [ ! -e {} ] && ! pgrep corosync",
        rack.shell().cluster_conf
    ))?;
    rack.servers[0].power_off()?;
    rack.wait_on(1, "cias watch nodes && [ -z \"$(ls /etc/pve/priv/cias/going)\" ] && [ $(ls /etc/pve/nodes) = pve-rack-a-1-1 ]")?;
    rack.wait_until_healthy(1)?;
    rack.wait_for_mail(&["pve-rack-a-0-1 has left"])?;
    for id in [100, 101, 105] {
        assert_runs_on(rack, id, 1)?;
    }
    Ok(())
}
