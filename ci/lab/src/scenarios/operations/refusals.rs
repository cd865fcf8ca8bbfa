//! What `cias maintenance on` and `cias leave` refuse before they change anything.

use anyhow::Result;
use cias_platform::Platform;

use super::departures::moved_disk;
use super::{assert_runs_on, start_guest};
use crate::node_shell::set_copies_command;
use crate::rack::{NODE_NAMES, Rack};

const UNUSED_DISK: &str = "unused0: local:101/old.raw";

const CLOUD_INIT_DRIVE: &str = "ide2: local:101/vm-101-cloudinit.raw,media=cdrom";

/// Lines of a VM's configuration that are refused, and what the plan says about each.
fn obstacles(platform: Platform) -> Vec<(&'static str, &'static str)> {
    let mut obstacles = vec![
        (
            "ide2: local:iso/debian.iso,media=cdrom",
            "ide2 has the local ISO",
        ),
        ("ide3: cdrom,media=cdrom", "ide3 is the drive"),
        ("usb0: host=1234:5678", "remove usb0"),
    ];
    match platform {
        Platform::Pve3 => obstacles.push((
            UNUSED_DISK,
            "local:101/old.raw, which still forbids a live migration",
        )),
        Platform::Pve9 => obstacles.extend([
            ("holodisk0: /srv/new", "has holodisk0, with a file"),
            (
                "[before]\nvirtio1: local:101/old.raw",
                "local:101/old.raw has snapshots",
            ),
        ]),
    }
    obstacles
}

/// Guests that Proxmox VE cannot migrate, and files that a migration would overwrite.
pub(crate) fn migrations(rack: &mut Rack) -> Result<()> {
    let node = &rack.servers[2];
    start_guest(rack, 2, 101, "a_mfs")?;
    start_guest(rack, 2, 100, "local")?;
    let guest_pid = node.run("cat /run/qemu-server/100.pid")?;

    let config = "/etc/pve/local/qemu-server/101.conf";
    node.run(&format!(
        "cp {config} /root && cd /var/lib/vz && mkdir -p images/101 && echo old >images/101/old.raw"
    ))?;
    let (lines, messages): (Vec<_>, Vec<_>) = obstacles(rack.platform).into_iter().unzip();
    for line in lines {
        node.run(&format!("echo '{line}' >>{config}"))?;
    }
    for command in ["cias maintenance on", "cias leave --yes"] {
        node.run_expecting(command, 5, &messages)?;
    }
    node.run(&format!("cat /root/101.conf >{config}"))?;
    match rack.platform {
        Platform::Pve3 => node.run("rm -r /var/lib/vz/images/101")?,
        // These are no obstacles there.
        Platform::Pve9 => node.run(&format!(
            "cp /var/lib/vz/images/101/{{old,vm-101-cloudinit}}.raw \
             && printf '%s\\n' '{UNUSED_DISK}' '{CLOUD_INIT_DRIVE}' >>{config}"
        ))?,
    };

    let create_conflicting_disk =
        "mkdir -p /var/lib/vz/images/100 && echo newer >/var/lib/vz/images/100/disk.raw";
    rack.servers[0].run(create_conflicting_disk)?;
    rack.servers[1].run(create_conflicting_disk)?;
    node.run_expecting(
        "cias maintenance on",
        5,
        &["guest 100 cannot move", "images/100/disk.raw"],
    )?;
    node.run(&format!(
        "[ $(cat /run/qemu-server/100.pid) = {} ] && [ ! -e /etc/pve/priv/cias/maintenance/{} ]",
        guest_pid.trim(),
        NODE_NAMES[2]
    ))?;

    // The second node would be the first choice. This site has no gateway, so VM 100 comes back
    // like any guest.
    rack.servers[0].run("rm -r /var/lib/vz/images/100")?;
    rack.run_and_show(
        2,
        "cias maintenance on",
        &[&format!("guest 100 is on {}", NODE_NAMES[0])],
    )?;
    let disk = moved_disk(rack, 100);
    node.run(&format!(
        "mkdir -p /var/lib/vz/images/100 && echo newer >{disk}"
    ))?;
    rack.run_and_show(
        2,
        "cias maintenance off",
        &["guest 100 has not come back", &disk, "guest 101 is on"],
    )?;
    assert_runs_on(rack, 100, 0)?;
    rack.servers[1].run("grep -x newer /var/lib/vz/images/100/disk.raw")?;
    node.run(&format!("grep -x newer {disk}"))?;
    Ok(())
}

/// A node that has the only copy of a chunk.
pub(crate) fn last_copy(rack: &mut Rack) -> Result<()> {
    // These files have one copy each, which is on the node that writes them.
    let first = &rack.servers[0];
    first.run(&format!(
        "mkdir /mnt/mfs/one && {}",
        set_copies_command(1, "/mnt/mfs/one")
    ))?;
    for (server, files) in rack.servers.iter().zip(["{1..8}", "{9..16}", "{17..24}"]) {
        server.run(&format!(
            "for i in {files}; do echo $i | dd of=/mnt/mfs/one/$i conv=fsync; done"
        ))?;
    }

    rack.run_and_show(2, "cias maintenance on", &["were copied to other nodes"])?;
    // The second time, the copies exist from the start. Only the drain keeps MooseFS from deleting them.
    rack.servers[2].run("cias maintenance off && cias maintenance on")?;
    rack.servers[2].run("[ -e /var/lib/cias/draining ]")?;
    rack.servers[2].run("poweroff")?;
    rack.wait_until_off(2)?;
    first.run("timeout 60 cat /mnt/mfs/one/{1..24} | cmp - <(seq 24)")?;

    let second = &rack.servers[1];
    second.run_expecting(
        "cias maintenance on",
        5,
        &["has the only copy of", "is in maintenance and off"],
    )?;
    second.run(&format!(
        "[ ! -e /var/lib/cias/draining ] && [ ! -e /etc/pve/priv/cias/maintenance/{} ]",
        NODE_NAMES[1]
    ))?;
    rack.run_and_show(
        1,
        "cias maintenance on --force && cias maintenance off",
        &["is not in maintenance"],
    )?;

    // The node's disks take chunks again, also if another node ends the maintenance.
    rack.servers[2].power_on()?;
    rack.wait_until_joined(3)?;
    rack.run_and_show(
        0,
        &format!("cias maintenance off {}", NODE_NAMES[2]),
        &["is not in maintenance"],
    )?;
    rack.wait_on(
        2,
        "cias watch nodes && [ ! -e /var/lib/cias/draining ] && ! grep '^\\*' /etc/mfs/mfshdd.cfg",
    )
}
