//! Faults of nodes that have guests. Each guest writes blocks to its disk, and notes them in a
//! journal that all nodes reach, whatever became of the network.

pub(crate) mod election;
pub(crate) mod leases;

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cias_election::master::fencing_policy::FencingClass;
use cias_firstboot::cluster::peers::ClusterPeer;

use super::round::SoakRound;
use crate::node_shell::{ELECTOR_PID, FAILOVER_MANAGER_PID, create_guest_command};

/// Keeps an archive of the gateway, as `cias backup-gateway` does.
const KEEP_GATEWAY_ARCHIVE: &str = "cat /etc/pve/nodes/*/qemu-server/100.conf >/run/qemu-server.conf \
    && vma create /var/lib/vz/dump/zentyal.tar.vma -c /run/qemu-server.conf";

/// The keys of a site with a gateway, which makes VM 100 special.
const GATEWAY_KEYS: &str = "[gateway]\nkind = \"appliance\"\nproxmox_address = \"192.168.56.102\"\n\
    netmask = \"255.255.255.0\"\ngateway = \"192.168.56.1\"\n";

/// Adds `keys` to the site file of one node, and waits until its daemons have started again with
/// them.
fn add_site_keys(round: &SoakRound, index: usize, keys: &str) -> Result<()> {
    let node = &round.nodes[index];
    let daemons = node.run(&format!("echo {ELECTOR_PID} {FAILOVER_MANAGER_PID}"))?;
    node.run(&format!("printf '%s' '{keys}' >>/etc/cias/site.toml"))?;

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
fn add_site_keys_everywhere(round: &SoakRound, keys: &str) -> Result<()> {
    for index in 0..round.nodes.len() {
        add_site_keys(round, index, keys)?;
    }
    round.wait_until_healthy(round.nodes.len())
}

/// Writes a node's list of peers. On a real node the agent does this, but a soak node has none.
fn list_members(round: &SoakRound, index: usize) -> Result<()> {
    let members = round.nodes.iter().map(|node| ClusterPeer {
        name: node.identity.name.clone(),
        address: node.identity.address,
        keys: None,
        in_maintenance: false,
    });
    let list = serde_json::to_string(&members.collect::<Vec<_>>())?;
    round.nodes[index].run(&format!("echo '{list}' >/var/lib/cias/peers.json"))?;
    Ok(())
}

/// Makes an archive of a guest on `MooseFS`.
fn back_up(round: &SoakRound, index: usize, id: u32) -> Result<()> {
    let line = format!(
        "cp /etc/pve/local/qemu-server/{id}.conf /run/qemu-server.conf && mkdir -p /mnt/mfs/a/dump \
         && vma create /mnt/mfs/a/dump/vzdump-qemu-{id}-2026_01_04-02_00_01.vma -c /run/qemu-server.conf"
    );
    round.nodes[index].run(&line)?;
    Ok(())
}

/// Waits until a node has found out what kind of guest this is, and a Master has heard that.
fn wait_until_classified(
    round: &SoakRound,
    index: usize,
    id: u32,
    wanted: FencingClass,
) -> Result<()> {
    round.wait_until(&format!("the guest {id} to count as {wanted:?}"), |round| {
        let policy = round.nodes[index]
            .view()
            .and_then(|view| view.fencing.policy_in_force);
        policy.is_some_and(|policy| policy.fencing_class(id) == wanted)
    })
}

fn is_frozen(round: &SoakRound, index: usize, id: u32) -> bool {
    round.nodes[index]
        .view()
        .is_some_and(|view| view.fencing.frozen.contains(&id))
}

/// Starts a guest on a node, and waits until all nodes know it.
fn start_guest(round: &SoakRound, index: usize, id: u32, storage: &str) -> Result<()> {
    round.nodes[index].run(&create_guest_command(
        id,
        storage,
        &format!("-journal /mnt/all/guest-{id}"),
    ))?;
    wait_for_guest_writes(round, index, id)
}

fn read_guest_journal(round: &SoakRound, id: u32) -> String {
    fs::read_to_string(round.nodes[0].directory.join(format!("../guest-{id}"))).unwrap_or_default()
}

/// Waits until a guest has written some more blocks on this node, and all nodes that hear it know
/// that it runs.
fn wait_for_guest_writes(round: &SoakRound, index: usize, id: u32) -> Result<()> {
    let node = &round.nodes[index];
    let name = &node.identity.name;
    let before = read_guest_journal(round, id).matches(name).count();
    round.wait_until(&format!("the guest {id} on {name}"), |round| {
        let mut views = round
            .nodes
            .iter()
            .filter(|other| node.is_reachable() && other.is_reachable())
            .filter_map(super::node::SoakNode::view);
        read_guest_journal(round, id).matches(name).count() > before + 1
            && views.all(|view| {
                view.heartbeats().any(|(status, heartbeat)| {
                    status.name == *name && heartbeat.guests.contains(&id)
                })
            })
    })
}

/// Waits until a guest of a dead node writes on this one. If the node died within a write, the
/// chunk stays locked for two minutes.
fn wait_for_guest_move(round: &SoakRound, index: usize, id: u32) -> Result<()> {
    round.wait_until("the guest's start", |round| {
        read_guest_journal(round, id).contains(&round.nodes[index].identity.name)
    })?;
    wait_for_guest_writes(round, index, id)
}

/// Stops a guest, which must have run on these nodes, one after the other. If `keeps_disk`, its
/// disk must be intact.
fn assert_ran_on(round: &SoakRound, id: u32, nodes: &[usize], keeps_disk: bool) -> Result<()> {
    let last = &round.nodes[nodes[nodes.len() - 1]];
    last.run(&format!("qm stop {id}"))?;

    let journal = read_guest_journal(round, id);
    let mut found: Vec<&str> = journal.lines().map(|line| line[9..].trim()).collect();
    found.dedup();
    ensure!(
        found
            .iter()
            .eq(nodes.iter().map(|index| &round.nodes[*index].identity.name)),
        "found the guest {id} on {found:?}, wanted the nodes {nodes:?}"
    );

    if keeps_disk {
        last.mount("/mnt/guests")?;
        let disk = last.run(&format!("cat /var/lib/vz/images/{id}/disk.raw || cat /mnt/guests/a/images/{id}/disk.raw; umount /mnt/guests"))?;
        let mut blocks: BTreeMap<&str, &str> = journal
            .split_inclusive('\n')
            .map(|line| (&line[..8], line))
            .collect();
        // The guest may have been stopped before it wrote its last block.
        blocks.pop_last();
        ensure!(
            disk.starts_with(&blocks.into_values().collect::<String>()),
            "found the disk of the guest {id} spoilt:\n{disk}"
        );
    }
    Ok(())
}

/// Waits until a node asks for a reset, and cuts its power.
fn wait_for_reset(round: &mut SoakRound, index: usize) -> Result<()> {
    round.wait_until("a reset", |round| round.nodes[index].wants_reset())?;
    round.power_off(index)
}

/// The Master loses power, with a guest of each kind, in a site that restores local guests at once.
pub(crate) fn killed(round: &mut SoakRound) -> Result<()> {
    add_site_keys_everywhere(
        round,
        &format!("{GATEWAY_KEYS}[guests]\nrestore_minutes = 0\n"),
    )?;
    for (id, storage) in [
        (104, "a_mfs"),
        (100, "local"),
        (101, "a_mfs"),
        (102, "local"),
        (103, "local"),
    ] {
        start_guest(round, 0, id, storage)?;
        round.nodes[0].run("qm stop 104")?;
    }
    for node in &round.nodes {
        node.run(KEEP_GATEWAY_ARCHIVE)?;
    }
    round.nodes[0].run("echo 'lock: backup' >>/etc/pve/local/qemu-server/101.conf")?;
    back_up(round, 0, 102)?;
    wait_for_guest_writes(round, 0, 101)?;

    let begin = Instant::now();
    round.inject_lossy_fault(|round| round.power_off(0))?;
    let new_master = round.wait_for_successor(0)?;
    let wanted = [
        (100, new_master),
        (101, 3 - new_master),
        (102, 3 - new_master),
    ];
    round.wait_until("the guests", |round| {
        wanted.iter().all(|(id, index)| {
            read_guest_journal(round, *id)
                .matches(&round.nodes[*index].identity.name)
                .count()
                > 1
        })
    })?;
    round.guest_recovery_time = Some(begin.elapsed());

    for text in [
        "clients write again",
        "zentyal.tar.vma",
        "with its own disks",
        "guest 103 of pve-rack-a-0-1 STAYS DOWN",
    ] {
        round.wait_for_mail(new_master, text)?;
    }
    ensure!(
        round.nodes[new_master].mails().matches("Subject:").count() == 1,
        "found more than one mail"
    );

    round.boot(0)?;
    round.wait_until_healthy(3)?;
    round.wait_for_mail(0, "has set the disks of guest 102 aside")?;
    round.nodes[0].run("ls /etc/pve/local/qemu-server/104.conf && qm start 103")?;
    wait_for_guest_writes(round, 0, 103)?;
    for (id, index) in wanted {
        assert_ran_on(round, id, &[0, index], id == 101)?;
    }
    Ok(())
}

/// A node is cut off and comes back, with a write of its guest still in its mount. Its local guest
/// runs until the reset, and is started again although it does not start at boot.
pub(crate) fn isolated(round: &mut SoakRound) -> Result<()> {
    add_site_keys_everywhere(round, GATEWAY_KEYS)?;
    start_guest(round, 2, 102, "local")?;
    round.nodes[2].run("sed -i /onboot/d /etc/pve/local/qemu-server/102.conf")?;
    wait_until_classified(round, 2, 102, FencingClass::Local)?;
    start_guest(round, 2, 101, "a_mfs")?;
    start_guest(round, 2, 100, "local")?;
    round.nodes[0].run(KEEP_GATEWAY_ARCHIVE)?;

    let begin = Instant::now();
    round.nodes[2].set_connected(false)?;
    wait_for_guest_move(round, 1, 101)?;
    round.guest_recovery_time = Some(begin.elapsed());
    round.nodes[2].run("cias status | grep 'FROZEN: no Master is heard'")?;
    wait_for_guest_writes(round, 2, 102)?;
    round.wait_until("the gateway", |round| {
        read_guest_journal(round, 100).contains(&round.nodes[0].identity.name)
    })?;
    round.wait_for_mail(0, "guest 100 of pve-rack-a-1-2 runs on")?;
    assert_ran_on(round, 100, &[2, 0], false)?;

    round.nodes[2].set_connected(true)?;
    round.wait_until("a reset", |round| round.nodes[2].wants_reset())?;
    round.nodes[2].run("grep 'old copy of 100 has shut down cleanly' /var/log/cias/master.log")?;
    let gateway_writes = read_guest_journal(round, 100);

    // A reset may come late, and the mount tries again meanwhile.
    round.let_time_pass(Duration::from_secs(20))?;
    wait_for_reset(round, 2)?;
    round.boot(2)?;

    round.wait_until("an empty journal", |round| {
        round.nodes[0]
            .run("! find /etc/pve/priv/cias/moves /etc/pve/priv/cias/taken -type f | grep .")
            .is_ok()
    })?;
    round.wait_for_mail(2, "guest 102 of pve-rack-a-1-2 was started again")?;
    wait_for_guest_writes(round, 2, 102)?;
    assert_ran_on(round, 102, &[2], true)?;
    ensure!(
        read_guest_journal(round, 100) == gateway_writes,
        "the old copy of the gateway has run again"
    );
    assert_ran_on(round, 101, &[2, 1], true)
}

/// An election daemon that is stopped cleanly disarms the watchdog. If it hangs, the watchdog
/// resets the node, and the guests move.
pub(crate) fn elector_hangs(round: &mut SoakRound) -> Result<()> {
    start_guest(round, 2, 101, "a_mfs")?;
    round.nodes[2].run(&format!("touch /etc/no-guard && kill {ELECTOR_PID}"))?;
    round.let_time_pass(Duration::from_secs(15))?;
    ensure!(
        !round.nodes[2].wants_reset(),
        "the watchdog stays armed after its election daemon was stopped"
    );

    round.nodes[2].run("rm /etc/no-guard")?;
    round.wait_until("the watchdog", |round| {
        round.nodes[2]
            .run("cias status | grep 'watchdog armed'")
            .is_ok()
    })?;
    wait_for_guest_writes(round, 2, 101)?;

    let begin = Instant::now();
    round.nodes[2].run(&format!("kill -STOP {ELECTOR_PID}"))?;
    wait_for_reset(round, 2)?;
    wait_for_guest_move(round, 1, 101)?;
    round.guest_recovery_time = Some(begin.elapsed());
    assert_ran_on(round, 101, &[2, 1], true)
}

/// The gateway goes with the role, and other guests stay.
pub(crate) fn by_hand(round: &mut SoakRound) -> Result<()> {
    add_site_keys_everywhere(round, GATEWAY_KEYS)?;
    start_guest(round, 0, 100, "local")?;
    start_guest(round, 0, 101, "a_mfs")?;
    list_members(round, 0)?;

    let begin = Instant::now();
    round.nodes[1].run("cias switch")?;
    wait_for_guest_writes(round, 1, 100)?;
    round.guest_recovery_time = Some(begin.elapsed());
    round.wait_for_mail(1, "runs on pve-rack-a-1-1, migrated")?;
    wait_for_guest_writes(round, 0, 101)?;
    assert_ran_on(round, 100, &[0, 1], true)?;
    assert_ran_on(round, 101, &[0], true)
}

/// The switch passes nothing for a minute. The shared guest freezes and goes on, the local one runs
/// throughout, and no machine restarts.
pub(crate) fn switch_off(round: &mut SoakRound) -> Result<()> {
    start_guest(round, 0, 102, "local")?;
    start_guest(round, 2, 101, "a_mfs")?;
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
        assert_ran_on(round, id, &[index], true)?;
        ensure!(
            !round.nodes[index].wants_reset(),
            "a machine restarts without need"
        );
    }
    Ok(())
}

