//! What the watchers and the doctor make of a switch that is off, a dead node, a full disk and a
//! guest that runs twice.

use anyhow::{Result, ensure};

use super::findings::{apply_remedy, wait_for_finding};
use super::{assert_runs_on, start_guest, wait_for_guest_host};
use crate::rack::{NODE_NAMES, Rack};

/// A cable is pulled for longer than a takeover waits, while the site is in maintenance.
pub(crate) fn site_maintenance(rack: &mut Rack) -> Result<()> {
    start_guest(rack, 2, 101, "a_mfs")?;
    rack.wait_until_guest_protected(101)?;
    let guest_pid = "pgrep -f '^guest-101/kvm'";
    let pid_before = rack.servers[2].run(guest_pid)?;
    let boots_before = rack.servers[2].boot_count();
    rack.run_and_show(
        1,
        "cias maintenance on --site",
        &["the site is in maintenance"],
    )?;
    rack.wait_on_each("cias status | grep 'the site is in maintenance'")?;
    wait_for_finding(rack, 0, "site-maintenance")?;

    rack.net.set_connected(&rack.servers[2].port(), false)?;
    // The guest's process waits for MooseFS, but is never stopped.
    rack.servers[2]
        .run("for second in {1..60}; do ! pgrep -r T -f '^guest-101/kvm' || exit; sleep 1; done")?;
    for watcher in ["nodes", "mounts", "health"] {
        rack.run_and_show(
            0,
            &format!("cias watch {watcher} --later 99"),
            &["the site is in maintenance"],
        )?;
    }
    rack.servers[0].run(&format!(
        "ls /etc/pve/nodes/{}/qemu-server/101.conf",
        NODE_NAMES[2]
    ))?;
    rack.servers[0].run_expecting("cias maintenance off --site", 6, &[NODE_NAMES[2]])?;

    rack.net.set_connected(&rack.servers[2].port(), true)?;
    rack.wait_until_joined(3)?;
    apply_remedy(rack, 0, "site-maintenance", "")?;
    rack.wait_until_healthy(3)?;
    rack.wait_until_guest_protected(101)?;
    ensure!(
        rack.servers[2].boot_count() == boots_before
            && rack.servers[2].run(guest_pid)? == pid_before,
        "guest 101 has not run on"
    );
    assert_runs_on(rack, 101, 2)
}

/// The watcher restores the local guests of a dead node, and removes it once none is left. Where
/// nothing has frozen those guests, it leaves the restore to `cias dead`.
pub(crate) fn watcher_restores(rack: &mut Rack) -> Result<()> {
    rack.edit_site(
        "sed -i '/^\\[watch\\]$/,/^minutes/s/^minutes = .*/minutes = 1/' /etc/cias/site.toml",
    )?;
    for id in [102, 103] {
        start_guest(rack, 2, id, "local")?;
    }
    rack.servers[2].run("vzdump 102 -storage a_mfs")?;
    rack.servers[2].power_off()?;

    let watch = |wanted: &str| {
        rack.wait_on(
            0,
            &format!("said=$(cias watch nodes); echo $said; grep -q '{wanted}' <<<$said"),
        )
    };
    let name = NODE_NAMES[2];
    let is_unreachable = format!("{name} is unreachable");
    if rack.has_ha_manager() {
        let advice = format!("`cias dead {name}`");
        rack.wait_for_mail(&["guests 102 and 103 stay down", &advice])?;
        watch("is not removed: it has guests")?;
        rack.wait_for_mail(&[&is_unreachable, "may still run"])?;
        rack.run_and_show(0, "cias watch nodes --later 999", &["is not removed"])?;
        rack.wait_on_each(&format!(
            "ls /etc/pve/nodes/{name}/qemu-server/10{{2,3}}.conf && [ ! -e /var/lib/vz/images/102 ]"
        ))?;

        rack.run_and_show(0, &format!("echo {name} | cias dead {name}"), &[])?;
        rack.wait_for_mail(&["guest 103 of", "STAYS DOWN"])?;
        watch("is not removed: it has guests")?;
    } else {
        watch("guests that were not restored: 103$")?;
        rack.wait_for_mail(&[&is_unreachable, "newest disks"])?;
    }
    ensure!(
        wait_for_guest_host(rack, 102)? != 2,
        "guest 102 was not restored"
    );

    // The administrator gives up the guest that has no backup.
    rack.servers[0].run(&format!("rm /etc/pve/nodes/{name}/qemu-server/103.conf"))?;
    watch("is no member any more")?;
    rack.wait_until_healthy(2)
}

/// The doctor's findings about a full system disk and about guests.
pub(crate) fn doctor(rack: &mut Rack) -> Result<()> {
    let third = &rack.servers[2];
    let fill = |file: &str, spare: &str| {
        third.run(&format!(
            "fallocate -l $(($(df -B1 --output=avail / | tail -1) - {spare})) /root/{file}"
        ))
    };
    fill("most", "100000000")?;
    let finding = wait_for_finding(rack, 0, "disk")?;
    ensure!(
        finding.node == NODE_NAMES[2],
        "found {finding:?}, wanted the third node's disk"
    );
    fill("rest", "8000000")?;
    wait_for_finding(rack, 0, "disk-full")?;
    third.run("rm /root/most /root/rest")?;

    // `qm list` does not show the second copy, as its configuration is on another node.
    start_guest(rack, 1, 101, "local")?;
    third.run("mkdir -p /run/qemu-server && (exec -a guest-101/kvm setsid -f pve-standins kvm -pidfile /run/qemu-server/101.pid) >/dev/null 2>&1")?;
    third.run_expecting(
        "cias maintenance on",
        5,
        &["guest 101 runs here but belongs to another node"],
    )?;
    apply_remedy(rack, 0, "runs-twice", "")?;
    assert_runs_on(rack, 101, 1)?;

    // Beside an HA manager, no guest is ever frozen.
    if !rack.has_ha_manager() {
        find_frozen_guest(rack)?;
    }
    rack.wait_until_healthy(3)
}

fn find_frozen_guest(rack: &Rack) -> Result<()> {
    let third = &rack.servers[2];
    start_guest(rack, 2, 102, "a_mfs")?;
    rack.net.set_connected(&third.port(), false)?;
    rack.wait_on(
        2,
        "cias doctor | grep 'guest 102 is FROZEN: no Master is heard'",
    )?;
    rack.net.set_connected(&third.port(), true)
}
