//! A second attempt with another cluster name: with an edited site file, and then as the guide says.

use anyhow::{Result, ensure};
use toml_edit::value;

use super::segment::{check_members, replace_secrets};
use crate::base::ImageVariant;
use crate::context::{Lab, Scenario};
use crate::harness::cluster::NODE_ADDRESSES;
use crate::net::LabNetwork;
use crate::rack::{Guide, GuideStep, Rack, reach_metadata_server};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "start-again",
    description: "a server with an edited site file is refused until it starts over; the guide gives a cluster another name",
    image: ImageVariant::Services,
    run: start_again,
};

const EDITED_NAME: &str = "edited";
const FINAL_NAME: &str = "final";

fn start_again(lab: &Lab) -> Result<()> {
    let mut guide = Guide::open(SCENARIO.name)?;
    let power_off = guide.step("poweroff")?;
    let check = guide.step("pvecm status")?;
    let start_over = guide.step("cias start-over")?;
    guide.finish()?;

    let net = LabNetwork::new()?;
    let mut rack = Rack::new(lab, &net, SCENARIO.name)?;
    rack.grow_to(2)?;
    rack.wait_until_joined(2)?;
    rack.servers[1].run_expecting(&start_over.command(), 5, &["is or was in a cluster"])?;
    rename_one_by_one(&mut rack, &start_over)?;

    for (index, server) in rack.servers.iter().enumerate() {
        // The shutdown may end the shell, so its exit code says nothing.
        server.output(&power_off.command())?;
        rack.wait_until_off(index)?;
    }
    replace_secrets(&mut rack)?;
    rack.site["site"]["cluster_name"] = value(FINAL_NAME);
    rack.site["disks"]["wipe"] = value("foreign");
    for index in 0..2 {
        rack.reinstall(index, &["system"])?;
    }
    rack.wait_until_joined(2)?;
    check.run(&rack, 1, &[FINAL_NAME])?;
    reach_metadata_server(&net)?;
    rack.retry(|| rack.check_storage())?;
    check_members(&rack, 0, FINAL_NAME, &NODE_ADDRESSES[..2])
}

/// Reinstalls the pinned founder beside the other node, and then that one.
fn rename_one_by_one(rack: &mut Rack, start_over: &GuideStep) -> Result<()> {
    rack.site["site"]["cluster_name"] = value(EDITED_NAME);
    rack.reinstall(0, &["system", "data"])?;
    rack.wait_on(0, "cias status | grep 'differs in site.cluster_name'")?;
    rack.reinstall(1, &["system", "data"])?;
    rack.wait_on(0, "cias status | grep 'cias start-over'")?;

    let founder = &rack.servers[0];
    let boots = founder.boot_count();
    let command = start_over.command();
    let killed = format!("(export CIAS_FAILPOINT='command reboot before'; {command}); exit $?");
    founder.run_expecting(&killed, 137, &[])?;
    // The reboot may end the shell, so its exit code says nothing.
    founder.output(&command)?;
    rack.retry(|| {
        ensure!(founder.boot_count() > boots, "the server has not rebooted");
        Ok(())
    })?;
    rack.wait_until_joined(2)?;
    rack.note("the edited site has its cluster");
    check_members(rack, 0, EDITED_NAME, &NODE_ADDRESSES[..2])
}
