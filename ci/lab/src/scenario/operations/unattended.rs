//! What the watchers and the doctor make of a switch that is off, a dead node, a full disk and a
//! guest that runs twice.

use anyhow::{Result, ensure};

use super::findings::{cure, finds};
use super::{guest, runs, runs_on};
use crate::rack::{NAMES, Rack};

/// A cable is pulled for longer than a takeover waits, while the site is in maintenance.
pub fn site_maintenance(rack: &mut Rack) -> Result<()> {
    guest(rack, 2, 101, "a_mfs")?;
    rack.show(
        1,
        "cias maintenance on --site",
        &["the site is in maintenance"],
    )?;
    rack.on_each("cias status | grep 'the site is in maintenance'")?;
    finds(rack, 0, "site-maintenance")?;

    rack.net.connect(&rack.servers[2].port(), false)?;
    // The guest's process waits for MooseFS, but is never stopped.
    rack.servers[2]
        .run("for second in {1..60}; do ! pgrep -r T -f '^guest-101/kvm' || exit; sleep 1; done")?;
    for watcher in ["nodes", "mounts", "health"] {
        rack.show(
            0,
            &format!("cias watch {watcher} --later 99"),
            &["the site is in maintenance"],
        )?;
    }
    rack.servers[0].run(&format!(
        "ls /etc/pve/nodes/{}/qemu-server/101.conf",
        NAMES[2]
    ))?;
    rack.servers[0].ends("cias maintenance off --site", 6, &[NAMES[2]])?;

    rack.net.connect(&rack.servers[2].port(), true)?;
    rack.are_joined(3)?;
    cure(rack, 0, "site-maintenance", "")?;
    rack.whole(3)?;
    runs_on(rack, 101, 2)
}

/// The watcher restores the local guests of a dead node, and removes it once none is left.
pub fn dead_node(rack: &mut Rack) -> Result<()> {
    rack.edit_site("sed -i 's/^\\[watch\\]$/&\\nminutes = 1/' /etc/cias/site.toml")?;
    for id in [102, 103] {
        guest(rack, 2, id, "local")?;
    }
    rack.servers[2].run("vzdump 102 -storage a_mfs")?;
    rack.servers[2].power_off()?;

    let watch = |wanted: &str| {
        rack.holds(
            0,
            &format!("said=$(cias watch nodes); echo $said; grep -q '{wanted}' <<<$said"),
        )
    };
    watch("guests that were not restored: 103$")?;
    ensure!(runs(rack, 102)? != 2, "guest 102 was not restored");
    rack.mails(&[&format!("{} is unreachable", NAMES[2]), "newest disks"])?;

    // The administrator gives up the guest that has no backup.
    rack.servers[0].run(&format!(
        "rm /etc/pve/nodes/{}/qemu-server/103.conf",
        NAMES[2]
    ))?;
    watch("is no member any more")?;
    rack.whole(2)
}

/// The doctor's findings about a full system disk and about guests.
pub fn doctor(rack: &mut Rack) -> Result<()> {
    let third = &rack.servers[2];
    let fill = |file: &str, spare: &str| {
        third.run(&format!(
            "fallocate -l $(($(df -B1 --output=avail / | tail -1) - {spare})) /root/{file}"
        ))
    };
    fill("most", "100000000")?;
    let finding = finds(rack, 0, "disk")?;
    ensure!(
        finding.node == NAMES[2],
        "found {finding:?}, wanted the third node's disk"
    );
    fill("rest", "8000000")?;
    finds(rack, 0, "disk-full")?;
    third.run("rm /root/most /root/rest")?;

    // `qm list` does not show the second copy, as its configuration is on another node.
    guest(rack, 1, 101, "local")?;
    third.run("mkdir -p /run/qemu-server && (exec -a guest-101/kvm setsid -f pve-standins kvm -pidfile /run/qemu-server/101.pid) >/dev/null 2>&1")?;
    third.ends(
        "cias maintenance on",
        5,
        &["guest 101 runs here but belongs to another node"],
    )?;
    cure(rack, 0, "runs-twice", "")?;
    runs_on(rack, 101, 1)?;

    guest(rack, 2, 102, "a_mfs")?;
    rack.net.connect(&third.port(), false)?;
    rack.holds(
        2,
        "cias doctor | grep 'guest 102 is FROZEN: no Master is heard'",
    )?;
    rack.net.connect(&third.port(), true)?;
    rack.whole(3)
}
