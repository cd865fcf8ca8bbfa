//! Servers that join a cluster which exists already.

use anyhow::{Context, Result, ensure};

use crate::context::Lab;
use crate::harness::fleet::DiskTemplate;
use crate::harness::install_run::PHASES_FILE;
use crate::harness::saved_clusters;
use crate::harness::saved_clusters::NODE_ADDRESSES;
use crate::phases::PhaseTimes;

/// How far two clocks may be apart, in seconds: reading one over ssh takes several.
const MAX_CLOCK_SKEW_SECS: i64 = 20;

/// Servers whose clocks are years behind or days ahead get the time and an address, and join.
pub(crate) fn late_joiner(lab: &Lab) -> Result<()> {
    let template = DiskTemplate::unpinned(lab)?;
    let mut fleet = saved_clusters::saved_founder(lab, "late-joiner")?;
    for clock in ["2000-01-01T00:00:00".to_owned(), future_date()?] {
        fleet.add(&template)?;
        let last = fleet.servers.len() - 1;
        fleet.servers[last].machine.clock = Some(clock);
    }

    let mut guests = fleet.start(0..1)?;
    let mut phases = PhaseTimes::begin();
    for count in 1..=2 {
        guests.push(fleet.boot(count)?);
        saved_clusters::wait_until_joined(
            &fleet,
            &mut guests,
            &NODE_ADDRESSES[..=count],
            &mut phases,
        )?;

        let clock = |address: &str| -> Result<i64> {
            fleet
                .node(address)
                .run("date +%s")?
                .parse()
                .context("reading a clock")
        };
        let master_time = clock(NODE_ADDRESSES[0])?;
        let node_time = clock(NODE_ADDRESSES[count])?;
        ensure!(
            (master_time - node_time).abs() < MAX_CLOCK_SKEW_SECS,
            "found the clocks {master_time} and {node_time}, wanted the Master's"
        );

        // The hardware clock must be set too, or the next boot starts years back again.
        let hardware: i64 = fleet
            .node(NODE_ADDRESSES[count])
            .run("cat /sys/class/rtc/rtc0/since_epoch")?
            .parse()
            .context("reading the hardware's clock")?;
        ensure!(
            (master_time - hardware).abs() < MAX_CLOCK_SKEW_SECS,
            "found the hardware's clock {hardware}, wanted {master_time}"
        );
    }
    saved_clusters::assert_cluster_complete(&fleet, &NODE_ADDRESSES)?;
    phases.print_and_save(&fleet.directory.join(PHASES_FILE))
}

/// A date some days after today, as QEMU takes it.
fn future_date() -> Result<String> {
    use cias_host::runner::{Command, HostRunner, Runner};
    let call = Command::new("date").args(["-u", "-d", "9 days", "+%Y-%m-%dT%H:%M:%S"]);
    Ok(HostRunner::unrestricted()
        .run(&call)?
        .stdout
        .trim()
        .to_owned())
}
