//! Moves that fail, or that would do harm: each guest stays as it was, and the command says so.

use anyhow::Result;

use super::{assert_runs_on, start_guest, wait_for_guest_host};
use crate::rack::{NODE_NAMES, Rack, RackServer};

pub(crate) fn run(rack: &mut Rack) -> Result<()> {
    guest_that_cannot_start_comes_back(rack)?;
    rebuild_spares_an_unmounted_storage(rack)?;
    removal_stops_at_a_failed_restore(rack)
}

/// Makes `program` fail on a server for the arguments that match `pattern`, while `/run/fails`
/// exists. The stand-ins go by the name under which they are called.
fn inject_failure(server: &RackServer, program: &str, pattern: &str) -> Result<()> {
    let path = server.run(&format!("command -v {program}"))?;
    server.run(&format!(
        "mkdir -p /opt/intact && ln -s $(readlink -f {path}) /opt/intact/{program} && rm {path} && touch /run/fails"
    ))?;
    let script = format!(
        "#!/bin/sh\ncase $* in {pattern}) [ ! -e /run/fails ] || {{ echo No space left on device >&2; exit 255; }} ;; esac\n\
         exec /opt/intact/{program} \"$@\"\n"
    );
    server.write_file(&path, 0o755, script)
}

fn guest_that_cannot_start_comes_back(rack: &Rack) -> Result<()> {
    let node = &rack.servers[2];
    let tool = rack.container_tool();
    rack.define_local_container(2, 111, "echo newest")?;
    node.run(&format!("{tool} start 111"))?;
    for other in &rack.servers[..2] {
        inject_failure(other, tool, "'start 111'")?;
    }

    let is_back = format!("it runs on {}", NODE_NAMES[2]);
    node.run_expecting(
        "cias maintenance on",
        1,
        &["guest 111 DID NOT START", &is_back],
    )?;
    node.run(&format!(
        "{} && grep newest {}",
        rack.container_runs(111),
        rack.container_data(111)
    ))?;

    rack.wait_on_each("rm -f /run/fails")?;
    node.run(&format!(
        "cias maintenance off && {tool} stop 111 && cias maintenance on && cias maintenance off"
    ))?;
    node.run_expecting(&rack.container_runs(111), 1, &[])?;
    node.run("rm /etc/pve/local/*/111.conf")?;
    Ok(())
}

fn rebuild_spares_an_unmounted_storage(rack: &Rack) -> Result<()> {
    let node = &rack.servers[1];
    node.run(
        r"mkdir -p /srv/ssd /srv/device/images/104 && mount --bind /srv/device /srv/ssd \
        && printf '\ndir: ssd\n\tpath /srv/ssd\n\tcontent images\n' >>/etc/pve/storage.cfg \
        && echo data >/srv/ssd/images/104/vm-104-disk-1.raw \
        && printf 'name: ssd\nmemory: 32\nvirtio0: ssd:104/vm-104-disk-1.raw\n' >/etc/pve/local/qemu-server/104.conf \
        && vzdump 104 -storage a_mfs && umount /srv/ssd",
    )?;
    rack.run_and_show(0, "cias rebuild --yes", &["the cluster was created again"])?;
    node.run("[ ! -e /srv/ssd/images/104 ] && rm /etc/pve/local/qemu-server/104.conf")?;
    rack.wait_until_healthy(3)
}

/// Deletes a file and keeps it open. `MooseFS` keeps its chunks for as long as the mount's session,
/// which outlives its node by a day.
const HOLD_DELETED_FILE: &str = "echo data >/mnt/mfs/held && mfssettrashtime 0 /mnt/mfs/held \
    && exec 3</mnt/mfs/held && rm /mnt/mfs/held && { sleep 9999 >/dev/null 2>&1 & }";

const COUNT_HELD_FILES: &str = "mkdir -p /mnt/mfsmeta && mfsmount -m -H cias-pve-master /mnt/mfsmeta >/dev/null 2>&1 \
    && ls /mnt/mfsmeta/sustained | grep -c held; umount /mnt/mfsmeta";

fn removal_stops_at_a_failed_restore(rack: &Rack) -> Result<()> {
    let dead = NODE_NAMES[2];
    for id in [105, 106] {
        start_guest(rack, 2, id, "local")?;
        rack.servers[2].run(&format!("vzdump {id} -storage a_mfs"))?;
    }
    for other in &rack.servers[..2] {
        inject_failure(other, "qmrestore", "*' 106'*")?;
    }
    rack.servers[2].run(HOLD_DELETED_FILE)?;
    rack.sync_disks()?;
    rack.servers[2].power_off()?;

    let remove = format!("cias remove {dead} --yes");
    rack.wait_on(
        0,
        &format!("cias remove {dead} --dry-run | grep -c 'is RESTORED' | grep 2"),
    )?;
    rack.servers[0].run_expecting(&remove, 1, &["is not removed: guest 106", "No space left"])?;
    rack.servers[0].run(&format!("ls /etc/pve/nodes/{dead}/qemu-server/106.conf"))?;

    rack.servers[wait_for_guest_host(rack, 105)?]
        .run("qm stop 105 && rm -r /etc/pve/local/qemu-server/105.conf /var/lib/vz/images/105")?;
    rack.wait_on_each("rm -f /run/fails")?;
    rack.servers[0].assert_output(COUNT_HELD_FILES, "1")?;
    rack.run_and_show(0, &remove, &["guest 106 is on", "is no member any more"])?;
    rack.retry(|| rack.servers[0].assert_output(COUNT_HELD_FILES, "0"))?;
    rack.servers[0].run("! ls /etc/pve/nodes/*/qemu-server/105.conf")?;
    assert_runs_on(rack, 106, 1)
}
