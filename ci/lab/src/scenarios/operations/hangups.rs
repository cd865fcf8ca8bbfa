//! The session of a command ends halfway, nobody repeats the command, and then the Master dies.

use anyhow::{Result, ensure};

use super::interrupted::{page_promises_redundancy, status_json};
use crate::rack::Rack;

/// Hangs up on `cias rotate` once it has stopped keepalived on all nodes but the Master.
const HANG_UP_ON_ROTATION: &str = "cias rotate --yes >/root/said 2>&1 & \
    until [ -e /etc/pve/priv/cias/former-keys ]; do kill -0 $! || { cat /root/said; exit 1; }; done; \
    kill -HUP $!; ! wait $!";

/// The loser fails with 1, long before its own limit of five minutes.
const SWITCH: &str = "timeout 120 cias switch --force; [ $? -le 1 ]";

/// Kills `cias switch` once it has raised this node's priority.
const KILL_SWITCH: &str = "cias switch --force >/root/said 2>&1 & \
    until [ -e /var/lib/cias/switched ]; do kill -0 $! || break; done; kill -KILL $!; true";

const HAS_OWN_PRIORITY: &str = "! grep 'priority 254' /etc/keepalived/keepalived.conf";

pub(crate) fn run(rack: &mut Rack) -> Result<()> {
    for line in [SWITCH, KILL_SWITCH] {
        loser_of_two_switches_gets_its_priority_back(rack, line)?;
    }
    stopped_keepalived_is_reported(rack)?;
    failover_outlives_a_rotation(rack)
}

/// The Master, and the two other servers.
fn roles(rack: &Rack) -> Result<(usize, [usize; 2])> {
    let (master, _) = rack.wait_until_settled()?;
    Ok((master, [(master + 1) % 3, (master + 2) % 3]))
}

fn loser_of_two_switches_gets_its_priority_back(rack: &Rack, line: &str) -> Result<()> {
    let (former, others) = roles(rack)?;
    let mut commands = Vec::new();
    for index in others {
        let output = std::fs::File::create(rack.directory().join(format!("switch-{index}")))?;
        commands.extend(rack.servers[index].spawn(line, output)?);
    }
    for mut command in commands {
        ensure!(command.wait()?.success(), "`{line}` has failed");
    }

    rack.retry(|| {
        let (master, _) = rack.master_and_term()?;
        ensure!(master != former, "the role has not moved");
        for index in (0..3).filter(|index| *index != master) {
            rack.servers[index].run(HAS_OWN_PRIORITY)?;
        }
        Ok(())
    })?;
    rack.wait_on(former, "cias release")?;
    rack.wait_on_each(HAS_OWN_PRIORITY)
}

/// A keepalived that the administrator has stopped stays so.
fn stopped_keepalived_is_reported(rack: &Rack) -> Result<()> {
    let (master, others) = roles(rack)?;
    for index in others {
        rack.wait_on(
            index,
            "[ ! -e /run/cias/keepalived-rests ] && service keepalived stop",
        )?;
    }
    wait_for_page(rack, master, "because its keepalived")?;
    rack.retry(|| {
        let is_promised = page_promises_redundancy(rack, master)?;
        ensure!(!is_promised, "the page promises a failover");
        Ok(())
    })?;

    for index in others {
        rack.wait_on(index, "cias run")?;
    }
    Ok(())
}

fn failover_outlives_a_rotation(rack: &Rack) -> Result<()> {
    let (master, others) = roles(rack)?;
    let coordinator = &rack.servers[others[0]];
    coordinator.run(HANG_UP_ON_ROTATION)?;
    wait_for_page(rack, master, "`cias rotate` has not finished")?;
    for index in others {
        rack.wait_on(index, "pgrep -x keepalived")?;
    }

    // Only the Master gets the new VRRP password, as if the command had died one step later.
    rack.servers[master].run(
        "sed -i 's/auth_pass .*/auth_pass another/' /etc/keepalived/keepalived.conf && service keepalived reload",
    )?;
    for index in others {
        rack.wait_on(index, "! pgrep -x keepalived")?;
    }
    ensure!(
        rack.wait_for_holder_of_vip()? == master,
        "server {master} has lost the VIP"
    );

    rack.servers[master].power_off()?;
    rack.retry(|| rack.master_and_term())?;
    rack.note("another node has taken over");

    rack.servers[master].power_on()?;
    rack.wait_until_settled()?;
    rack.wait_on(others[0], "cias rotate --yes")?;
    rack.wait_until_healthy(3)
}

fn wait_for_page(rack: &Rack, index: usize, text: &str) -> Result<()> {
    rack.retry(|| {
        let page = status_json(rack, index)?;
        ensure!(page.contains(text), "the page lacks {text:?}: {page}");
        Ok(())
    })
}
