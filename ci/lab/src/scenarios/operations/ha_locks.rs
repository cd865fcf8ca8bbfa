//! After a power cut, HA guests do not wait for the locks of the previous boot, which last two minutes.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::{assert_runs_on, start_guest};
use crate::rack::{NODE_NAMES, Rack};

/// The guest of each server.
const GUESTS: [u32; 3] = [101, 102, 103];

const MANAGER_LOCK: &str = "ha_manager_lock";

pub(super) fn run(rack: &mut Rack) -> Result<()> {
    rack.slow_ha_manager_down()?;
    for (index, id) in GUESTS.into_iter().enumerate() {
        start_guest(rack, index, id, "a_mfs")?;
    }

    reset_node(rack)?;
    cut_site_power(rack)?;
    restart_daemons(rack)
}

/// A node that is not the manager returns before it is fenced.
fn reset_node(rack: &Rack) -> Result<()> {
    let manager = wait_for_locks(rack)?;
    let index = if manager == 2 { 1 } else { 2 };
    rack.servers[index].power_off()?;
    rack.servers[index].power_on()?;

    time_guests(rack, &[index], "a node's return")?;
    assert_released(rack, index, &[&agent_lock(index)])
}

/// The manager boots first, so that its quorum comes late.
fn cut_site_power(rack: &Rack) -> Result<()> {
    let manager = wait_for_locks(rack)?;
    let others: Vec<usize> = (0..3).filter(|index| *index != manager).collect();
    rack.cut_site_power()?;
    rack.servers[manager].power_on()?;
    rack.wait_on(
        manager,
        "systemctl is-active cias-ha-locks | grep activating && cias status | grep '1 of 3 voters'",
    )?;
    for &index in &others {
        rack.servers[index].power_on()?;
    }

    time_guests(
        rack,
        &[manager, others[0], others[1]],
        "the site's power cut",
    )?;
    assert_released(rack, manager, &[&agent_lock(manager), MANAGER_LOCK])?;
    for index in others {
        assert_released(rack, index, &[&agent_lock(index)])?;
    }
    Ok(())
}

/// Neither a restart, as in an upgrade, nor a second release may take a lock from a daemon.
fn restart_daemons(rack: &Rack) -> Result<()> {
    // Any node may have won the manager's lock, and not only the one that has released it.
    let manager = wait_for_locks(rack)?;
    let releases = || rack.servers[manager].run("journalctl -b -u cias-ha-locks | grep released");
    let before = releases()?;
    rack.expect_no_reset(|| {
        rack.servers[manager].run("systemctl restart cias-ha-locks pve-ha-lrm")?;
        wait_for_locks(rack)?;
        let after = releases()?;
        ensure!(after == before, "found {after}, wanted only {before}");
        Ok(())
    })
}

fn agent_lock(index: usize) -> String {
    format!("ha_agent_{}_lock", NODE_NAMES[index])
}

/// Waits until all locks are taken and on the disks. Returns the server that is the manager.
fn wait_for_locks(rack: &Rack) -> Result<usize> {
    for (index, id) in GUESTS.into_iter().enumerate() {
        rack.wait_until_watchdog_armed(index, id)?;
        rack.wait_on(
            index,
            &format!("ls /etc/pve/priv/lock/{}", agent_lock(index)),
        )?;
    }
    rack.sync_disks()?;

    rack.retry(|| {
        let line = format!("journalctl -b -u pve-ha-crm | grep \"acquired lock '{MANAGER_LOCK}'\"");
        let is_manager = |index: &usize| rack.servers[*index].run(&line).is_ok();
        let managers: Vec<usize> = (0..3).filter(is_manager).collect();
        ensure!(
            managers.len() == 1,
            "found the managers {managers:?}, wanted one"
        );
        Ok(managers[0])
    })
}

/// Waits until the guests of these `servers` run there, and nowhere else. Notes how long that has
/// taken since the first of them had quorum.
fn time_guests(rack: &Rack, servers: &[usize], event: &str) -> Result<()> {
    rack.wait_on(servers[0], r#"grep '"quorate": 1' /etc/pve/.members"#)?;
    let quorate_at = Instant::now();
    for &index in servers {
        assert_runs_on(rack, GUESTS[index], index)?;
    }
    let seconds = quorate_at.elapsed().as_secs();
    rack.note(&format!(
        "after {event}, HA guests run {seconds} s after quorum"
    ));
    Ok(())
}

/// Fails unless the server has released exactly these `locks` since its boot, and all of them before
/// the first start of an HA daemon.
fn assert_released(rack: &Rack, index: usize, locks: &[&str]) -> Result<()> {
    let journal = "journalctl -b -u cias-ha-locks -u pve-ha-crm -u pve-ha-lrm";
    let line = format!("{journal} | grep -oE 'released ha_[^,]*|Starting pve-ha-'");
    let found = rack.servers[index].run(&line)?;

    let releases: Vec<String> = locks
        .iter()
        .map(|lock| format!("released {lock}\n"))
        .collect();
    let rest = found.strip_prefix(&releases.concat());
    ensure!(
        rest.is_some_and(|rest| !rest.contains("released")),
        "found on server {index}:\n{found}\nwanted only {locks:?} released, and before the daemons"
    );
    Ok(())
}
