//! The pinned founder is installed again: beside its cluster, away from it, and after its removal.

use anyhow::{Result, ensure};
use cias_platform::Platform;

use crate::base::ImageVariant;
use crate::context::{Lab, Scenario};
use crate::net::LabNetwork;
use crate::rack::{NODE_NAMES, Rack, Traffic};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "founder-reinstalled",
    description: "a held address is skipped; a reinstalled pinned founder joins its cluster, even if it has created another",
    image: ImageVariant::Services,
    run: founder_reinstalled,
};

fn founder_reinstalled(lab: &Lab) -> Result<()> {
    let net = LabNetwork::new()?;
    let mut rack = Rack::new(lab, &net, SCENARIO.name)?;
    rack.change_lab_address("add", "10.254.1.1")?;
    rack.grow_to(3)?;
    rack.wait_until_joined(3)?;
    rack.servers[1].run_expecting("hostname", 0, &[NODE_NAMES[2]])?;
    rack.note("the first address of the pool was skipped");

    rack.reinstall(0, &["system"])?;
    rack.wait_until_joined(3)?;
    rack.servers[0].run_expecting("cias status", 0, &["(node, 10.254.0.1)"])?;
    rack.note("the founder is back under its name");

    give_way_as_lone_founder(&rack)?;

    rack.servers[0].power_off()?;
    rack.wait_on(1, "cias status | grep 'pve-rack-a-1-. is the Master'")?;
    // For some seconds the server still counts as alive, and the command says to try again.
    rack.wait_on(1, &format!("cias remove {} --yes", NODE_NAMES[0]))?;
    rack.reinstall(0, &["system", "data"])?;
    rack.wait_until_joined(3)?;
    let name = match rack.platform {
        Platform::Pve3 => NODE_NAMES[4],
        Platform::Pve9 => NODE_NAMES[0],
    };
    rack.servers[0].run_expecting("hostname", 0, &[name])?;
    Ok(())
}

/// The first server creates a second cluster out of the others' reach, and then meets them.
fn give_way_as_lone_founder(rack: &Rack) -> Result<()> {
    let separation = [(0, 1), (1, 0), (0, 2), (2, 0)].map(|(from, to)| Traffic::Between(from, to));
    for traffic in separation {
        rack.drop_traffic(traffic)?;
    }
    rack.reinstall(0, &["system", "data"])?;
    rack.wait_on(0, "cias status | grep -F '(founder, 10.254.0.1): done'")?;

    let founder = &rack.servers[0];
    founder.run("echo precious | dd of=/mnt/mfs/a/precious conv=fsync")?;
    for traffic in separation {
        rack.pass_traffic(traffic)?;
    }
    rack.wait_on(0, "grep 'does not join.*has data' /var/log/cias/agent.log")?;
    let boots = founder.boot_count();
    founder.run("ip address | grep -F ' 10.254.0.1/' && touch /run/cias/give-way")?;

    // No command may run there meanwhile: sysvinit's SIGSTOP to all would stop its nsenter for good.
    rack.retry(|| {
        ensure!(founder.boot_count() > boots, "the founder has not rebooted");
        Ok(())
    })?;
    rack.wait_on(0, "cias status | grep -F '(node, 10.254.0.1)'")?;
    rack.wait_until_joined(3)?;
    founder.run("grep -r precious /data/*/cias-recovery/other-chunks-*")?;
    rack.wait_for_holder_of_vip()?;
    // The nodes may have reached the wrong metadata server meanwhile.
    for index in 0..3 {
        rack.wait_on(index, "hostname | dd of=/mnt/mfs/a/$HOSTNAME conv=fsync")?;
    }
    rack.note("the lone founder has set its data aside, and joined");
    Ok(())
}
