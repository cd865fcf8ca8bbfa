//! The short commands are killed after each of their writes, commands and requests, and run again.

use anyhow::{Result, ensure};

use super::interrupted::run_with_every_kill;
use super::{IS_NOT_FROZEN, assert_runs_on, start_guest};
use crate::rack::{GuestDisks, NODE_NAMES, Rack};

/// Runs `line` with kills, and waits until `check` succeeds on the same server.
fn cut(rack: &Rack, index: usize, line: &str, check: &str) -> Result<()> {
    let wait_until_done = || rack.wait_on(index, check);
    run_with_every_kill(rack, index, line, wait_until_done)?;
    wait_until_done()
}

pub(crate) fn of_three_nodes(rack: &mut Rack) -> Result<()> {
    let name = NODE_NAMES[2];
    let is_denied = format!("cias enrol list | grep {name} | grep denied");
    cut(rack, 1, &format!("cias enrol deny {name}"), &is_denied)?;
    let approve = format!("cias enrol approve {name}");
    cut(rack, 1, &approve, &format!("! {is_denied}"))?;

    let has_wan_rule = "ip rule show | grep 7322";
    rack.servers[0].run("ip rule delete table 7322")?;
    cut(rack, 0, "cias promote", has_wan_rule)?;
    rack.servers[1].run("ip rule add from 192.168.56.101 table 7322")?;
    cut(rack, 1, "cias demote", &format!("! {has_wan_rule}"))?;
    // Nobody repeats these two for keepalived, so the agent must do their work.
    rack.servers[0].run("ip rule delete table 7322")?;
    rack.servers[1].run("ip rule add from 192.168.56.101 table 7322")?;
    rack.wait_on(0, has_wan_rule)?;
    rack.wait_on(1, &format!("! {has_wan_rule}"))?;

    rack.import_and_back_up_gateway()?;
    let copy = "/var/lib/vz/dump/zentyal.tar.vma";
    rack.servers[0].run(&format!("rm {copy}"))?;
    let is_copied = format!("cmp {copy} /mnt/mfs/backup/dump/vzdump-qemu-100-*.vma");
    cut(rack, 0, "cias backup-gateway", &is_copied)?;

    start_guest(rack, 2, 101, "local")?;
    rack.servers[2].run("vzdump 101 -storage a_mfs")?;
    let is_exported = "grep ^101 /data/cias/pve_master_vmid.conf";
    cut(rack, 0, "cias export-vms", is_exported)?;

    cut(
        rack,
        1,
        "cias switch --force",
        "cias check-master && pgrep -x mfsmaster",
    )?;
    let has_own_priority = "! grep 'priority 254' /etc/keepalived/keepalived.conf";
    cut(rack, 1, "cias release", has_own_priority)?;
    rack.wait_until_settled()?;

    rack.sync_disks()?;
    rack.servers[2].power_off()?;
    let dead = format!("echo {name} | cias dead {name}");
    rack.wait_on(0, &format!("{dead} --dry-run"))?;
    rack.wait_on(1, "cias watch nodes | grep 'more minutes'")?;
    let has_moved = format!("[ ! -e /etc/pve/nodes/{name}/qemu-server/101.conf ]");
    cut(rack, 0, &dead, &has_moved)?;
    assert_runs_on(rack, 101, 0)?;

    let is_removed = format!("[ ! -e /etc/pve/nodes/{name} ]");
    let watch = "cias watch nodes --later 30";
    // The watcher waits while the Master deals with the node, which each attempt asks of it anew.
    let waits = format!("CIAS_FAILPOINT_EVERY= {watch} --dry-run | grep -E 'not removed|moving'");
    let line = format!("while {waits}; do sleep 1; done; {watch}");
    cut(rack, 1, &line, &is_removed)?;
    rack.wait_until_healthy(2)
}

/// The commands with which an administrator overrules a missing majority.
pub(crate) fn of_two_nodes(rack: &mut Rack) -> Result<()> {
    thaw(rack)?;

    let write = |text: &str| format!("echo {text} | dd of=/mnt/mfs/disk conv=fsync,notrunc");
    let has_two_copies = "mfsfileinfo /mnt/mfs/disk | grep 'copy 2'";
    rack.wait_on(0, &format!("{} && {has_two_copies}", write("before")))?;
    let (master, _) = rack.wait_until_settled()?;
    ensure!(master == 0, "the founder is not the Master");

    let founder = &rack.servers[0];
    rack.net.set_connected(&founder.port(), false)?;
    rack.wait_on(1, "! cias check-master")?;
    let promote = "echo DLLL-CIAS | cias promote --alone";
    cut(
        rack,
        1,
        promote,
        "cias status | grep 'is the Master.*1 of 1 voter'",
    )?;
    rack.servers[1].run(&write("winner"))?;
    // A write in the first seconds after the fork does not count as a rival history.
    founder.run(&format!("sleep 10 && {}", write("losers")))?;

    rack.net.set_connected(&founder.port(), true)?;
    rack.wait_for_mail(&["keeps its chunkserver out"])?;
    cut(
        rack,
        0,
        "cias rival-chunks set-aside",
        "mfschunkserver test 2>&1 | grep pid:",
    )?;
    founder.run("grep -r -l losers /data/disk1/rival-* && ! grep -r -l losers /data/disk1/??")?;
    rack.wait_on_each("grep winner /mnt/mfs/disk")
}

/// The founder is off, so the other node has frozen its guest.
fn thaw(rack: &Rack) -> Result<()> {
    rack.edit_site("sed -i 's/^restore_minutes = .*/restore_minutes = 0/' /etc/cias/site.toml")?;
    rack.create_guest(1, 102, GuestDisks::Local)?;
    rack.servers[0].power_off()?;
    let runs = format!("process=$(pgrep -of ^guest-102/kvm) && ({IS_NOT_FROZEN})");
    rack.wait_on(1, &format!("! ({runs})"))?;
    cut(rack, 1, "hostname | cias thaw", &runs)?;

    rack.servers[0].power_on()?;
    rack.wait_until_joined(2)?;
    rack.wait_for_guest_writes(1, 102)?;
    rack.wait_on(1, "qm stop 102 && rm /etc/pve/local/qemu-server/102.conf")
}
