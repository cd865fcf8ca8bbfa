//! Faults of nodes that have guests. Each guest writes blocks to its disk, and records them in a
//! trace that the lab reads, whatever became of the network.

mod checks;
pub(crate) mod election;
pub(crate) mod leases;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cias_election::master::self_fencing::FencingClass;
use cias_site::installed::SITE_FILE;

use self::checks::{
    assert_intact_on, assert_ran_on, blocks_written, is_frozen, wait_for_blocks,
    wait_for_guest_writes, wait_until_classified,
};
use super::round::SoakRound;
use crate::node_shell::{ELECTOR_PID, FAILOVER_MANAGER_PID, online_count_is};
use crate::rack::{GATEWAY, GUEST_TRACE, GuestDisks};

const LATE_REBOOT_SCRIPT: &str = "#!/bin/bash\n# A stand-in for a reset that comes late.\n\
    touch /run/resetting && sleep 20 && exec -a reboot halt \"$@\"\n";

/// A section of the site file, and a line for it.
type SiteKey = (&'static str, &'static str);

const RESTORE_AT_ONCE: SiteKey = ("guests", "restore_minutes = 0");

const LEAVE_GUESTS: SiteKey = ("guests", "takeover = \"leave\"");

/// Sets `keys` in the site file of one node, and waits until its daemons have started again with
/// them.
fn add_site_keys(round: &SoakRound, index: usize, keys: &[SiteKey]) -> Result<()> {
    let node = &round.nodes[index];
    let daemons = node.run(&format!("echo {ELECTOR_PID} {FAILOVER_MANAGER_PID}"))?;
    let edits: Vec<String> = keys
        .iter()
        .map(|(section, line)| {
            let key = line.split(' ').next().unwrap_or_default();
            format!(r"-e '/^{key} = /d' -e '/^\[{section}\]$/a {line}'")
        })
        .collect();
    node.run(&format!("sed -i {} {SITE_FILE} && sync", edits.join(" ")))?;

    let have_ended = format!(
        "for old in {}; do ! kill -0 $old || exit 1; done",
        daemons.trim()
    );
    round.wait_until("the new site file", |_| node.run(&have_ended).is_ok())?;
    let last_written_at = node.view().map(|view| view.written_at);
    round.wait_until("the new election daemon", |_| {
        node.view().map(|view| view.written_at) > last_written_at
    })
}

/// Adds `keys` to the site file of all nodes, and waits until the cluster is healthy again.
fn add_site_keys_everywhere(round: &SoakRound, keys: &[SiteKey]) -> Result<()> {
    for index in 0..round.nodes.len() {
        add_site_keys(round, index, keys)?;
    }
    round.wait_until_healthy(round.nodes.len())
}

/// Makes an archive of a guest on `MooseFS`.
fn back_up(round: &SoakRound, index: usize, id: u32) -> Result<()> {
    round.nodes[index].run(&format!("vzdump {id} -storage a_mfs"))?;
    Ok(())
}

/// Starts a guest on a node, and waits until all nodes know it.
fn start_guest(round: &SoakRound, index: usize, id: u32, disks: GuestDisks) -> Result<()> {
    round.rack.create_guest(index, id, disks)?;
    // This read keeps the trace beyond a power cut.
    assert_ran_on(round, id, &[index])
}

/// Removes a node's only guest with its trace, so that another fault can use the cluster.
fn remove_guest(round: &SoakRound, index: usize, id: u32) -> Result<()> {
    round.nodes[index].run(&format!(
        "qm stop {id} && rm -rf {GUEST_TRACE} {{/var/lib/vz,/mnt/mfs/a}}/images/{id}"
    ))?;

    // After an outage, /etc/pve is writable later than the storage.
    let rack = round.rack;
    rack.wait_on_each(&online_count_is(round.nodes.len()))?;
    let config = format!("/etc/pve/local/qemu-server/{id}.conf");
    rack.wait_on(index, &format!("rm -f {config}"))
}

/// Waits until a node is reset, and leaves it off.
fn wait_for_reset(round: &mut SoakRound, index: usize) -> Result<()> {
    round.wait_until("a reset", |round| round.nodes[index].wants_reset())?;
    round.power_off(index)
}

