//! One server of today installs Proxmox VE 9 over the network, which stays first in its boot order.

use anyhow::{Result, ensure};

use super::pve9_install::{self, SYSTEM_FOUND};
use super::pxe::{self, DhcpServer, PxeServer};
use crate::backends::qemu::guest::{BootSource, QemuGuest};
use crate::backends::qemu::modern_board::Firmware;
use crate::backends::qemu::slow_motion::SlowMotion;
use crate::base::ImageVariant;
use crate::context::{Lab, Scenario};
use crate::harness::asserts;
use crate::harness::install_run::InstallRun;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "pve9-pxe",
    description: "Proxmox VE 9: installed over the network under UEFI, once, with network boot left first",
    image: ImageVariant::Pve9,
    run: over_the_network,
};

fn over_the_network(lab: &Lab) -> Result<()> {
    let mut run = pve9_install::prepare(lab, SCENARIO.name, Firmware::Uefi, 512, |_| ())?;
    let directory = pxe::make_netboot_directory(lab, &mut run)?;
    let foreign = asserts::fingerprint(run.disk_image("FOREIGN")?)?;
    let mac = run.machine.nics[0].clone();
    let _dhcp = DhcpServer::start(&run.net, &run.directory)?;
    let serve = PxeServer::start(lab, &run, &directory, &["--allow", &mac])?;

    let mut guest = boot_from_network(&run, "install")?;
    pve9_install::wait_for_installer(&mut guest, "cias: installation done")?;
    pve9_install::wait_for_installer(&mut guest, "Installation done, rebooting")?;
    drop(guest);

    run.machine.slow_motion = Some(SlowMotion::for_this_host());
    let mut guest = boot_from_network(&run, "boot")?;
    pve9_install::wait_for_installed_system(&mut guest)?;
    ensure!(
        guest.console().contains(SYSTEM_FOUND),
        "the boot check did not start the system:\n{}",
        guest.console_tail()
    );
    asserts::wait_until_done(&run, &mut guest)?;
    pve9_install::check_node(run.node(), "bond0")?;
    drop(guest);

    let events = serve.stop()?;
    let count = |kind| pxe::count_events(&events, &mac, kind);
    ensure!(
        (count("site"), count("refused")) == (1, 0),
        "{mac} did not install once: {events:#?}"
    );
    ensure!(
        asserts::fingerprint(run.disk_image("FOREIGN")?)? == foreign,
        "the disk with foreign data was changed"
    );
    Ok(())
}

/// Powers the server on. Its console goes into the directory `phase` of the scenario.
fn boot_from_network<'r>(run: &'r InstallRun, phase: &str) -> Result<QemuGuest<'r>> {
    let directory = run.directory.join(phase);
    QemuGuest::start(&run.net, &run.machine, BootSource::Network, &directory)
}