/// With `guests.takeover = "leave"`, the guests of the second of two nodes keep running while it is
/// cut off, and move only on the administrator's command.
pub(crate) fn left(round: &mut SoakRound) -> Result<()> {
    for node in &round.nodes {
        node.run("printf '[guests]\\ntakeover = \"leave\"\\n[master]\\nwatchdog = \"off\"\\n' >>/etc/cias/site.toml")?;
        round.wait_until("the new site", |_| {
            node.run("cias status | grep 'watchdog off'").is_ok()
        })?;
    }
    round.wait_until_healthy(2)?;
    start_guest(round, 1, 101, "a_mfs")?;
    start_guest(round, 1, 102, "local")?;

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
    round.wait_for_mail(0, "`cias dead pve-rack-a-1-1`")?;
    wait_for_guest_writes(round, 1, 102)?;

    round.power_off(1)?;
    declare_dead(round, "pve-rack-a-1-1", "yes", 5)?;
    declare_dead(round, "PVE-RACK-A-1-1.example.com", "pve-rack-a-1-1", 0)?;
    wait_for_guest_writes(round, 0, 101)?;

    round.boot(1)?;
    round.wait_until_healthy(2)?;
    round.start_writers_on(1)?;
    assert_ran_on(round, 101, &[1, 0], true)
}