/// The Master loses power, with a guest of each kind, in a site that restores local guests at once.
pub(crate) fn killed(round: &mut SoakRound) -> Result<()> {
    round.rack.import_and_back_up_gateway()?;
    add_site_keys_everywhere(round, &[RESTORE_AT_ONCE])?;
    start_guest(round, 0, 104, GuestDisks::Shared)?;
    round.nodes[0].run("qm stop 104")?;
    start_guest(round, 0, 101, GuestDisks::Shared)?;
    start_guest(round, 0, 102, GuestDisks::Local)?;
    start_guest(round, 0, 103, GuestDisks::Local)?;
    round.nodes[0].run("echo 'lock: backup' >>/etc/pve/local/qemu-server/101.conf")?;
    back_up(round, 0, 102)?;
    wait_for_guest_writes(round, 0, 101)?;

    let begin = Instant::now();
    round.inject_lossy_fault(|round| round.power_off(0))?;
    let new_master = round.wait_for_successor(0)?;
    let wanted = [
        (GATEWAY, new_master),
        (101, 3 - new_master),
        (102, 3 - new_master),
    ];
    round.wait_until("the guests", |round| {
        wanted
            .iter()
            .all(|(id, index)| blocks_written(round, *index, *id).is_ok_and(|blocks| blocks > 1))
    })?;
    round.guest_recovery_time = Some(begin.elapsed());

    let texts = [
        "clients write again",
        "RESTORED from /var/lib/vz/dump/zentyal.tar.vma",
        "with its own disks",
        "guest 103 of pve-rack-a-0-1 STAYS DOWN",
    ];
    round.rack.wait_for_mail(&texts)?;
    ensure!(
        round.rack.count_mails(&["guest 10", " of pve-rack-a-0-1 "]) == 1,
        "found more than one mail about the guests: {:#?}",
        round.rack.mail_texts()
    );

    round.boot(0)?;
    round.wait_until_healthy(3)?;
    round.wait_for_mail(0, "has set the disks of guest 102 aside")?;
    round.nodes[0].run("ls /etc/pve/local/qemu-server/104.conf")?;
    wait_for_guest_writes(round, 0, 103)?;
    for (id, index) in wanted {
        assert_ran_on(round, id, &[0, index])?;
    }
    assert_intact_on(round, 101, &[0, 3 - new_master])
}

/// The Master is cut off and comes back, with a write of its guest still in its mount. Its local
/// guest runs until the reset, and is started again although it does not start at boot.
pub(crate) fn isolated(round: &mut SoakRound) -> Result<()> {
    round.rack.import_and_back_up_gateway()?;
    round.wait_until_healthy(3)?;
    start_guest(round, 0, 102, GuestDisks::Local)?;
    round.nodes[0].run("qm set 102 -onboot 0")?;
    wait_until_classified(round, 0, 102, FencingClass::Local)?;
    start_guest(round, 0, 101, GuestDisks::Shared)?;

    let begin = Instant::now();
    round.inject_lossy_fault(|round| round.nodes[0].set_connected(false))?;
    let new_master = round.wait_for_successor(0)?;
    wait_for_guest_writes(round, 3 - new_master, 101)?;
    round.guest_recovery_time = Some(begin.elapsed());
    round.nodes[0].run("cias status | grep 'FROZEN: no Master is heard'")?;
    wait_for_blocks(round, 0, 102)?;
    wait_for_blocks(round, new_master, GATEWAY)?;
    round.wait_for_mail(new_master, "guest 100 of pve-rack-a-0-1 runs on")?;
    assert_ran_on(round, GATEWAY, &[0, new_master])?;

    // The mount tries its write again until the reset.
    let old_master = &round.nodes[0];
    old_master.run("rm /usr/sbin/reboot")?;
    old_master
        .server
        .write_file("/usr/sbin/reboot", 0o755, LATE_REBOOT_SCRIPT)?;
    old_master.set_connected(true)?;
    let root = old_master.root()?;
    round.wait_until("the call of `reboot`", |_| root.exists("/run/resetting"))?;
    old_master.run("grep 'old copy of 100 has shut down cleanly' /var/log/cias/master.log")?;
    let gateway_blocks = blocks_written(round, 0, GATEWAY)?;
    wait_for_reset(round, 0)?;
    round.boot(0)?;

    round.wait_for_command(
        "an empty journal",
        new_master,
        "cd /etc/pve/priv/cias && ! find moves taken -type f | grep .",
    )?;
    round.wait_for_mail(0, "guest 102 of pve-rack-a-0-1 was started again")?;
    round.wait_until_healthy(3)?;
    wait_for_guest_writes(round, 0, 102)?;
    assert_intact_on(round, 102, &[0])?;
    ensure!(
        blocks_written(round, 0, GATEWAY)? == gateway_blocks,
        "the old copy of the gateway has run again"
    );
    assert_intact_on(round, 101, &[0, 3 - new_master])
}

