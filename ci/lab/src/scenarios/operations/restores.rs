//! Guests with local disks whose node is cut off for so long that they are restored, and the way
//! back.

use anyhow::{Context, Result, ensure};
use cias_platform::Platform;

use super::interrupted::run_with_kills_until;
use super::{assert_runs_on, wait_for_guest_host};
use crate::node_shell::define_guest_command;
use crate::rack::{NODE_NAMES, Rack, RackServer};

/// The node that is cut off.
const ISOLATED_NODE: usize = 2;

/// The disk of a VM of [`create_local_vm`], which has this path after a restore, too.
fn local_disk(rack: &Rack, id: u32) -> String {
    format!("/var/lib/vz/images/{id}/{}", rack.first_disk_name(id))
}

/// Creates a VM with only a local disk, whose content names the moment of its last write.
fn create_local_vm(rack: &Rack, id: u32, name: &str, mac: u8) -> Result<()> {
    let disk = rack.first_disk_name(id);
    rack.servers[ISOLATED_NODE].run(&format!(
        "mkdir -p /var/lib/vz/images/{id} && echo backed-up >/var/lib/vz/images/{id}/{disk} \
         && printf '%s\\n' 'name: {name}' 'memory: 32' 'onboot: 1' 'net0: virtio=02:00:00:00:00:{mac:02X},bridge=vmbr0' \
         'virtio0: local:{id}/{disk}' >/etc/pve/local/qemu-server/{id}.conf"
    ))?;
    Ok(())
}

/// Makes an archive with the compression of the site's backup jobs.
fn back_up(rack: &Rack, id: u32) -> Result<()> {
    let compression = match rack.platform {
        Platform::Pve3 => "gzip",
        Platform::Pve9 => "zstd",
    };
    rack.servers[ISOLATED_NODE].run(&format!(
        "vzdump {id} -compress {compression} -storage a_mfs"
    ))?;
    Ok(())
}

pub(crate) fn run(rack: &mut Rack) -> Result<()> {
    cut_off_node_keeps_the_newest_disk(rack)?;
    dead_node_with_mixed_disks_and_a_container(rack)?;
    migration_overwrites_nothing(rack)?;
    old_copy_shuts_down_before_a_reset(rack)
}

/// The agents finish a move whose command has died, and a repeat is refused meanwhile.
pub(crate) fn revert_with_kills(rack: &mut Rack) -> Result<()> {
    let isolated = &rack.servers[ISOLATED_NODE];
    let disk = local_disk(rack, 112);
    create_local_vm(rack, 112, "web", 1)?;
    back_up(rack, 112)?;
    isolated.run(&format!("echo newest >{disk} && qm start 112"))?;
    rack.wait_until_guest_known(112)?;

    rack.net.set_connected(&isolated.port(), false)?;
    declare_dead(rack)?;
    rack.wait_for_mail(&["guest 112", "RESTORED from"])?;
    rack.net.set_connected(&isolated.port(), true)?;
    rack.wait_for_mail(&["has set the disks of guest 112 aside", "`cias revert 112-"])?;
    rack.wait_until_settled()?;

    let revert = revert_command_in(&rack.mail_texts().concat())?;
    let is_back = || rack.retry(|| assert_runs_on(rack, 112, ISOLATED_NODE));
    run_with_kills_until(rack, 0, &format!("{revert} --yes"), is_back)?;
    is_back()?;
    isolated.run(&format!("grep newest {disk}")).map(drop)
}

fn revert_command_in(text: &str) -> Result<String> {
    let name = text
        .split("`cias revert ")
        .nth(1)
        .and_then(|rest| rest.split('`').next());
    name.map(|name| format!("cias revert {name}"))
        .with_context(|| format!("no command in {text:?}"))
}

