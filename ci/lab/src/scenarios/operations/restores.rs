//! Guests with local disks whose node is cut off for so long that they are restored, and the way
//! back.

use anyhow::{Context, Result, ensure};

use super::{assert_runs_on, start_guest, wait_for_guest_host};
use crate::rack::{NODE_NAMES, Rack, RackServer};

/// The node that is cut off.
const ISOLATED_NODE: usize = 2;

const GUEST_112_DISK: &str = "/var/lib/vz/images/112/vm-112-disk-1.raw";

/// Creates a VM with only a local disk, whose content names the moment of its last write.
fn create_local_vm(node: &RackServer, id: u32, name: &str, mac: u8) -> Result<()> {
    node.run(&format!(
        "mkdir -p /var/lib/vz/images/{id} && echo backed-up >/var/lib/vz/images/{id}/vm-{id}-disk-1.raw \
         && printf '%s\\n' 'name: {name}' 'memory: 32' 'onboot: 1' 'net0: virtio=02:00:00:00:00:{mac:02X},bridge=vmbr0' \
         'virtio0: local:{id}/vm-{id}-disk-1.raw' >/etc/pve/local/qemu-server/{id}.conf"
    ))?;
    Ok(())
}

fn back_up(node: &RackServer, id: u32) -> Result<()> {
    node.run(&format!("vzdump {id} -compress gzip -storage a_mfs"))?;
    Ok(())
}

pub(crate) fn run(rack: &mut Rack) -> Result<()> {
    cut_off_node_keeps_the_newest_disk(rack)?;
    dead_node_with_mixed_disks_and_a_container(rack)?;
    migration_overwrites_nothing(rack)?;
    old_copy_shuts_down_before_a_reset(rack)
}

/// The node must reset because its shared guest has moved. Before that, it must shut down the
/// frozen original of a local guest that was restored elsewhere.
fn old_copy_shuts_down_before_a_reset(rack: &Rack) -> Result<()> {
    let isolated = &rack.servers[ISOLATED_NODE];
    rack.edit_site(r"sed -i 's/^\[guests\]$/&\nrestore_minutes = 0/' /etc/cias/site.toml")?;
    create_local_vm(isolated, 116, "notes", 5)?;
    back_up(isolated, 116)?;
    isolated.run("qm start 116")?;
    start_guest(rack, ISOLATED_NODE, 115, "a_mfs")?;
    for id in [115, 116] {
        rack.wait_until_guest_known(id)?;
    }

    rack.net.set_connected(&isolated.port(), false)?;
    rack.wait_on(
        ISOLATED_NODE,
        "ps -o stat= -p $(pgrep -f ^guest-116/kvm) | grep T",
    )?;
    declare_dead(rack)?;
    rack.wait_for_mail(&["guest 116", "RESTORED from"])?;
    rack.wait_for_mail(&["guest 115", "with its own disks"])?;

    rack.net.set_connected(&isolated.port(), true)?;
    rack.wait_for_mail(&["has set the disks of guest 116 aside"])?;
    let log = "/var/log/cias/master.log";
    isolated.run(&format!(
        "sed -n '/this machine restarts/,$p' {log} | grep 'old copy of 116 has shut down cleanly'"
    ))?;
    Ok(())
}

fn cut_off_node_keeps_the_newest_disk(rack: &Rack) -> Result<()> {
    let isolated = &rack.servers[ISOLATED_NODE];
    create_local_vm(isolated, 112, "web", 1)?;
    create_local_vm(isolated, 113, "old-test-box", 2)?;
    for id in [112, 113] {
        back_up(isolated, id)?;
    }
    create_local_vm(isolated, 113, "payroll", 3)?;
    isolated.run(&format!(
        "echo newest >{GUEST_112_DISK} && qm start 112 && qm start 113"
    ))?;
    for id in [112, 113] {
        rack.wait_until_guest_known(id)?;
    }
    let payroll_pid = isolated.run("pgrep -f ^guest-113/kvm")?;

    rack.net.set_connected(&isolated.port(), false)?;
    declare_dead(rack)?;
    rack.wait_for_mail(&[
        "guest 112",
        "RESTORED from /mnt/mfs/a/dump/vzdump-qemu-112-",
        "minutes old)",
    ])?;
    rack.wait_for_mail(&[
        "guest 113",
        "STAYS DOWN",
        "another guest with this number",
        "old-test-box",
    ])?;

    // The node that was declared dead still runs its own copy.
    let host = (0..ISOLATED_NODE).find(|index| {
        rack.servers[*index]
            .run("qm status 112 | grep running")
            .is_ok()
    });
    let host = host.context("no other node runs guest 112")?;
    rack.servers[host].run(&format!(
        "grep backed-up {GUEST_112_DISK} && echo since-the-restore >{GUEST_112_DISK}"
    ))?;

    rack.net.set_connected(&isolated.port(), true)?;
    rack.wait_for_mail(&["has set the disks of guest 112 aside", "`cias revert 112-"])?;
    isolated.run(&format!(
        "grep 'old copy of 112 has shut down cleanly' /var/log/cias/master.log && grep newest {GUEST_112_DISK}.set-aside-* && [ ! -e {GUEST_112_DISK} ]"
    ))?;
    assert_runs_on(rack, 113, ISOLATED_NODE)?;
    ensure!(
        isolated.run("pgrep -f ^guest-113/kvm")? == payroll_pid,
        "guest 113 did not run on"
    );

    revert_twice(rack, host)
}

fn declare_dead(rack: &Rack) -> Result<()> {
    rack.wait_on(
        0,
        &format!("echo {0} | cias dead {0}", NODE_NAMES[ISOLATED_NODE]),
    )
}

