//! What an upgrade of `MooseFS` does with the mounts. Of three servers, the second has guests that
//! cannot migrate live.

use anyhow::Result;

use super::super::{assert_runs_on, start_bound_guest};
use super::{GUESTS, LOSS_RISK, UPGRADE_MOOSEFS, check_guests_write, wait_for_findings};
use crate::rack::{NODE_NAMES, Rack};

/// A VM with a USB device.
const BOUND_GUEST: u32 = 105;

/// The id that `start_shared_container` uses. A container is shut down in order to move.
const CONTAINER: u32 = 110;

/// Succeeds on a node whose mounts all run the installed program.
const HAS_NEW_MOUNT: &str = "pgrep -x mfsmount && ! for pid in $(pgrep -x mfsmount); do readlink /proc/$pid/exe; done | grep deleted";

/// Prints how many of the two guests that cannot migrate live have ever been stopped on this node.
const COUNT_STOPPED: &str = "grep -oE 'stop:(105|110):' /var/log/pve/tasks/index | sort -u | wc -l";

/// The finding lasts until the guest has been off for a moment.
pub(super) fn follow_advice_of_lone_node(rack: &Rack) -> Result<()> {
    let server = &rack.servers[0];
    let id = GUESTS[0];
    wait_for_findings(
        rack,
        &format!("serves VM {id}.*shut those down.*{LOSS_RISK}"),
        1,
    )?;
    server.run_expecting(HAS_NEW_MOUNT, 1, &["deleted"])?;

    server.run(&format!("qm shutdown {id}"))?;
    rack.wait_on(0, &format!("cias run && {HAS_NEW_MOUNT}"))?;
    rack.run_and_show(0, UPGRADE_MOOSEFS, &["has the new mount"])?;
    server.run(&format!("qm start {id}"))?;
    rack.wait_for_guest_writes(0, id)?;
    wait_until_risk_is_gone(rack)
}

fn wait_until_risk_is_gone(rack: &Rack) -> Result<()> {
    let line = format!(
        r#"said=$(cias doctor --patient); echo "$said"; [[ $said && $said != *"{LOSS_RISK}"* ]]"#
    );
    rack.wait_on(0, &line)
}

pub(super) fn start_unmovable_guests(rack: &Rack) -> Result<()> {
    start_bound_guest(rack, 1, BOUND_GUEST)?;
    rack.servers[1].run(rack.shell().start_shared_container)?;
    for id in GUESTS {
        rack.wait_until_guest_protected(id)?;
    }
    Ok(())
}

pub(super) fn check_plan(rack: &Rack) -> Result<()> {
    let lines = [
        &format!("{} goes into maintenance", NODE_NAMES[0]),
        &format!("{} goes into maintenance", NODE_NAMES[2]),
        "while it runs",
        &format!("{} keeps its mount", NODE_NAMES[1]),
        &format!("guest {BOUND_GUEST} cannot move"),
        &format!("guest {CONTAINER} cannot move: it would be shut down"),
    ];
    rack.run_and_show(
        1,
        "cias upgrade /root/moosefs.deb --dry-run --force",
        &lines,
    )
}

/// The command was killed while a node was in maintenance.
pub(super) fn resume_without_stopping_guests(rack: &Rack) -> Result<()> {
    let results = [
        &format!("{} has the new mount", NODE_NAMES[0]),
        &format!("{} has the new mount", NODE_NAMES[2]),
        &format!("{} keeps its mount", NODE_NAMES[1]),
        "finishes its turn",
    ];
    rack.run_and_show(1, &format!("{UPGRADE_MOOSEFS} 2>&1"), &results)?;
    for index in [0, 2] {
        rack.servers[index].run(HAS_NEW_MOUNT)?;
    }
    check_guests_write(rack)?;

    rack.servers[1].run_expecting(HAS_NEW_MOUNT, 1, &["deleted"])?;
    rack.servers[1].assert_output(COUNT_STOPPED, "0")?;
    wait_for_findings(rack, &format!("serves VM {}.*{LOSS_RISK}", GUESTS[1]), 1)
}

/// Meanwhile the administrator has the third server in maintenance.
pub(super) fn finish_by_stopping_guests(rack: &Rack) -> Result<()> {
    let server = &rack.servers[1];
    rack.run_and_show(2, "cias maintenance on", &[])?;
    let result = format!("{} has the new mount", NODE_NAMES[1]);
    rack.run_and_show(1, &format!("{UPGRADE_MOOSEFS} --stop-guests"), &[&result])?;
    server.run(HAS_NEW_MOUNT)?;
    server.assert_output(COUNT_STOPPED, "2")?;
    assert_runs_on(rack, BOUND_GUEST, 1)?;

    server.assert_output("ls /etc/pve/priv/cias/maintenance", NODE_NAMES[2])?;
    server.run("[ ! -e /etc/pve/priv/cias/update.json ]")?;
    rack.run_and_show(2, "cias maintenance off", &[])?;
    wait_until_risk_is_gone(rack)?;

    server.run(&format!(
        "grep :{CONTAINER}: /var/log/pve/tasks/index | tail -n 1 | grep start"
    ))?;

    // The doctor warns of guests that no other node could restart.
    let tool = rack.container_tool();
    server.run(&format!(
        "qm shutdown {BOUND_GUEST} && {tool} shutdown {CONTAINER}"
    ))?;
    Ok(())
}
