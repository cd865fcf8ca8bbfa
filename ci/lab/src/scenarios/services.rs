//! All services of a cluster, on three nodes and on one.

use anyhow::Result;
use cias_firstboot::services::backup::step::GATEWAY_BACKUP_CRON;

use crate::backends::qemu::guest::QemuGuest;
use crate::context::Lab;
use crate::harness::fleet::Fleet;
use crate::harness::install_run::PHASES_FILE;
use crate::harness::saved_clusters::NODE_ADDRESSES;
use crate::harness::service_cluster::Surroundings;
use crate::harness::{notification_checks, saved_clusters, service_checks, service_cluster};
use crate::phases::PhaseTimes;

/// The name of an archive of the gateway.
const GATEWAY_ARCHIVE: &str = "vzdump-qemu-100-2026_01_05-02_00_01.vma";

/// The archive of the gateway that each node keeps.
const LOCAL_GATEWAY_ARCHIVE: &str = "/var/lib/vz/dump/zentyal.tar.vma";

/// Three servers have got all services without any help; how long each check took is printed.
pub fn services(lab: &Lab) -> Result<()> {
    let fleet = service_cluster::saved_three_nodes(lab, "services")?;
    let environment = Surroundings::start(&fleet)?;
    let mut phases = PhaseTimes::begin();
    let mut guests = service_cluster::resume(&fleet)?;
    saved_clusters::assert_cluster_complete(&fleet, &NODE_ADDRESSES)?;
    phases.note("the cluster goes on");

    check_services(
        &fleet,
        &mut guests,
        &environment,
        (&NODE_ADDRESSES, 2),
        &mut phases,
    )?;

    service_checks::check_strangers_refused(&fleet, NODE_ADDRESSES[1])?;
    phases.note("a stranger is refused");

    service_checks::check_killed_daemons_return(&fleet, &mut guests, NODE_ADDRESSES[2])?;
    phases.note("what was killed is back");

    check_cron_jobs(&fleet, &mut guests)?;
    phases.note("jobs run");

    notification_checks::assert_notifications_arrive(lab, &fleet, &mut guests, &environment)?;
    phases.note("what happened is told");
    phases.print_and_save(&fleet.directory.join(PHASES_FILE))
}

/// A founder alone keeps one copy of all files, and has all services.
pub(crate) fn one_node(lab: &Lab) -> Result<()> {
    let fleet = Fleet::new(
        lab,
        "services-one-node",
        &service_cluster::template(lab)?.in_slow_motion(),
        1,
    )?;

    let mut environment = Surroundings::start(&fleet)?;
    environment.nas.power_off()?;
    let mut guests = fleet.start(0..1)?;
    let mut phases = PhaseTimes::begin();
    service_cluster::wait_until_services_up(
        &fleet,
        &mut guests,
        &NODE_ADDRESSES[..1],
        &mut phases,
    )?;
    service_checks::check_storages_defined(&fleet, &mut guests, &NODE_ADDRESSES[..1], false)?;
    phases.note("a NAS that is off stalls nothing");

    environment.nas.power_on()?;
    saved_clusters::wait_until_founder_serves(&fleet, &mut guests)?;

    // insserv changes the boot order when scripts depend on each other, and only logs it.
    let loops = "grep -ci 'there is a loop' /var/log/cias/install.log || true";
    fleet.node(NODE_ADDRESSES[0]).assert_output(loops, "0")?;
    check_services(
        &fleet,
        &mut guests,
        &environment,
        (&NODE_ADDRESSES[..1], 1),
        &mut phases,
    )?;
    service_checks::check_killed_daemons_return(&fleet, &mut guests, NODE_ADDRESSES[0])?;
    phases.note("what was killed is back");
    phases.print_and_save(&fleet.directory.join(PHASES_FILE))?;
    environment.wait_for_notifications(&fleet, &mut guests, &NODE_ADDRESSES[..1])
}

/// Checks the services that a cluster of any size has; new files get so many `copies`.
fn check_services(
    fleet: &Fleet,
    guests: &mut [QemuGuest],
    environment: &Surroundings,
    (addresses, copies): (&[&str], usize),
    phases: &mut PhaseTimes,
) -> Result<()> {
    service_checks::check_addresses(fleet, addresses)?;
    phases.note("addresses");
    service_checks::check_moosefs(fleet, guests, addresses, copies)?;
    phases.note("MooseFS");
    service_checks::check_shared_files(fleet, guests, addresses, copies)?;
    phases.note("files");
    service_checks::check_storages(fleet, guests, &environment.nas, addresses)?;
    phases.note("storages");
    service_checks::check_backup_schedules(fleet, addresses)?;
    phases.note("schedules");
    service_checks::check_management_directories(fleet, addresses)?;
    phases.note("management directories");
    Ok(())
}

/// Every node's cron runs the cluster's jobs, and our line that fetches the gateway's archive on
/// Mondays at four. The lab's site has no gateway, so only this test writes that line.
fn check_cron_jobs(fleet: &Fleet, guests: &mut [QemuGuest]) -> Result<()> {
    fleet
        .node(NODE_ADDRESSES[0])
        .run("echo '* * * * * root touch /root/cron-was-here' >>/etc/pve/vzdump.cron")?;
    for address in NODE_ADDRESSES {
        saved_clusters::wait_for_condition(
            fleet,
            guests,
            address,
            "[ -e /root/cron-was-here ]",
            "job of the cluster's table",
        )?;
    }

    let node = fleet.node(NODE_ADDRESSES[2]);
    let archive = format!("/mnt/mfs/backup/dump/{GATEWAY_ARCHIVE}");
    node.run(&format!("[ ! -e {LOCAL_GATEWAY_ARCHIVE} ] && echo 'memory: 512' >/root/qemu-server.conf && vma create {archive} -c /root/qemu-server.conf"))?;
    node.run(&format!(
        "echo '{}' >{}",
        GATEWAY_BACKUP_CRON.line, GATEWAY_BACKUP_CRON.path
    ))?;
    node.run("date -s \"$(date -d 'next monday' +%F) 03:59:30\"")?;
    saved_clusters::wait_for_condition(
        fleet,
        guests,
        NODE_ADDRESSES[2],
        &format!("cmp -s {LOCAL_GATEWAY_ARCHIVE} {archive}"),
        "kept archive of the gateway",
    )?;
    node.assert_output_contains(
        "cias backup-gateway",
        &format!("{GATEWAY_ARCHIVE}, the newest one, already"),
    )?;

    // Without a gateway, `cias run` does not copy the archive of VM 100.
    fleet.node(NODE_ADDRESSES[1]).run(&format!(
        "cias run && [ ! -e /run/cias/backup-gateway.pid ] && [ ! -e {LOCAL_GATEWAY_ARCHIVE} ]"
    ))?;

    // A broken or unfinished archive does not replace the kept one.
    node.run(&format!(
        "echo rubbish >{}",
        archive.replace("2026", "2027")
    ))?;
    node.assert_output_contains("cias backup-gateway 2>&1; echo code-$?", "code-1")?;
    node.assert_output(
        &format!("cmp {LOCAL_GATEWAY_ARCHIVE} {archive} && echo same"),
        "same",
    )
}
