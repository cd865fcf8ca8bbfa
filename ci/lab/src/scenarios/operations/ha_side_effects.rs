//! What HA, the firewall and the backups of Proxmox VE 9 would do to an unprepared cluster.

use anyhow::Result;

use super::{assert_runs_on, start_guest};
use crate::rack::{NODE_NAMES, Rack};

/// A stand-in for vzdump's copy of a container, with a twentieth of the system disk free.
const OVERSIZED_COPY: &str = "mkdir /var/tmp/vzdumptmp7_110 && cd /var/tmp || exit
    fallocate -l $(( $(stat -f -c '(%a - %b / 20) * %S' .) )) large
    timeout 200 rsync --bwlimit=10 large /var/tmp/vzdumptmp7_110/
    code=$?; rm -r large vzdumptmp7_110; [ $code != 0 ] && [ $code != 124 ]";

pub(super) fn run(rack: &mut Rack) -> Result<()> {
    rack.slow_ha_manager_down()?;
    for id in [101, 102] {
        start_guest(rack, 1, id, "a_mfs")?;
    }

    rack.servers[2].run(OVERSIZED_COPY)?;
    rack.wait_for_mail(&["a container's backup was stopped", "vzdumptmp7_110"])?;

    rack.wait_on(0, "grep vrrp /etc/pve/priv/cias/firewall-rules")?;
    rack.servers[0].run(r"printf '[OPTIONS]\nenable: 1\n' >>/etc/pve/firewall/cluster.fw")?;
    rack.wait_until_healthy(3)?;

    give_start_order(rack)?;
    lose_watchdog(rack)
}

fn give_start_order(rack: &Rack) -> Result<()> {
    rack.wait_until_guest_protected(102)?;
    rack.servers[1].run("echo 'startup: order=1' >>/etc/pve/local/qemu-server/102.conf")?;

    rack.wait_for_mail(&["[failover:102]", "startup: order=1"])?;
    rack.wait_on(
        0,
        "grep 'guest 102 .*would stay down' <<<$(cias doctor --patient) && ! grep 102 /etc/pve/ha/resources.cfg",
    )?;
    assert_runs_on(rack, 102, 1)
}

/// The death of the HA manager resets its node at once, where a lost quorum would take a minute.
fn lose_watchdog(rack: &Rack) -> Result<()> {
    rack.wait_until_watchdog_armed(1, 101)?;
    rack.wait_on(1, r#"grep '"state":"active"' /etc/pve/local/lrm_status"#)?;
    rack.expect_reset(1, || {
        // The reset may end the command, so its result says nothing.
        let _ = rack.servers[1].run("systemctl kill --signal KILL pve-ha-lrm");
        Ok(())
    })?;
    rack.wait_for_mail(&[NODE_NAMES[1], "was reset by the HA manager", "watchdog-mux"])
}