/// Runs the command that the mail names, and then the one that it prints.
fn revert_twice(rack: &Rack, host: usize) -> Result<()> {
    let command_in = |text: &str| {
        let name = text
            .split("`cias revert ")
            .nth(1)
            .and_then(|rest| rest.split('`').next());
        name.map(|name| format!("cias revert {name}"))
            .with_context(|| format!("no command in {text:?}"))
    };

    let revert = command_in(&rack.mail_texts().concat())?;
    rack.servers[0].run_expecting(
        "cias revert 112",
        3,
        &["wanted a copy that was set aside: 112-"],
    )?;
    rack.run_and_show(0, &format!("{revert} --dry-run"), &["SHUT DOWN"])?;

    let output = rack.servers[0].run(&format!("echo 112 | {revert}"))?;
    assert_runs_on(rack, 112, ISOLATED_NODE)?;
    rack.servers[ISOLATED_NODE].run(&format!("grep newest {GUEST_112_DISK}"))?;
    rack.servers[host].run(&format!(
        "grep since-the-restore {GUEST_112_DISK}.set-aside-*"
    ))?;

    rack.run_and_show(1, &format!("{} --yes", command_in(&output)?), &["runs on"])?;
    assert_runs_on(rack, 112, host)?;
    rack.servers[host].run(&format!("grep since-the-restore {GUEST_112_DISK}"))?;
    rack.servers[ISOLATED_NODE].run(&format!(
        "grep newest {GUEST_112_DISK}.set-aside-* && rm {GUEST_112_DISK}.set-aside-*"
    ))?;
    rack.wait_on(0, "cias revert | grep 'no copy of a guest'")
}

fn migration_overwrites_nothing(rack: &Rack) -> Result<()> {
    let file = "/var/lib/vz/images/113/vm-113-disk-1.raw";
    assert_runs_on(rack, 113, ISOLATED_NODE)?;
    for other in &rack.servers[..ISOLATED_NODE] {
        other.run(&format!(
            "mkdir -p /var/lib/vz/images/113 && echo precious >{file}"
        ))?;
    }
    rack.servers[ISOLATED_NODE].run_expecting(
        "cias maintenance on",
        5,
        &["would overwrite", file],
    )?;
    assert_runs_on(rack, 113, ISOLATED_NODE)?;
    for other in &rack.servers[..ISOLATED_NODE] {
        other.run(&format!("grep precious {file} && rm {file}"))?;
    }
    Ok(())
}

fn dead_node_with_mixed_disks_and_a_container(rack: &Rack) -> Result<()> {
    let isolated = &rack.servers[ISOLATED_NODE];
    let shared_disk = "/mnt/mfs/a/images/114/vm-114-disk-1.raw";
    create_local_vm(isolated, 114, "mixed", 4)?;
    isolated.run(&format!(
        "mkdir -p /mnt/mfs/a/images/114 /var/lib/vz/template/iso /var/lib/vz/private/110 && echo backed-up >{shared_disk} \
         && : >/var/lib/vz/template/iso/debian.iso && echo backed-up >/var/lib/vz/private/110/state \
         && printf '%s\\n' 'virtio1: a_mfs:114/vm-114-disk-1.raw' 'ide2: local:iso/debian.iso,media=cdrom' >>/etc/pve/local/qemu-server/114.conf \
         && printf '%s\\n' 'HOSTNAME=\"ct\"' 'ONBOOT=\"yes\"' 'VE_PRIVATE=\"/var/lib/vz/private/$VEID\"' >/etc/pve/local/openvz/110.conf"
    ))?;
    for id in [110, 114] {
        back_up(isolated, id)?;
    }
    isolated.run(&format!(
        "echo newest | dd of={shared_disk} conv=fsync && echo newest >/var/lib/vz/private/110/state && qm start 114 && pvectl start 110"
    ))?;
    rack.wait_until_guest_known(114)?;

    isolated.power_off()?;
    declare_dead(rack)?;
    rack.wait_for_mail(&[
        "guest 114",
        "virtio1 keeps its current disk",
        "debian.iso was EJECTED",
    ])?;
    rack.servers[wait_for_guest_host(rack, 114)?].run(&format!(
        "grep 'virtio1: a_mfs:114/vm-114-disk-1.raw' /etc/pve/local/qemu-server/114.conf && grep newest {shared_disk} \
         && [ \"$(ls /mnt/mfs/a/images/114)\" = vm-114-disk-1.raw ]"
    ))?;
    rack.wait_for_mail(&[
        "guest 110",
        "RESTORED from /mnt/mfs/a/dump/vzdump-openvz-110-",
    ])?;

    let has_container = |server: &&RackServer| {
        server
            .run("pvectl list | grep '110 .* running' && grep backed-up /var/lib/vz/private/110/state")
            .is_ok()
    };
    ensure!(
        rack.servers[..ISOLATED_NODE]
            .iter()
            .filter(has_container)
            .count()
            == 1,
        "container 110 does not run once"
    );

    isolated.power_on()?;
    rack.wait_for_mail(&["has set the disks of guest 110 aside"])?;
    rack.wait_for_mail(&["has set the disks of guest 114 aside"])?;
    isolated.run(
        "grep newest /var/lib/vz/private/110.set-aside-*/state && [ ! -e /var/lib/vz/private/110 ]",
    )?;
    rack.servers[0].run(&format!("grep newest {shared_disk}"))?;
    rack.wait_until_joined(3)?;
    rack.wait_on(ISOLATED_NODE, &format!("grep newest {shared_disk}"))
}
