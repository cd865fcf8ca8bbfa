//! Thirty HA guests leave a node and return, also with a command that is killed.

use anyhow::{Result, ensure};

use crate::node_shell::create_guest_command;
use crate::rack::{NODE_NAMES, Rack};

const GUESTS: std::ops::RangeInclusive<u32> = 101..=130;

/// Kills `cias maintenance on` once the journal has three times as many moves as ha-manager has workers.
const KILL_AMID_MOVES: &str = "cias maintenance on >/root/killed 2>&1 & \
    until [ $(ls /etc/pve/priv/cias/moves | grep -c '^[0-9]*$') -ge 12 ]; do kill -0 $! || exit 1; sleep 0.1; done; \
    kill -9 $!";

pub(super) fn run(rack: &mut Rack) -> Result<()> {
    let master = rack.wait_for_holder_of_vip()?;
    let (one, other) = ((master + 1) % 3, (master + 2) % 3);
    rack.slow_ha_manager_down()?;
    for id in GUESTS {
        rack.servers[one].run(&create_guest_command(id, "a_mfs", ""))?;
    }
    wait_until_all_run_on(rack, one)?;

    let has_moved = |index: usize| format!("guest {} is on {}", GUESTS.end(), NODE_NAMES[index]);
    rack.expect_no_reset(|| {
        rack.servers[one].run(KILL_AMID_MOVES)?;
        rack.run_and_show(one, "cias maintenance on", &[&has_moved(other)])?;
        wait_until_all_run_on(rack, other)?;
        rack.servers[one].run("grep '\"maintenance\":1' /etc/pve/ha/manager_status")?;

        rack.run_and_show(one, "cias maintenance off", &[&has_moved(one)])?;
        wait_until_all_run_on(rack, one)?;
        rack.wait_on(one, "! ls /etc/pve/priv/cias/moves | grep .")
    })?;

    ensure!(
        rack.wait_for_holder_of_vip()? == master,
        "the Master has changed during the moves"
    );
    Ok(())
}

fn wait_until_all_run_on(rack: &Rack, index: usize) -> Result<()> {
    let count = GUESTS.count();
    let name = NODE_NAMES[index];
    rack.wait_on(
        index,
        &format!("[ $(ha-manager status | grep -c '({name}, started)') = {count} ]"),
    )?;
    for server in 0..rack.servers.len() {
        let wanted = if server == index { count } else { 0 };
        rack.wait_on(
            server,
            &format!(
                "[ $(pgrep -af '^guest-1../kvm' | cut -d' ' -f2 | sort -u | wc -l) = {wanted} ]"
            ),
        )?;
    }
    Ok(())
}
