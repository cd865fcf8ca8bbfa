//! All services of a cluster, on three nodes and on one.

use anyhow::Result;
use cias_firstboot::services::backup::step::GATEWAY_BACKUP_CRON;

use super::fleet::Fleet;
use super::install_run::{BOOT, PHASES};
use super::services_snapshots::{self, Environment, VIP};
use super::snapshots::{self, NODES};
use super::{Lab, services_alerts, services_checks};
use crate::guest::{self, Guest};
use crate::phases::Phases;

/// The name of an archive of the gateway.
const ARCHIVE: &str = "vzdump-qemu-100-2026_01_05-02_00_01.vma";

/// The archive of the gateway that each node keeps.
const KEPT: &str = "/var/lib/vz/dump/zentyal.tar.vma";

/// Three servers have got all services without any help; how long each check took is printed.
pub fn services(lab: &Lab) -> Result<()> {
    let fleet = services_snapshots::three(lab, "services")?;
    let environment = Environment::start(&fleet)?;
    let mut phases = Phases::begin();
    let mut guests = fleet.start(0..3)?;

    guest::all(&mut guests, "answer of the Master", BOOT, |_| {
        Ok(fleet.net.answers(VIP)?.then_some(()))
    })?;
    snapshots::whole(&fleet, &NODES)?;
    phases.note("the cluster goes on");
    serves(&fleet, &mut guests, &environment, (&NODES, 2), &mut phases)?;
    services_checks::strangers_are_refused(&fleet, NODES[1])?;
    phases.note("a stranger is refused");
    services_checks::what_was_killed_comes_back(&fleet, &mut guests, NODES[2])?;
    phases.note("what was killed is back");
    cron(&fleet, &mut guests)?;
    phases.note("jobs run");
    services_alerts::arrives(lab, &fleet, &mut guests, &environment)?;
    phases.note("what happened is told");
    phases.end(&fleet.directory.join(PHASES))
}

/// A founder alone keeps one copy of all files, and has all services.
pub fn one_node(lab: &Lab) -> Result<()> {
    let fleet = Fleet::new(
        lab,
        "services-one-node",
        &services_snapshots::template(lab)?,
        1,
    )?;

    let mut environment = Environment::start(&fleet)?;
    environment.nas.off()?;
    let mut guests = fleet.start(0..1)?;
    let mut phases = Phases::begin();
    services_snapshots::up(&fleet, &mut guests, &NODES[..1], &mut phases)?;
    services_checks::defined(&fleet, &mut guests, &NODES[..1], false)?;
    phases.note("a NAS that is off stalls nothing");
    environment.nas.on()?;
    snapshots::serves(&fleet, &mut guests)?;

    // insserv changes the boot order when scripts depend on each other, and only logs it.
    let loops = "grep -ci 'there is a loop' /var/log/cias/install.log || true";
    fleet.node(NODES[0]).equals(loops, "0")?;
    serves(
        &fleet,
        &mut guests,
        &environment,
        (&NODES[..1], 1),
        &mut phases,
    )?;
    services_checks::what_was_killed_comes_back(&fleet, &mut guests, NODES[0])?;
    phases.note("what was killed is back");
    phases.end(&fleet.directory.join(PHASES))?;
    environment.has_told(&fleet, &mut guests, &NODES[..1])
}

/// Checks the services that a cluster of any size has; new files get so many `copies`.
fn serves(
    fleet: &Fleet,
    guests: &mut [Guest],
    environment: &Environment,
    (addresses, copies): (&[&str], usize),
    phases: &mut Phases,
) -> Result<()> {
    services_checks::addresses(fleet, addresses)?;
    phases.note("addresses");
    services_checks::moosefs(fleet, guests, addresses, copies)?;
    phases.note("MooseFS");
    services_checks::files(fleet, guests, addresses, copies)?;
    phases.note("files");
    services_checks::storages(fleet, guests, &environment.nas, addresses)?;
    phases.note("storages");
    services_checks::schedules(fleet, addresses)?;
    phases.note("schedules");
    services_checks::directories(fleet, addresses)?;
    phases.note("management directories");
    Ok(())
}

/// Every node's cron runs the cluster's jobs, and our line that fetches the gateway's archive on
/// Mondays at four. The lab's site has no gateway, so only this test writes that line.
fn cron(fleet: &Fleet, guests: &mut [Guest]) -> Result<()> {
    fleet
        .node(NODES[0])
        .ask("echo '* * * * * root touch /root/cron-was-here' >>/etc/pve/vzdump.cron")?;
    for address in NODES {
        snapshots::holds(
            fleet,
            guests,
            address,
            "[ -e /root/cron-was-here ]",
            "job of the cluster's table",
        )?;
    }

    let node = fleet.node(NODES[2]);
    let archive = format!("/mnt/mfs/backup/dump/{ARCHIVE}");
    node.ask(&format!("[ ! -e {KEPT} ] && echo 'memory: 512' >/root/qemu-server.conf && vma create {archive} -c /root/qemu-server.conf"))?;
    node.ask(&format!(
        "echo '{}' >{}",
        GATEWAY_BACKUP_CRON.line, GATEWAY_BACKUP_CRON.path
    ))?;
    node.ask("date -s \"$(date -d 'next monday' +%F) 03:59:30\"")?;
    snapshots::holds(
        fleet,
        guests,
        NODES[2],
        &format!("cmp -s {KEPT} {archive}"),
        "kept archive of the gateway",
    )?;
    node.contains(
        "cias backup-gateway",
        &format!("{ARCHIVE}, the newest one, already"),
    )?;

    // Without a gateway, `cias run` does not copy the archive of VM 100.
    fleet.node(NODES[1]).ask(&format!(
        "cias run && [ ! -e /run/cias/backup-gateway.pid ] && [ ! -e {KEPT} ]"
    ))?;

    // A broken or unfinished archive does not replace the kept one.
    node.ask(&format!(
        "echo rubbish >{}",
        archive.replace("2026", "2027")
    ))?;
    node.contains("cias backup-gateway 2>&1; echo code-$?", "code-1")?;
    node.equals(&format!("cmp {KEPT} {archive} && echo same"), "same")
}
