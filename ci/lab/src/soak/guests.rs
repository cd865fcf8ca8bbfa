//! Faults of nodes that have guests. Each guest writes blocks to its disk, and notes them in a
//! journal that all nodes reach, whatever became of the network.

pub mod election;
pub mod leases;

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cias_election::master::fencing_policy::FencingClass;
use cias_firstboot::cluster::peers::ClusterPeer;

use super::round::Round;
use crate::node_shell::{GUARD, STEWARD, creation};

/// Keeps an archive of the gateway, as `cias backup-gateway` does.
const KEEP_GATEWAY: &str = "cat /etc/pve/nodes/*/qemu-server/100.conf >/run/qemu-server.conf \
    && vma create /var/lib/vz/dump/zentyal.tar.vma -c /run/qemu-server.conf";

/// The keys of a site with a gateway, which makes VM 100 special.
const GATEWAY: &str = "[gateway]\nkind = \"appliance\"\nproxmox_address = \"192.168.56.102\"\n\
    netmask = \"255.255.255.0\"\ngateway = \"192.168.56.1\"\n";

/// Adds `keys` to the site file of one node, and waits until its daemons have started again with
/// them.
fn add_keys(round: &Round, index: usize, keys: &str) -> Result<()> {
    let node = &round.nodes[index];
    let daemons = node.run(&format!("echo {GUARD} {STEWARD}"))?;
    node.run(&format!("printf '%s' '{keys}' >>/etc/cias/site.toml"))?;

    let have_ended = format!(
        "for old in {}; do ! kill -0 $old || exit 1; done",
        daemons.trim()
    );
    round.until("the new site file", |_| node.run(&have_ended).is_ok())?;
    let ended = node.view().map(|view| view.written_at);
    round.until("the new election daemon", |_| {
        node.view().map(|view| view.written_at) > ended
    })
}

/// Adds `keys` to the site file of all nodes, and waits until the cluster is healthy again.
fn configure(round: &Round, keys: &str) -> Result<()> {
    for index in 0..round.nodes.len() {
        add_keys(round, index, keys)?;
    }
    round.whole(round.nodes.len())
}

/// Gives a node the list of members, which the agent keeps on a whole node.
fn list_members(round: &Round, index: usize) -> Result<()> {
    let members = round.nodes.iter().map(|node| ClusterPeer {
        name: node.place.name.clone(),
        address: node.place.address,
        keys: None,
        in_maintenance: false,
    });
    let list = serde_json::to_string(&members.collect::<Vec<_>>())?;
    round.nodes[index]
        .run(&format!("echo '{list}' >/var/lib/cias/peers.json"))
        .map(drop)
}

/// Makes an archive of a guest on `MooseFS`.
fn back_up(round: &Round, index: usize, id: u32) -> Result<()> {
    let line = format!(
        "cp /etc/pve/local/qemu-server/{id}.conf /run/qemu-server.conf && mkdir -p /mnt/mfs/a/dump \
         && vma create /mnt/mfs/a/dump/vzdump-qemu-{id}-2026_01_04-02_00_01.vma -c /run/qemu-server.conf"
    );
    round.nodes[index].run(&line).map(drop)
}

/// Waits until a node has found out what kind of guest this is, and a Master has heard that.
fn is_classified(round: &Round, index: usize, id: u32, wanted: FencingClass) -> Result<()> {
    round.until(&format!("the guest {id} to count as {wanted:?}"), |round| {
        let policy = round.nodes[index]
            .view()
            .and_then(|view| view.fencing.policy_in_force);
        policy.is_some_and(|policy| policy.fencing_class(id) == wanted)
    })
}

fn is_frozen(round: &Round, index: usize, id: u32) -> bool {
    round.nodes[index]
        .view()
        .is_some_and(|view| view.fencing.frozen.contains(&id))
}

/// Starts a guest on a node, and waits until all nodes know it.
fn create(round: &Round, index: usize, id: u32, storage: &str) -> Result<()> {
    round.nodes[index].run(&creation(
        id,
        storage,
        &format!("-journal /mnt/all/guest-{id}"),
    ))?;
    writes_on(round, index, id)
}

fn journal(round: &Round, id: u32) -> String {
    fs::read_to_string(round.nodes[0].directory.join(format!("../guest-{id}"))).unwrap_or_default()
}

/// Waits until a guest has written some more blocks on this node, and all nodes that hear it know
/// that it runs.
fn writes_on(round: &Round, index: usize, id: u32) -> Result<()> {
    let node = &round.nodes[index];
    let name = &round.nodes[index].place.name;
    let before = journal(round, id).matches(name).count();
    round.until(&format!("the guest {id} on {name}"), |round| {
        let mut views = round
            .nodes
            .iter()
            .filter(|other| node.is_reached() && other.is_reached())
            .filter_map(super::node::Node::view);
        journal(round, id).matches(name).count() > before + 1
            && views.all(|view| {
                view.heartbeats().any(|(status, heartbeat)| {
                    status.name == *name && heartbeat.guests.contains(&id)
                })
            })
    })
}