/// An election daemon that is stopped cleanly disarms the watchdog. If it hangs, the watchdog
/// resets the node, and the guests move.
pub(crate) fn elector_hangs(round: &mut SoakRound) -> Result<()> {
    start_guest(round, 2, 101, GuestDisks::Shared)?;
    round.nodes[2].run(&format!("touch /etc/no-guard && kill {ELECTOR_PID}"))?;
    round.let_time_pass(Duration::from_secs(15))?;
    ensure!(
        !round.nodes[2].wants_reset(),
        "the watchdog stays armed after its election daemon was stopped"
    );

    round.nodes[2].run("rm /etc/no-guard")?;
    round.wait_for_command("the watchdog", 2, "cias status | grep 'watchdog armed'")?;
    wait_for_guest_writes(round, 2, 101)?;

    let begin = Instant::now();
    round.nodes[2].run(&format!("kill -STOP {ELECTOR_PID}"))?;
    wait_for_reset(round, 2)?;
    wait_for_guest_writes(round, 1, 101)?;
    round.guest_recovery_time = Some(begin.elapsed());
    assert_intact_on(round, 101, &[2, 1])
}

/// The gateway goes with the role, and other guests stay.
pub(crate) fn by_hand(round: &mut SoakRound) -> Result<()> {
    round.rack.import_and_back_up_gateway()?;
    round.wait_until_healthy(3)?;
    start_guest(round, 0, 101, GuestDisks::Shared)?;

    let begin = Instant::now();
    round.nodes[1].run("cias switch")?;
    wait_for_guest_writes(round, 1, GATEWAY)?;
    round.guest_recovery_time = Some(begin.elapsed());
    round.wait_for_mail(1, "runs on pve-rack-a-1-1, migrated")?;
    wait_for_guest_writes(round, 0, 101)?;
    assert_intact_on(round, GATEWAY, &[0, 1])?;
    assert_intact_on(round, 101, &[0])
}

/// The switch passes nothing for a minute. The shared guest freezes and goes on, the local one runs
/// throughout, and no machine restarts.
pub(crate) fn switch_off(round: &mut SoakRound) -> Result<()> {
    start_guest(round, 0, 102, GuestDisks::Local)?;
    start_guest(round, 2, 101, GuestDisks::Shared)?;
    wait_until_classified(round, 0, 102, FencingClass::Local)?;

    round.inject_lossy_fault(|round| round.set_all_connected(false))?;
    round.let_time_pass(Duration::from_mins(1))?;
    ensure!(
        round.master().is_none(),
        "there is a Master without a majority"
    );
    ensure!(
        is_frozen(round, 2, 101),
        "a shared guest runs without a Master"
    );
    wait_for_guest_writes(round, 0, 102)?;

    round.set_all_connected(true)?;
    round.wait_until_healthy(3)?;
    for (id, index) in [(102, 0), (101, 2)] {
        wait_for_guest_writes(round, index, id)?;
        assert_intact_on(round, id, &[index])?;
        ensure!(
            !round.nodes[index].wants_reset(),
            "a machine restarts without need"
        );
        remove_guest(round, index, id)?;
    }
    Ok(())
}

/// With `guests.takeover = "leave"`, the guests of the second of two nodes keep running while it is
/// cut off, and move only on the administrator's command.
pub(crate) fn left(round: &mut SoakRound) -> Result<()> {
    add_site_keys_everywhere(round, &[LEAVE_GUESTS, ("master", "watchdog = \"off\"")])?;
    round
        .rack
        .wait_on_each("cias status | grep 'watchdog off'")?;
    start_guest(round, 1, 101, GuestDisks::Shared)?;
    start_guest(round, 1, 102, GuestDisks::Local)?;

    let declare_dead = |round: &SoakRound, name: &str, typed: &str, wanted| {
        let output = round.nodes[0].output(&format!("echo {typed} | cias dead {name}"))?;
        ensure!(
            output.code == wanted,
            "found {output:?}, wanted the exit code {wanted}"
        );
        Ok(())
    };
    declare_dead(round, "nobody", "nobody", 3)?;
    declare_dead(round, "pve-rack-a-1-1", "pve-rack-a-1-1", 5)?;

    round.nodes[1].set_connected(false)?;
    round.wait_for_mail(0, "if it is off, say `cias dead pve-rack-a-1-1`")?;
    wait_for_guest_writes(round, 1, 102)?;

    round.power_off(1)?;
    declare_dead(round, "pve-rack-a-1-1", "yes", 5)?;
    declare_dead(round, "PVE-RACK-A-1-1.example.com", "pve-rack-a-1-1", 0)?;
    wait_for_guest_writes(round, 0, 101)?;

    round.nodes[1].set_connected(true)?;
    round.boot(1)?;
    round.wait_until_healthy(2)?;
    round.start_writers_on(1)?;
    assert_intact_on(round, 101, &[1, 0])
}
