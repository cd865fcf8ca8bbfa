//! The gateway's image travels on the ISO to a founder. An emulated server cannot run the VM, so
//! the scenario `gateway` covers the rest.

use anyhow::Result;
use toml_edit::value;

use super::{add_gateway, fixtures};
use crate::backends::qemu::slow_motion::SlowMotion;
use crate::base::ImageVariant;
use crate::context::{Lab, Scenario};
use crate::harness::install_run::{BOOT_TIMEOUT, InstallRun};
use crate::rack::UPSTREAM_ROUTER;
use crate::site::{self, FOUNDER_SERIAL, LabSite};

/// The scenario.
pub(crate) const SCENARIO: Scenario = Scenario {
    name: "gateway-on-iso",
    description: "a server installs itself from an ISO with the gateway's image, keeps that, and imports it as the guest 100",
    image: ImageVariant::Services,
    run,
};

/// With less memory the metadata server is killed at the first mount.
const SERVICES_MEMORY_MIB: u32 = 1280;

fn run(lab: &Lab) -> Result<()> {
    let image = fixtures::build_gateway_image(lab)?;
    let site = site::make(&lab.programs, &lab.directory.join(SCENARIO.name), |site| {
        site["network"]["wan_address"] = value("192.168.56.101/24");
        site["network"]["wan_gateway"] = value(UPSTREAM_ROUTER);
        add_gateway(site);
    })?;
    let site = LabSite {
        gateway: Some(image.out.into()),
        ..site
    };

    let mut run = InstallRun::from_site(lab, SCENARIO.name, FOUNDER_SERIAL, site)?;
    run.machine.memory_mib = SERVICES_MEMORY_MIB;
    run.install()?;
    run.machine.slow_motion = Some(SlowMotion::for_this_host());
    let mut guest = run.start()?;
    let node = run.node();
    guest.wait_until("the start of the gateway VM", BOOT_TIMEOUT, |_| {
        let logged = node.run("grep 'gateway: starts the guest 100' /var/log/cias/firstboot.log");
        Ok(logged.ok())
    })?;
    node.assert_output_contains("cat /etc/pve/nodes/*/qemu-server/100.conf", "net1: virtio=")?;
    node.assert_output_contains(
        "sha256sum /var/lib/vz/dump/cias-gateway.vma.gz",
        &image.sha256,
    )?;
    node.assert_output(
        "stat -c %s /var/lib/vz/images/100/vm-100-disk-1.raw",
        &(4_u64 << 30).to_string(),
    )
}
