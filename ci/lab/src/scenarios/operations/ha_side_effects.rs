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
    start_guest(rack, 1, 101, "a_mfs")?;
    outwait_storage(rack)?;
    start_guest(rack, 1, 102, "a_mfs")?;

    rack.servers[2].run(OVERSIZED_COPY)?;
    rack.wait_for_mail(&["a container's backup was stopped", "vzdumptmp7_110"])?;

    rack.wait_on(0, "grep vrrp /etc/pve/priv/cias/firewall-rules")?;
    rack.servers[0].run(r"printf '[OPTIONS]\nenable: 1\n' >>/etc/pve/firewall/cluster.fw")?;
    rack.wait_until_healthy(3)?;

    give_start_order(rack)?;
    lose_watchdog(rack)
}

/// A resource of 0.5.0 loses most of its attempts, and they run out while `MooseFS` cannot be mounted.
fn outwait_storage(rack: &Rack) -> Result<()> {
    let server = &rack.servers[1];
    rack.wait_until_watchdog_armed(1, 101)?;
    server.run("ha-manager set 101 -comment 'added by CIAS' -max_restart 60")?;
    rack.wait_on(1, "grep 'max_restart 10' /etc/pve/ha/resources.cfg")?;

    // The attempts follow each other faster. The watchdog is armed, and keeps its time.
    server.run(
        "echo 4 >/etc/pve-standins-speed && chmod -x /usr/bin/mfsmount && umount -l /mnt/mfs \
         && kill -KILL $(pgrep -x mfsmount) $(cat /run/qemu-server/101.pid)",
    )?;
    rack.wait_on(1, "ha-manager status | grep 'vm:101.*error'")?;
    rack.slow_ha_manager_down()?;
    rack.note("ha-manager has given up on guest 101");

    server.run("chmod +x /usr/bin/mfsmount")?;
    rack.wait_on(1, "ha-manager status | grep 'vm:101.*started'")?;
    assert_runs_on(rack, 101, 1)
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
