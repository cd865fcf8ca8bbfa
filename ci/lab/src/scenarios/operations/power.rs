//! The building loses its power, and the servers run on batteries.

use anyhow::{Result, ensure};

use super::{assert_runs_on, start_guest};
use crate::net::LAB_ADDRESS;
use crate::rack::{INTERNET_ADDRESS, Rack, UPSTREAM_ROUTER};

fn change_upstream_addresses(rack: &Rack, verb: &str) -> Result<()> {
    for address in [UPSTREAM_ROUTER, INTERNET_ADDRESS] {
        rack.change_lab_address(verb, address)?;
    }
    Ok(())
}

fn set_ups_status(rack: &Rack, index: usize, status: &str) -> Result<()> {
    rack.servers[index].write_file(
        "/usr/sbin/apcaccess",
        0o755,
        format!("#!/bin/sh\n# A stand-in for apcupsd.\necho 'STATUS   : {status}'\n"),
    )
}

pub(crate) fn flicker(rack: &mut Rack) -> Result<()> {
    let reports_power_on =
        "cias watch power && cias watch power --later 99 | grep 'the power is on'";
    rack.change_lab_address("add", INTERNET_ADDRESS)?;
    rack.wait_on_each(reports_power_on)?;

    // An unreachable gateway is not a power failure.
    let change_gateway_block = |verb| {
        rack.wait_on_each(&format!(
            "iptables {verb} INPUT -s {LAB_ADDRESS},{INTERNET_ADDRESS} -j DROP"
        ))
    };
    change_gateway_block("-I")?;
    rack.wait_on_each(reports_power_on)?;
    change_gateway_block("-D")?;

    change_upstream_addresses(rack, "delete")?;
    rack.run_and_show(
        0,
        "cias watch power",
        &["the site shuts down in 15 minutes"],
    )?;
    rack.wait_for_mail(&["the power seems to be off"])?;
    rack.run_and_show(
        0,
        "cias watch power --later 15 --dry-run",
        &["shuts down now"],
    )?;
    rack.servers[1].run(reports_power_on)?;
    change_upstream_addresses(rack, "add")?;
    rack.run_and_show(0, "cias watch power --later 15", &["the power is on"])?;
    rack.wait_for_mail(&["the shutdown is called off"])?;

    // A UPS that reports mains power overrides the unreachable upstream addresses.
    set_ups_status(rack, 0, "ONLINE")?;
    change_upstream_addresses(rack, "delete")?;
    rack.servers[0].run(reports_power_on)?;
    change_upstream_addresses(rack, "add")?;

    set_ups_status(rack, 1, "ONBATT")?;
    rack.run_and_show(
        1,
        "cias watch power",
        &["the UPS runs on its battery: this node shuts down in 24 minutes"],
    )?;
    set_ups_status(rack, 1, "ONLINE")?;
    rack.servers[1].run(reports_power_on)?;

    // The Master's UPS gives one wrong reading.
    let wrong_once = "#!/bin/sh\n# A stand-in for apcupsd.\n\
                      if mkdir /run/was-read; then echo 'STATUS : ONBATT LOWBATT'; else echo 'STATUS : ONLINE'; fi\n";
    rack.servers[0].write_file("/usr/sbin/apcaccess", 0o755, wrong_once)?;
    rack.run_and_show(0, "cias watch power", &["the power is on"])?;
    rack.servers[0].run("grep 'reports a low battery' /var/log/cias/operations.log")?;
    rack.wait_until_healthy(2)
}

pub(crate) fn loss(rack: &mut Rack) -> Result<()> {
    rack.slow_ha_manager_down()?;
    for (index, id) in (0..3).zip(101..) {
        start_guest(rack, index, id, "a_mfs")?;
    }
    (101..104).try_for_each(|id| rack.wait_until_guest_protected(id))?;
    rack.change_lab_address("add", INTERNET_ADDRESS)?;
    rack.wait_on_each("cias watch power")?;

    change_upstream_addresses(rack, "delete")?;
    rack.run_and_show(
        0,
        "cias watch power && cias watch power --later 15",
        &["the site shuts down now"],
    )?;
    (0..3).try_for_each(|index| rack.wait_until_off(index))?;
    rack.note("all servers are off");
    change_upstream_addresses(rack, "add")?;

    // Any majority starts the site again, also one without the last Master.
    rack.servers[2].power_on()?;
    rack.servers[1].power_on()?;
    rack.wait_on(1, "cias status | grep 'is the Master.*2 of 3 voters'")?;
    rack.servers[0].power_on()?;
    rack.wait_until_healthy(3)?;
    for (index, id) in (0..3).zip(101..) {
        assert_runs_on(rack, id, index)?;
    }

    let log_times = |what: &str| -> Result<Vec<String>> {
        rack.servers
            .iter()
            .map(|server| {
                server.run(&format!(
                    "set -o pipefail; grep -hm1 '{what}' /var/log/cias/operations.log | cut -c-20"
                ))
            })
            .collect()
    };
    let guest_shutdowns = log_times("guest 10. has shut down")?;
    let node_poweroffs = log_times("poweroff")?;
    ensure!(
        guest_shutdowns.iter().max() <= node_poweroffs.iter().min()
            && node_poweroffs[1..]
                .iter()
                .all(|node| *node <= node_poweroffs[0]),
        "guests ended at {guest_shutdowns:?}, nodes at {node_poweroffs:?}"
    );
    ensure!(rack.count_mails(&["are lost"]) == 0, "changes were lost");
    Ok(())
}
