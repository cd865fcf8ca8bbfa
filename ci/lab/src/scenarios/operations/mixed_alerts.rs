//! Two servers from today's media join a founder of release 0.3.0. Under a Master of either
//! release, every node reports the others' problems, and each problem is mailed once.

use anyhow::{Result, ensure};

use super::alerts::{FAIL_SMART, wait_for_alert};
use super::upgrade::{THIRD_RELEASE_DIR, earlier_lab, earlier_version, todays_package};
use crate::context::Lab;
use crate::net::LabNetwork;
use crate::rack::{GuestDisks, Rack, STATUS_PAGE_PORT};

/// Schedules one backup of guest 101, which no cron will start.
const SCHEDULE_BACKUP: &str = "service cron stop; date -d '100 seconds' '+%-M %-H * * * root vzdump 101 --storage a_mfs' >>/etc/pve/vzdump.cron";

const MISSED_BACKUP: &str = "[backup:101@pve-rack-a-0-1] warning";
const FAILING_DISK: &str = "[smart:xvdb@pve-rack-a-1-2] failed";

pub(super) fn run(lab: &Lab) -> Result<()> {
    let directory = std::path::absolute(THIRD_RELEASE_DIR)?;
    let earlier = earlier_lab(lab, &directory, &earlier_version(&directory)?)?;
    let net = LabNetwork::new()?;
    let mut rack = Rack::new(&earlier, &net, "alerts-mixed")?;
    rack.grow_to(1)?;
    rack.create_guest(0, 101, GuestDisks::Local)?;
    rack.servers[0].run(SCHEDULE_BACKUP)?;
    for index in [1, 2] {
        rack.add_server_of(lab)?.power_on()?;
        rack.wait_on(index, "hostname | grep ^pve-")?;
    }
    rack.wait_until_joined(3)?;

    under_old_master(&rack)?;
    under_new_master(&rack)?;
    upgrade_keeps_the_records(&rack, &todays_package(lab)?)?;

    for alert in [MISSED_BACKUP, FAILING_DISK] {
        let count = rack.count_mails(&[alert]);
        ensure!(count == 1, "{alert} was mailed {count} times");
    }
    Ok(())
}

fn under_old_master(rack: &Rack) -> Result<()> {
    rack.wait_on(0, "cias switch && cias release")?;
    rack.servers[2].run(FAIL_SMART)?;
    wait_for_alert(rack, 2, FAILING_DISK)?;
    wait_for_alert(rack, 0, MISSED_BACKUP)?;
    check_reports(rack)
}

/// Release 0.3.0 leaves it to the Master to mail a finding of the doctor, such as a stale lock.
fn under_new_master(rack: &Rack) -> Result<()> {
    rack.servers[0].run("echo 'lock: snapshot' >>/etc/pve/local/qemu-server/101.conf")?;
    rack.wait_on(1, "cias switch && cias release")?;
    wait_for_alert(rack, 1, "[lock")?;
    rack.servers[0].run("qm unlock 101")?;
    check_reports(rack)
}

/// The doctor and the page of each node show the problems of both releases.
fn check_reports(rack: &Rack) -> Result<()> {
    let print_url = rack.shell().print_url;
    let page = format!("{print_url} http://127.0.0.1:{STATUS_PAGE_PORT}/status.json");
    let texts = ["guest 101 has missed its backup", "/dev/xvdb is failing"];
    for server in &rack.servers {
        rack.retry(|| server.run_expecting("cias doctor --patient", 1, &texts))?;
        rack.retry(|| server.run_expecting(&page, 0, &texts))?;
    }
    rack.note("all doctors and pages show both problems");
    Ok(())
}

/// The backup is due only once a day, so only the old release's record says that it is owed.
fn upgrade_keeps_the_records(rack: &Rack, package: &[u8]) -> Result<()> {
    let founder = &rack.servers[0];
    founder.write_file("/root/new.deb", 0o600, package)?;
    founder.run("dpkg -i /root/new.deb")?;
    rack.wait_on(
        0,
        "grep 'missed its backup of .* to a_mfs.*(warning)' <<<$(cias status)",
    )?;

    founder.run("vzdump 101 --mode snapshot --storage a_mfs")?;
    wait_for_alert(rack, 1, "[backup:101@pve-rack-a-0-1] resolved")
}