/// Waits until a guest of a dead node writes on this one. If the node died within a write, the
/// chunk stays locked for two minutes.
fn moves_to(round: &Round, index: usize, id: u32) -> Result<()> {
    round.until("the guest's start", |round| {
        journal(round, id).contains(&round.nodes[index].place.name)
    })?;
    writes_on(round, index, id)
}

/// Stops a guest, which must have run on these nodes, one after the other. If `keeps_disk`, its
/// disk must be intact.
fn ran_on(round: &Round, id: u32, nodes: &[usize], keeps_disk: bool) -> Result<()> {
    let last = &round.nodes[nodes[nodes.len() - 1]];
    last.run(&format!("qm stop {id}"))?;
    let journal = journal(round, id);
    let mut found: Vec<&str> = journal.lines().map(|line| line[9..].trim()).collect();
    found.dedup();
    ensure!(
        found
            .iter()
            .eq(nodes.iter().map(|index| &round.nodes[*index].place.name)),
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
fn resets(round: &mut Round, index: usize) -> Result<()> {
    round.until("a reset", |round| round.nodes[index].wants_reset())?;
    round.power_off(index)
}

/// The Master loses power, with a guest of each kind, in a site that restores local guests at once.
pub fn killed(round: &mut Round) -> Result<()> {
    configure(round, &format!("{GATEWAY}[guests]\nrestore_minutes = 0\n"))?;
    for (id, storage) in [
        (104, "a_mfs"),
        (100, "local"),
        (101, "a_mfs"),
        (102, "local"),
        (103, "local"),
    ] {
        create(round, 0, id, storage)?;
        round.nodes[0].run("qm stop 104")?;
    }
    for node in &round.nodes {
        node.run(KEEP_GATEWAY)?;
    }
    round.nodes[0].run("echo 'lock: backup' >>/etc/pve/local/qemu-server/101.conf")?;
    back_up(round, 0, 102)?;
    writes_on(round, 0, 101)?;

    let begin = Instant::now();
    round.strike(|round| round.power_off(0))?;
    let new = round.successor(0)?;
    let wanted = [(100, new), (101, 3 - new), (102, 3 - new)];
    round.until("the guests", |round| {
        wanted.iter().all(|(id, index)| {
            journal(round, *id)
                .matches(&round.nodes[*index].place.name)
                .count()
                > 1
        })
    })?;
    round.guests = Some(begin.elapsed());
    for text in [
        "clients write again",
        "zentyal.tar.vma",
        "with its own disks",
        "guest 103 of pve-rack-a-0-1 STAYS DOWN",
    ] {
        round.mails(new, text)?;
    }
    ensure!(
        round.nodes[new].mails().matches("Subject:").count() == 1,
        "found more than one mail"
    );

    round.boot(0)?;
    round.whole(3)?;
    round.mails(0, "has set the disks of guest 102 aside")?;
    round.nodes[0].run("ls /etc/pve/local/qemu-server/104.conf && qm start 103")?;
    writes_on(round, 0, 103)?;
    wanted
        .iter()
        .try_for_each(|(id, index)| ran_on(round, *id, &[0, *index], *id == 101))
}

/// A node is cut off and comes back, with a write of its guest still in its mount. Its local guest
/// runs until the reset, and is started again although it does not start at boot.
pub fn isolated(round: &mut Round) -> Result<()> {
    configure(round, GATEWAY)?;
    create(round, 2, 102, "local")?;
    round.nodes[2].run("sed -i /onboot/d /etc/pve/local/qemu-server/102.conf")?;
    is_classified(round, 2, 102, FencingClass::Local)?;
    create(round, 2, 101, "a_mfs")?;
    create(round, 2, 100, "local")?;
    round.nodes[0].run(KEEP_GATEWAY)?;

    let begin = Instant::now();
    round.nodes[2].connect(false)?;
    moves_to(round, 1, 101)?;
    round.guests = Some(begin.elapsed());
    round.nodes[2].run("cias status | grep 'FROZEN: no Master is heard'")?;
    writes_on(round, 2, 102)?;
    round.until("the gateway", |round| {
        journal(round, 100).contains(&round.nodes[0].place.name)
    })?;
    round.mails(0, "guest 100 of pve-rack-a-1-2 runs on")?;
    ran_on(round, 100, &[2, 0], false)?;

    round.nodes[2].connect(true)?;
    round.until("a reset", |round| round.nodes[2].wants_reset())?;
    round.nodes[2].run("grep 'old copy of 100 has shut down cleanly' /var/log/cias/master.log")?;
    let gateway_writes = journal(round, 100);
    // A reset may come late, and the mount tries again meanwhile.
    round.pass(Duration::from_secs(20))?;
    resets(round, 2)?;
    round.boot(2)?;
    round.until("an empty journal", |round| {
        round.nodes[0]
            .run("! find /etc/pve/priv/cias/moves /etc/pve/priv/cias/taken -type f | grep .")
            .is_ok()
    })?;
    round.mails(2, "guest 102 of pve-rack-a-1-2 was started again")?;
    writes_on(round, 2, 102)?;
    ran_on(round, 102, &[2], true)?;
    ensure!(
        journal(round, 100) == gateway_writes,
        "the old copy of the gateway has run again"
    );
    ran_on(round, 101, &[2, 1], true)
}

/// An election daemon that is stopped cleanly disarms the watchdog. One that hangs leaves the
/// guests to it.
pub fn guard_hangs(round: &mut Round) -> Result<()> {
    create(round, 2, 101, "a_mfs")?;
    round.nodes[2].run(&format!("touch /etc/no-guard && kill {GUARD}"))?;
    round.pass(Duration::from_secs(15))?;
    ensure!(
        !round.nodes[2].wants_reset(),
        "the watchdog stays armed after its election daemon was stopped"
    );
    round.nodes[2].run("rm /etc/no-guard")?;
    round.until("the watchdog", |round| {
        round.nodes[2]
            .run("cias status | grep 'watchdog armed'")
            .is_ok()
    })?;
    writes_on(round, 2, 101)?;

    let begin = Instant::now();
    round.nodes[2].run(&format!("kill -STOP {GUARD}"))?;
    resets(round, 2)?;
    moves_to(round, 1, 101)?;
    round.guests = Some(begin.elapsed());
    ran_on(round, 101, &[2, 1], true)
}

/// The gateway goes with the role, and other guests stay.
pub fn by_hand(round: &mut Round) -> Result<()> {
    configure(round, GATEWAY)?;
    create(round, 0, 100, "local")?;
    create(round, 0, 101, "a_mfs")?;
    list_members(round, 0)?;

    let begin = Instant::now();
    round.nodes[1].run("cias switch")?;
    writes_on(round, 1, 100)?;
    round.guests = Some(begin.elapsed());
    round.mails(1, "runs on pve-rack-a-1-1, migrated")?;
    writes_on(round, 0, 101)?;
    ran_on(round, 100, &[0, 1], true)?;
    ran_on(round, 101, &[0], true)
}

/// The switch passes nothing for a minute. The shared guest freezes and goes on, the local one runs
/// throughout, and no machine restarts.
pub fn switch_off(round: &mut Round) -> Result<()> {
    create(round, 0, 102, "local")?;
    create(round, 2, 101, "a_mfs")?;
    is_classified(round, 0, 102, FencingClass::Local)?;
    round.strike(|round| round.nodes.iter().try_for_each(|node| node.connect(false)))?;
    round.pass(Duration::from_mins(1))?;
    ensure!(
        round.master().is_none(),
        "there is a Master without a majority"
    );
    ensure!(
        is_frozen(round, 2, 101),
        "a shared guest runs without a Master"
    );
    writes_on(round, 0, 102)?;
    round.nodes.iter().try_for_each(|node| node.connect(true))?;
    round.whole(3)?;
    for (id, index) in [(102, 0), (101, 2)] {
        writes_on(round, index, id)?;
        ran_on(round, id, &[index], true)?;
        ensure!(
            !round.nodes[index].wants_reset(),
            "a machine restarts without need"
        );
    }
    Ok(())
}

/// With `leave` the guests of the second of two nodes run on while it is cut off, and move on the
/// administrator's command.
pub fn left(round: &mut Round) -> Result<()> {
    for node in &round.nodes {
        node.run("printf '[guests]\\ntakeover = \"leave\"\\n[master]\\nwatchdog = \"off\"\\n' >>/etc/cias/site.toml")?;
        round.until("the new site", |_| {
            node.run("cias status | grep 'watchdog off'").is_ok()
        })?;
    }
    round.whole(2)?;
    create(round, 1, 101, "a_mfs")?;
    create(round, 1, 102, "local")?;
    let declare_dead = |round: &Round, name: &str, typed: &str, wanted| {
        let output = round.nodes[0].output(&format!("echo {typed} | cias dead {name}"))?;
        ensure!(
            output.code == wanted,
            "found {output:?}, wanted the exit code {wanted}"
        );
        Ok(())
    };
    declare_dead(round, "nobody", "nobody", 3)?;
    declare_dead(round, "pve-rack-a-1-1", "pve-rack-a-1-1", 5)?;
    round.nodes[1].connect(false)?;
    round.mails(0, "`cias dead pve-rack-a-1-1`")?;
    writes_on(round, 1, 102)?;
    round.power_off(1)?;
    declare_dead(round, "pve-rack-a-1-1", "yes", 5)?;
    declare_dead(round, "PVE-RACK-A-1-1.example.com", "pve-rack-a-1-1", 0)?;
    writes_on(round, 0, 101)?;
    round.boot(1)?;
    round.whole(2)?;
    round.write_on(1)?;
    ran_on(round, 101, &[1, 0], true)
}
