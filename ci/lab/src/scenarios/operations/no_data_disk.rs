//! Three servers without a usable data disk become a cluster, and get their first disk later.

use anyhow::Result;

use crate::context::Lab;
use crate::net::LabNetwork;
use crate::rack::Rack;

const NO_STORAGE: &str = "the cluster has no shared storage";

/// Prints the backup jobs of either platform.
const PRINT_JOBS: &str = "cat /etc/pve/vzdump.cron /etc/pve/jobs.cfg 2>/dev/null";

/// A stand-in for a task of vzdump whose archive leaves a twentieth of the file system free.
const OVERSIZED_BACKUP: &str = r#"mkdir -p /var/lib/vz/cias-backup/dump && cd /var/lib/vz/cias-backup/dump
    export started=$(date -d '-1 min' +%s)
    fallocate -l $(( $(stat -f -c '(%a - %b / 20) * %S' .) )) large.dat
    setsid -w bash -c 'exec -a "$(printf "task UPID:n:%X:1:%X:vzdump::root@pam:" $$ $started)" sleep 90'
    code=$?; rm large.dat; exit $code"#;

/// Backs the guest 150 up while 30 % of the system disk is free, with a `gzip` that does not get done.
const BACKUP_BELOW_LIMIT: &str = r#"cd /root && cp /bin/gzip .
    printf '#!/bin/bash\nexec /root/gzip < <(sleep 90 2>/dev/null)\n' >slow && chmod +x slow
    fallocate -l $(( $(stat -f -c '(%a - %b * 3 / 10) * %S' /var/lib/vz) )) /var/lib/vz/large
    unshare -m sh -c "mount --bind slow /bin/gzip && vzdump 150 -storage cias-backup -compress gzip"
    code=$?; rm gzip slow /var/lib/vz/large; exit $code"#;

pub(crate) fn run(lab: &Lab) -> Result<()> {
    let net = LabNetwork::new()?;
    let mut rack = Rack::new(lab, &net, "no-data-disk")?;
    for index in 0..3 {
        let server = rack.add_server()?;
        server.occupy_data_disk()?;
        server.power_on()?;
        rack.wait_on(index, "[ -e /run/sshd.pid ] && hostname | grep ^pve-")?;
    }
    rack.wait_until_joined(3)?;
    check_without_storage(&rack)?;

    rack.servers[0].power_off()?;
    let master = rack.wait_for_holder_of_vip()?;
    rack.wait_on(
        master,
        "grep 'clients write again' /var/log/cias/master.log",
    )?;
    rack.wait_on(master, "timeout 60 cias export-vms")?;
    rack.note("another node has taken over");

    add_first_disk(&rack, master, 3 - master)
}

fn check_without_storage(rack: &Rack) -> Result<()> {
    rack.run_and_show(1, "cias status", &[NO_STORAGE])?;
    rack.wait_on(1, &format!("cias doctor --patient | grep '{NO_STORAGE}'"))?;

    rack.servers[1].run_expecting(OVERSIZED_BACKUP, 128 + 15, &[])?;
    rack.wait_for_mail(&["stopped before it filled the system disk"])?;

    check_which_archives_stay(rack)?;

    rack.import_gateway()?;
    rack.servers[0].run(&format!(
        "! grep /mnt/mfs /etc/pve/storage.cfg && [ $({PRINT_JOBS} | grep -c 'storage cias-backup') = 2 ]"
    ))?;
    let checksum =
        rack.servers[0].run("md5sum </var/lib/vz/cias-backup/dump/vzdump-qemu-100-*.vma")?;
    rack.wait_on_each(&format!(
        "md5sum </var/lib/vz/dump/zentyal.tar.vma | grep -F '{checksum}'"
    ))?;
    rack.wait_until_joined(3)?;
    rack.wait_on_each("cias check-master")?;
    rack.note("each node has the gateway VM's backup");
    Ok(())
}

/// A guest is backed up and destroyed, and another takes its id at once.
fn check_which_archives_stay(rack: &Rack) -> Result<()> {
    let server = &rack.servers[1];
    let create = |name: &str| {
        format!(
            "mkdir -p /var/lib/vz/images/150 && echo {name} >/var/lib/vz/images/150/vm-150-disk-1.raw \
             && printf 'name: {name}\\nvirtio0: local:150/vm-150-disk-1.raw\\n' >/etc/pve/local/qemu-server/150.conf"
        )
    };
    // An archive's name has whole seconds.
    let by_hand = "sleep 1 && vzdump 150 -storage cias-backup";
    let as_job = format!("{by_hand} -$({PRINT_JOBS} | grep -oE '(maxfiles|prune-backups) [^ ]+')");
    let destroy = format!("id=150 && {}", rack.shell().destroy_vm);
    let dump = "/var/lib/vz/cias-backup/dump";
    let guests = format!(
        "for file in {dump}/*-150-*.vma; do vma config $file; done | sed -n 's/^name: //p' | xargs"
    );

    server.run(&format!("{} && {as_job}", create("old")))?;
    server.run(&format!("{destroy} && {} && {as_job}", create("new")))?;
    rack.wait_on(1, &format!("ls {dump} | grep -E 'kept|protected'"))?;
    server.run(&format!("{as_job} && {as_job}"))?;
    server.assert_output(&guests, "old new new")?;
    server.run(by_hand)?;
    server.assert_output(&guests, "old new new new")?;
    rack.note("the job keeps two archives and the destroyed guest's last, and a manual backup prunes none");

    server.run_expecting(
        BACKUP_BELOW_LIMIT,
        255,
        &["Backup of VM 150 failed", "SIGTERM"],
    )?;
    rack.wait_on(1, "grep 150 /var/lib/cias/skipped-backups.json")?;
    server.assert_output(&guests, "old new new new")?;
    server.run(&destroy)?;
    Ok(())
}

/// The server `other` gets a disk, and the Master completes the storage by itself.
fn add_first_disk(rack: &Rack, master: usize, other: usize) -> Result<()> {
    rack.servers[other].run("dd if=/dev/zero of=/dev/xvdb bs=1M count=1 conv=fsync")?;
    rack.wait_on(other, "cias run")?;
    rack.wait_on(other, "cias status | grep 'waits for .cias disk add'")?;
    rack.wait_on(other, "cias disk add /dev/xvdb --yes")?;
    rack.wait_for_mail(&["/dev/xvdb was formatted as /data/disk1"])?;
    rack.wait_on(
        master,
        &format!("{PRINT_JOBS} | grep 'storage a_mfs' && ! {PRINT_JOBS} | grep cias-backup"),
    )?;
    rack.wait_on(
        master,
        "grep /mnt/mfs/a /etc/pve/storage.cfg && cmp {/data,/mnt/mfs}/cias/cias-network.conf",
    )?;
    rack.wait_on_each(&format!(
        "status=$(cias status) && ! grep '{NO_STORAGE}' <<<\"$status\""
    ))
}
