//! A server whose NICs are cabled to different networks, with the real bonding driver.

use anyhow::{Result, ensure};
use cias_host::runner::Command;
use toml_edit::{Array, ArrayOfTables, DocumentMut, Item, Table, value};

use crate::backends::qemu::guest::QemuGuest;
use crate::context::Lab;
use crate::harness::asserts;
use crate::harness::install_run::{BOOT_TIMEOUT, FOUNDER_ADDRESS, InstallRun, copy_sparse};
use crate::site::FOUNDER_SERIAL;

/// The founder's address in the network `storage`.
const STORAGE_ADDRESS: &str = "172.31.0.1";

/// eth0 leads nowhere, eth1 to the LAN, eth2 has no cable yet, and eth3 and eth4 are for storage.
pub(crate) fn mixed_nics(lab: &Lab) -> Result<()> {
    let mut run = InstallRun::prepare(lab, "mixed-nics", FOUNDER_SERIAL, add_storage_network)?;
    run.machine.nics = (0..5).map(mac).collect();
    install_without_cables(&mut run)?;

    let mut guest = run.start()?;
    let ports: Vec<String> = guest.ports().map(ToOwned::to_owned).collect();
    run.net.set_connected(&ports[0], false)?;
    guest.set_link(2, false)?;
    for line in [
        "link add storage up type bridge",
        "address add 172.31.255.254/16 dev storage",
        // Otherwise the lab answers for the gateway on this port, too.
        &format!("link set {} arp off", ports[0]),
        &format!("link set {} master storage", ports[3]),
        &format!("link set {} master storage", ports[4]),
    ] {
        run.net.run(&Command::new("ip").args(line.split(' ')))?;
    }

    asserts::wait_until_done(&run, &mut guest)?;
    wait_for_members(&run, &mut guest, "bond0", "eth1")?;
    let node = run.node();
    node.assert_output_contains("cias status", "eth0 is outside bond0: it does not reach")?;

    guest.set_link(2, true)?;
    wait_for_members(&run, &mut guest, "bond0", "eth1 eth2")?;
    node.assert_output_contains("cat /etc/network/interfaces", "slaves eth1 eth2\n")?;

    // The doctor notices a cable that is moved afterwards.
    let count_findings = "cias doctor --patient | grep -c 'eth2 in its bond0' || true";
    for (is_connected, findings) in [(false, "1"), (true, "0")] {
        run.net.set_connected(&ports[2], is_connected)?;
        node.assert_output(count_findings, findings)?;
    }

    pull_lan_cables(&run, &mut guest)?;

    // Each bond fails over within its own network.
    guest.set_link(1, false)?;
    guest.set_link(3, false)?;
    wait_for_members(&run, &mut guest, "bond1", "eth3 eth4")?;
    guest.wait_until("answer in the storage network", BOOT_TIMEOUT, |_| {
        Ok(run.net.answers_ping(STORAGE_ADDRESS)?.then_some(()))
    })?;
    node.assert_output(
        "cat /sys/class/net/bond[01]/bonding/active_slave",
        "eth2\neth4",
    )
}

/// The server installs itself and boots without any link. That boot is then undone, so that the next
/// one is the first again.
fn install_without_cables(run: &mut InstallRun) -> Result<()> {
    run.machine.has_link = false;
    run.install()?;

    for disk in &run.machine.disks {
        copy_sparse(&disk.image, &disk.image.with_extension("installed"))?;
    }
    drop(run.boot()?);
    for disk in &run.machine.disks {
        std::fs::rename(disk.image.with_extension("installed"), &disk.image)?;
    }
    run.machine.has_link = true;
    Ok(())
}

/// Either of the LAN's NICs carries the address alone. Without both it is gone until they are back.
fn pull_lan_cables(run: &InstallRun, guest: &mut QemuGuest) -> Result<()> {
    for (nic, other) in [(1, 2), (2, 1)] {
        guest.set_link(nic, false)?;
        check_active_nic(run, guest, &format!("eth{other}"))?;
        guest.set_link(nic, true)?;
        // The next cable is only pulled once this one is known to be back.
        wait_for_link_state(run, guest, &format!("eth{nic}"), "up")?;
    }

    for nic in [1, 2] {
        guest.set_link(nic, false)?;
    }
    ensure!(
        !run.net.answers_ping(FOUNDER_ADDRESS)?,
        "{FOUNDER_ADDRESS} answers although no NIC has a link: the scenario shows nothing"
    );

    for nic in [1, 2] {
        guest.set_link(nic, true)?;
    }
    guest.wait_until("answer after all links were off", BOOT_TIMEOUT, |_| {
        Ok(run.net.answers_ping(FOUNDER_ADDRESS)?.then_some(()))
    })?;
    wait_for_link_state(run, guest, "eth2", "up")?;
    asserts::wait_until_done(run, guest)
}

fn check_active_nic(run: &InstallRun, guest: &mut QemuGuest, nic: &str) -> Result<()> {
    guest.wait_until(&format!("answer over {nic}"), BOOT_TIMEOUT, |_| {
        Ok(run.net.answers_ping(FOUNDER_ADDRESS)?.then_some(()))
    })?;
    let node = run.node();
    node.assert_output("cat /sys/class/net/bond0/bonding/active_slave", nic)
}

fn wait_for_link_state(
    run: &InstallRun,
    guest: &mut QemuGuest,
    nic: &str,
    wanted: &str,
) -> Result<()> {
    let state = format!("grep -A1 '^Slave Interface: {nic}$' /proc/net/bonding/bond0");
    guest.wait_until(&format!("link of {nic} {wanted}"), BOOT_TIMEOUT, |_| {
        let node = run.node();
        Ok(node
            .run(&state)?
            .contains(&format!("MII Status: {wanted}"))
            .then_some(()))
    })
}

fn mac(nic: u8) -> String {
    format!("52:54:00:ca:00:{:02x}", nic + 1)
}

fn add_storage_network(site: &mut DocumentMut) {
    let mut network = Table::new();
    network["name"] = value("storage");
    network["ports"] = value(Array::from_iter([mac(3), mac(4)]));
    network["subnet"] = value("172.31.0.0/16");
    site["networks"] = Item::ArrayOfTables(ArrayOfTables::from_iter([network]));
}

fn wait_for_members(
    run: &InstallRun,
    guest: &mut QemuGuest,
    bond: &str,
    wanted: &str,
) -> Result<()> {
    let read = format!("cat /sys/class/net/{bond}/bonding/slaves");
    guest.wait_until(&format!("{bond} of {wanted}"), BOOT_TIMEOUT, |_| {
        let members = run.node().try_run(&read)?.unwrap_or_default();
        Ok((members.trim() == wanted).then_some(()))
    })
}
