//! How long an HA guest stays down once its node has quorum again.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::Timings;
use crate::node_shell::{create_guest_command, quorum_is};
use crate::rack::{Rack, RackServer};

const GUEST: u32 = 101;

/// The worst case: the founder's pmxcfs decides when locks expire, and counts anew after its boot.
const FOUNDER: usize = 0;

/// What a server's firmware takes.
const REBOOT_TIME: Duration = Duration::from_secs(50);

pub(super) fn after_power_cut(rack: &mut Rack, timings: &mut Timings) -> Result<()> {
    start_guest_beside_manager(rack)?;
    rack.cut_site_power()?;
    rack.servers.iter().try_for_each(RackServer::power_on)?;

    let what = "HA guests after a site's power cut, from quorum";
    timings.add(what, time_from_quorum_to_guest(rack)?);
    Ok(())
}

pub(super) fn after_reset(rack: &mut Rack, timings: &mut Timings) -> Result<()> {
    start_guest_beside_manager(rack)?;
    rack.cut_power(&[FOUNDER])?;
    std::thread::sleep(REBOOT_TIME);
    rack.servers[FOUNDER].power_on()?;

    let what = "HA guests of a node that resets, from its return";
    timings.add(what, time_from_quorum_to_guest(rack)?);
    Ok(())
}

/// The founder gets the guest and the active manager, so that each run waits for the same locks.
fn start_guest_beside_manager(rack: &mut Rack) -> Result<()> {
    rack.form_cluster(3)?;
    rack.use_real_ha_rounds()?;
    let others = &rack.servers[1..];

    for server in others {
        server.run("systemctl stop pve-ha-crm")?;
    }
    rack.servers[FOUNDER].run(&create_guest_command(GUEST, "a_mfs", ""))?;
    rack.wait_until_watchdog_armed(FOUNDER, GUEST)?;
    for server in others {
        server.run("systemctl start pve-ha-crm")?;
    }
    rack.sync_disks()
}

fn time_from_quorum_to_guest(rack: &Rack) -> Result<Duration> {
    rack.wait_on(FOUNDER, &quorum_is(true))?;
    let began = Instant::now();

    let runs_guest = format!("pgrep -f '^guest-{GUEST}/kvm'");
    let count_hosts = || {
        let servers = rack.servers.iter();
        servers.filter(|it| it.run(&runs_guest).is_ok()).count()
    };
    rack.retry(|| {
        ensure!(count_hosts() > 0, "guest {GUEST} does not start");
        Ok(())
    })?;
    let time = began.elapsed();

    rack.wait_until_guest_protected(GUEST)?;
    ensure!(count_hosts() == 1, "guest {GUEST} does not run once");
    Ok(time)
}