/// The node must reset because its shared guest has moved. Before that, it must shut down the
/// original of a local guest that was restored elsewhere.
fn old_copy_shuts_down_before_a_reset(rack: &Rack) -> Result<()> {
    let isolated = &rack.servers[ISOLATED_NODE];
    rack.edit_site("sed -i 's/^restore_minutes = .*/restore_minutes = 0/' /etc/cias/site.toml")?;
    create_local_vm(rack, 116, "notes", 5)?;
    back_up(rack, 116)?;
    isolated.run(&define_guest_command(
        115,
        "a_mfs",
        "-journal /root/guest-115",
    ))?;
    // A guest that starts at boot would become an HA resource, and get its node reset at once.
    isolated.run("sed -i /onboot/d /etc/pve/local/qemu-server/115.conf")?;
    for id in [115, 116] {
        isolated.run(&format!("qm start {id}"))?;
        rack.wait_until_guest_known(id)?;
    }

    rack.net.set_connected(&isolated.port(), false)?;
    if !rack.has_ha_manager() {
        rack.wait_on(
            ISOLATED_NODE,
            "ps -o stat= -p $(pgrep -f ^guest-116/kvm) | grep T",
        )?;
    }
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
    let disk = local_disk(rack, 112);
    create_local_vm(rack, 112, "web", 1)?;
    create_local_vm(rack, 113, "old-test-box", 2)?;
    for id in [112, 113] {
        back_up(rack, id)?;
    }
    create_local_vm(rack, 113, "payroll", 3)?;
    isolated.run(&format!(
        "echo newest >{disk} && qm start 112 && qm start 113"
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
        "grep backed-up {disk} && echo since-the-restore >{disk}"
    ))?;

    rack.net.set_connected(&isolated.port(), true)?;
    rack.wait_for_mail(&["has set the disks of guest 112 aside", "`cias revert 112-"])?;
    isolated.run(&format!(
        "grep 'old copy of 112 has shut down cleanly' /var/log/cias/master.log && grep newest {disk}.set-aside-* && [ ! -e {disk} ]"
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
    let disk = local_disk(rack, 112);
    let revert = revert_command_in(&rack.mail_texts().concat())?;
    rack.servers[0].run_expecting(
        "cias revert 112",
        3,
        &["was set aside; the copies are: 112-"],
    )?;
    rack.run_and_show(0, &format!("{revert} --dry-run"), &["SHUT DOWN"])?;

    let output = rack.servers[0].run(&format!("echo 112 | {revert}"))?;
    assert_runs_on(rack, 112, ISOLATED_NODE)?;
    rack.servers[ISOLATED_NODE].run(&format!("grep newest {disk}"))?;
    rack.servers[host].run(&format!("grep since-the-restore {disk}.set-aside-*"))?;

    rack.run_and_show(
        1,
        &format!("{} --yes", revert_command_in(&output)?),
        &["runs on"],
    )?;
    assert_runs_on(rack, 112, host)?;
    rack.servers[host].run(&format!("grep since-the-restore {disk}"))?;
    rack.servers[ISOLATED_NODE].run(&format!(
        "grep newest {disk}.set-aside-* && rm {disk}.set-aside-*"
    ))?;
    rack.wait_on(0, "cias revert | grep 'no copy of a guest'")
}

fn migration_overwrites_nothing(rack: &Rack) -> Result<()> {
    let file = &local_disk(rack, 113);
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
    create_local_vm(rack, 114, "mixed", 4)?;
    isolated.run(&format!(
        "mkdir -p /mnt/mfs/a/images/114 /var/lib/vz/template/iso && echo backed-up >{shared_disk} \
         && : >/var/lib/vz/template/iso/debian.iso \
         && printf '%s\\n' 'virtio1: a_mfs:114/vm-114-disk-1.raw' 'ide2: local:iso/debian.iso,media=cdrom' >>/etc/pve/local/qemu-server/114.conf"
    ))?;
    rack.define_local_container(ISOLATED_NODE, 110, "echo backed-up")?;
    for id in [110, 114] {
        back_up(rack, id)?;
    }
    let container_data = rack.container_data(110);
    isolated.run(&format!(
        "echo newest | dd of={shared_disk} conv=fsync && echo newest >{container_data} && qm start 114 && {} start 110",
        rack.container_tool()
    ))?;
    if rack.platform == Platform::Pve9 {
        create_vms_of_pve9(rack)?;
    }
    rack.wait_until_guest_known(114)?;

    isolated.sync_disks()?;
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
    match rack.platform {
        Platform::Pve3 => {
            rack.wait_for_mail(&["RESTORED from /mnt/mfs/a/dump/vzdump-openvz-110-"])?;
        }
        Platform::Pve9 => {
            rack.wait_for_mail(&["RESTORED from /mnt/mfs/a/dump/vzdump-lxc-110-", ".tar.zst"])?;
            check_vms_of_pve9(rack)?;
        }
    }

    let runs_restored = format!(
        "{} && grep backed-up {container_data}",
        rack.container_runs(110)
    );
    let has_container = |server: &&RackServer| server.run(&runs_restored).is_ok();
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
    let (storage, file) = rack.container_storage(110);
    isolated.run(&format!(
        "grep newest {storage}.set-aside-*{file} && [ ! -e {storage} ]"
    ))?;
    rack.servers[0].run(&format!("grep newest {shared_disk}"))?;
    rack.wait_until_joined(3)?;
    rack.wait_on(ISOLATED_NODE, &format!("grep newest {shared_disk}"))
}

/// Creates VM 117, of which only the EFI and TPM disks are local, and VM 118 with a key of a later
/// Proxmox VE. Both have an archive.
fn create_vms_of_pve9(rack: &Rack) -> Result<()> {
    let isolated = &rack.servers[ISOLATED_NODE];
    isolated.run(
        "mkdir -p {/var/lib/vz,/mnt/mfs/a}/images/117 && cd /var/lib/vz/images/117 \
         && echo efidisk0 >vm-117-disk-0.raw && echo tpmstate0 >vm-117-disk-1.raw \
         && echo virtio0 >/mnt/mfs/a/images/117/vm-117-disk-0.raw \
         && printf '%s\\n' 'name: windows' 'memory: 32' 'onboot: 1' 'bios: ovmf' 'efidisk0: local:117/vm-117-disk-0.raw,efitype=4m' \
         'tpmstate0: local:117/vm-117-disk-1.raw,version=v2.0' 'virtio0: a_mfs:117/vm-117-disk-0.raw' \
         'ide2: a_mfs:117/vm-117-cloudinit.raw,media=cdrom' >/etc/pve/local/qemu-server/117.conf \
         && qm set 117 -cores 1",
    )?;
    create_local_vm(rack, 118, "future", 6)?;
    for id in [117, 118] {
        back_up(rack, id)?;
        isolated.run(&format!("qm start {id}"))?;
    }
    isolated.run("echo 'holodisk0: /srv/new' >>/etc/pve/local/qemu-server/118.conf")?;
    // From here on, Proxmox VE refuses a new guest under any id of this scenario.
    isolated.run("echo 'next-id: enforce=1,lower=500,unique=1' >>/etc/pve/datacenter.cfg")?;
    for other in &rack.servers[..ISOLATED_NODE] {
        fail_first_restore_of_117(other)?;
    }
    rack.wait_until_guest_known(118)
}

/// Makes `qmrestore` fail once after it has written its placeholder, as when a NAS stalls.
fn fail_first_restore_of_117(server: &RackServer) -> Result<()> {
    let path = server.run("command -v qmrestore")?;
    server.run(&format!(
        "mkdir -p /opt/intact && ln -s $(readlink -f {path}) /opt/intact/qmrestore && rm {path}"
    ))?;
    let script = "#!/bin/sh\n\
        [ $2 = 117 ] && mkdir /run/restore-has-failed && set -- \"$@\" -storage missing\n\
        exec /opt/intact/qmrestore \"$@\"\n";
    server.write_file(&path, 0o755, script)
}

/// Checks what `cias dead` has done with the VMs of [`create_vms_of_pve9`].
fn check_vms_of_pve9(rack: &Rack) -> Result<()> {
    rack.wait_for_mail(&["RESTORED from /mnt/mfs/a/dump/vzdump-qemu-117-", ".vma.zst"])?;
    let host = &rack.servers[wait_for_guest_host(rack, 117)?];
    host.run("ls /run/restore-has-failed")?;
    let config = "/etc/pve/local/qemu-server/117.conf";
    for key in ["efidisk0", "tpmstate0", "virtio0"] {
        host.run(&format!(
            "grep -a {key} $(pvesm path $(sed -n 's/^{key}: \\([^,]*\\).*/\\1/p' {config}))"
        ))?;
    }
    host.run_expecting(
        &format!("cat {config}"),
        0,
        &["efitype=4m", "version=v2.0", "cloudinit"],
    )?;

    rack.wait_for_mail(&["guest 118", "STAYS DOWN: its configuration has holodisk0"])?;
    host.run(&format!(
        "ls /etc/pve/nodes/{}/qemu-server/118.conf",
        NODE_NAMES[ISOLATED_NODE]
    ))?;
    Ok(())
}
