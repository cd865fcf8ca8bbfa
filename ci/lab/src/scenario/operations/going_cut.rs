//! `cias remove` and `cias leave` are killed after each of their writes, and run again.

use anyhow::Result;

use super::cuts::cut;
use super::{going, guest, runs_on};
use crate::rack::{NAMES, Rack};

pub fn leave(rack: &mut Rack) -> Result<()> {
    going::populate(rack, 2)?;
    rack.servers[2].power_off()?;
    rack.holds(0, "cias status | grep '2 of 3 voters'")?;
    cut(rack, 1, "cias remove pve-rack-a-1-2 --yes")?;
    going::are_adopted(rack, 0, NAMES[2])?;
    rack.whole(2)?;

    for (id, storage) in [(100, "local"), (105, "a_mfs")] {
        guest(rack, 0, id, storage)?;
    }
    cut(rack, 0, "cias leave --stay --yes")?;
    rack.servers[0]
        .run("touch /etc/pve/alone && [ ! -e /etc/pve/cluster.conf ] && ! pgrep corosync")?;
    rack.servers[0].power_off()?;
    rack.holds(1, "cias watch nodes && [ -z \"$(ls /etc/pve/priv/cias/going)\" ] && [ $(ls /etc/pve/nodes) = pve-rack-a-1-1 ]")?;
    rack.whole(1)?;
    rack.mails(&["pve-rack-a-0-1 has left"])?;
    [100, 101, 105]
        .into_iter()
        .try_for_each(|id| runs_on(rack, id, 1))
}
