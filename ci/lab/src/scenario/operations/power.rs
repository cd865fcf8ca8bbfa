//! The building loses its power, and the servers run on batteries.

use anyhow::{Result, ensure};

use super::{guest, runs_on};
use crate::net::GATEWAY;
use crate::rack::{INTERNET, Rack, UPSTREAM};

fn line(rack: &Rack, verb: &str) -> Result<()> {
    [UPSTREAM, INTERNET]
        .iter()
        .try_for_each(|address| rack.address(verb, address))
}

fn ups(rack: &Rack, index: usize, status: &str) -> Result<()> {
    rack.servers[index].put(
        "/usr/sbin/apcaccess",
        0o755,
        format!("#!/bin/sh\n# A stand-in for apcupsd.\necho 'STATUS   : {status}'\n"),
    )
}

pub fn flicker(rack: &mut Rack) -> Result<()> {
    let is_on = "cias watch power && cias watch power --later 99 | grep 'the power is on'";
    rack.address("add", INTERNET)?;
    rack.on_each(is_on)?;

    let gateway = |verb| {
        rack.on_each(&format!(
            "iptables {verb} INPUT -s {GATEWAY},{INTERNET} -j DROP"
        ))
    };
    gateway("-I")?;
    rack.on_each(is_on)?;
    gateway("-D")?;

    line(rack, "delete")?;
    rack.show(
        0,
        "cias watch power",
        &["the site shuts down in 15 minutes"],
    )?;
    rack.mails(&["the power seems to be off"])?;
    rack.show(
        0,
        "cias watch power --later 15 --dry-run",
        &["shuts down now"],
    )?;
    rack.servers[1].run(is_on)?;
    line(rack, "add")?;
    rack.show(0, "cias watch power --later 15", &["the power is on"])?;
    rack.mails(&["the shutdown is called off"])?;

    ups(rack, 0, "ONLINE")?;
    line(rack, "delete")?;
    rack.servers[0].run(is_on)?;
    line(rack, "add")?;
    ups(rack, 1, "ONBATT")?;
    rack.show(
        1,
        "cias watch power",
        &["the UPS runs on its battery: this node shuts down in 24 minutes"],
    )?;
    ups(rack, 1, "ONLINE")?;
    rack.servers[1].run(is_on)?;

    // The Master's UPS gives one wrong reading.
    let wrong_once = "#!/bin/sh\n# A stand-in for apcupsd.\n\
                      if mkdir /run/was-read; then echo 'STATUS : ONBATT LOWBATT'; else echo 'STATUS : ONLINE'; fi\n";
    rack.servers[0].put("/usr/sbin/apcaccess", 0o755, wrong_once)?;
    rack.show(0, "cias watch power", &["the power is on"])?;
    rack.servers[0].run("grep 'reports a low battery' /var/log/cias/operations.log")?;
    rack.whole(2)
}

pub fn loss(rack: &mut Rack) -> Result<()> {
    (0..3)
        .zip(101..)
        .try_for_each(|(index, id)| guest(rack, index, id, "a_mfs"))?;
    rack.address("add", INTERNET)?;
    rack.on_each("cias watch power")?;

    line(rack, "delete")?;
    rack.show(
        0,
        "cias watch power && cias watch power --later 15",
        &["the site shuts down now"],
    )?;
    (0..3).try_for_each(|index| rack.goes_off(index))?;
    rack.note("all servers are off");
    line(rack, "add")?;

    // Any majority starts the site again, also one without the last Master.
    rack.servers[2].power_on()?;
    rack.servers[1].power_on()?;
    rack.holds(1, "cias status | grep 'is the Master.*2 of 3 voters'")?;
    rack.servers[0].power_on()?;
    rack.whole(3)?;
    (0..3)
        .zip(101..)
        .try_for_each(|(index, id)| runs_on(rack, id, index))?;

    let times = |what: &str| -> Result<Vec<String>> {
        rack.servers
            .iter()
            .map(|server| {
                server.run(&format!(
                    "set -o pipefail; grep -hm1 '{what}' /var/log/cias/operations.log | cut -c-20"
                ))
            })
            .collect()
    };
    let guests = times("qm shutdown")?;
    let off = times("poweroff")?;
    ensure!(
        guests.iter().max() <= off.iter().min() && off[1..].iter().all(|node| *node <= off[0]),
        "guests ended at {guests:?}, nodes at {off:?}"
    );
    ensure!(rack.count(&["are lost"]) == 0, "changes were lost");
    Ok(())
}
