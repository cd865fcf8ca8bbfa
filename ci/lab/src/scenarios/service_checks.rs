//! What must be true of the services of a rack, of any size and on either platform.

use anyhow::{Result, ensure};
use cias_platform::Platform;
use cias_storage::backup::step::GATEWAY_BACKUP_CRON;

use crate::harness::cluster::{NODE_ADDRESSES, VIP};
use crate::rack::{Rack, UPSTREAM_ROUTER, WAN_ADDRESS};

/// A host that is only reachable through the upstream router.
const REMOTE_HOST: &str = "198.51.100.7";

const METADATA_PORT: u16 = 9421;
const WEB_VIEW_PORT: u16 = 9425;

/// Commands by their names in the original plan, and how the help of each begins.
const COMMANDS: [(&str, &str); 4] = [
    ("dlll_cias-setup.sh", "Usage: cias setup"),
    ("keepalived_to_master.sh", "Usage: cias promote"),
    ("dlll_cias-switch_to_master.sh", "Usage: cias switch"),
    ("dlll_cias-swtich_to_master.sh", "Usage: cias switch"),
];

/// Configuration files by their names in the original plan, and where each link leads.
const CONFIGURATIONS: [(&str, &str); 2] = [
    ("keepalived.conf", "/etc/keepalived/keepalived.conf"),
    ("keepalived-manual.conf", "/etc/cias/keepalived-manual.conf"),
];

/// A backup of the gateway VM, and the copy that each node keeps.
const GATEWAY_ARCHIVE: &str = "/mnt/mfs/backup/dump/vzdump-qemu-100-2026_01_05-02_00_01.vma";
const LOCAL_GATEWAY_ARCHIVE: &str = "/var/lib/vz/dump/zentyal.tar.vma";

/// Checks the services of a cluster whose servers are all on.
pub(super) fn check_services(rack: &Rack) -> Result<()> {
    for check in [
        check_addresses,
        check_moosefs,
        check_storages,
        check_management_directories,
    ] {
        // Some services follow the node's last step, and a busy machine may change the Master.
        rack.retry(|| check(rack))?;
    }
    check_shared_files(rack)?;
    rack.note("all services run");
    Ok(())
}

/// Only the Master has the VIP and the WAN address. Both answer, and only replies from the WAN
/// address go through the upstream router.
pub(super) fn check_addresses(rack: &Rack) -> Result<()> {
    let (master, _) = rack.master_and_term()?;
    for (index, server) in rack.servers.iter().enumerate() {
        let listing = server.run("ip -4 -o address")?;
        for address in [VIP, WAN_ADDRESS] {
            let count = listing.matches(&format!(" {address}/")).count();
            ensure!(
                count == usize::from(index == master),
                "server {index}: found {address} {count} times in:\n{listing}"
            );
        }
        if index != master {
            server.run("! ip rule | grep 7322")?;
        }
    }

    for address in [VIP, WAN_ADDRESS] {
        ensure!(rack.net.answers_ping(address)?, "{address} does not answer");
    }

    let master = &rack.servers[master];
    let via_upstream = format!("via {UPSTREAM_ROUTER} ");
    master.run_expecting(
        &format!("ip route get {REMOTE_HOST} from {WAN_ADDRESS}"),
        0,
        &[&via_upstream],
    )?;
    let own_route = master.run(&format!("ip route get {REMOTE_HOST}"))?;
    ensure!(
        !own_route.contains(&via_upstream),
        "the Master's own traffic leaves by the upstream router: {own_route}"
    );
    Ok(())
}

/// How many copies a new file gets.
fn copies(rack: &Rack) -> usize {
    rack.servers.len().min(2)
}

/// The metadata server and the web view run on the Master alone, and know each node's daemons.
fn check_moosefs(rack: &Rack) -> Result<()> {
    let (master, _) = rack.master_and_term()?;
    for (index, server) in rack.servers.iter().enumerate() {
        let count = if index == master { "1" } else { "0" };
        for port in [METADATA_PORT, WEB_VIEW_PORT] {
            server.assert_output(&format!("ss -Hltn 'sport = :{port}' | wc -l"), count)?;
        }
        server.assert_output("pidof -s mfsmaster | wc -w", count)?;
        server.assert_output("pidof mfsmetalogger mfschunkserver mfsmount | wc -w", "3")?;
    }

    let master = &rack.servers[master];
    let addresses = &NODE_ADDRESSES[..rack.servers.len()];
    // These sections list the chunkservers and the metaloggers.
    for section in ["-SCS", "-SMB"] {
        let list_connected = format!("mfscli -H {VIP} -n -p {section} | grep -vi disconnected");
        master.run_expecting(&list_connected, 0, addresses)?;
    }
    // The page finds the metadata server without being told its name.
    let fetch = format!("wget -qO- 'http://127.0.0.1:{WEB_VIEW_PORT}/mfs.cgi?sections=CS'");
    master.run_expecting(&fetch, 0, addresses)?;

    master.assert_output(
        "mfsgetsclass /mnt/mfs",
        &format!("/mnt/mfs: {}CP", copies(rack)),
    )?;
    // The trash time of the lab's site.
    master.assert_output(
        "mfsgettrashtime /mnt/mfs 2>&1 | tail -n 1",
        "/mnt/mfs: 3600",
    )
}

/// Each node has the storages and the guests' backup job. The site has no gateway VM to back up.
fn check_storages(rack: &Rack) -> Result<()> {
    for server in &rack.servers {
        // Proxmox VE 9 prints a heading, and "active" where 3.2 prints 1.
        server.assert_output(
            "pvesm status | awk '$1 != \"Name\" { print $1, $2, ($3 == 1 ? \"active\" : $3) }'",
            "a_mfs dir active\nlocal dir active\nmfs-backup dir active",
        )?;
        server.assert_output("readlink /mnt/mfs/dump", "backup/dump")?;
        server.run("pidof cron && ! grep -s backup-gateway /etc/cron.d/cias")?;

        match rack.platform {
            Platform::Pve3 => {
                let schedule = rack.site["backup"]["guests"].as_str().unwrap_or_default();
                let job = format!(
                    "{schedule} root vzdump --quiet 1 --mode snapshot --compress gzip --all 1 --storage a_mfs --maxfiles 2 --mailto "
                );
                server.assert_output("readlink /etc/cron.d/vzdump", "/etc/pve/vzdump.cron")?;
                server.assert_output("grep -c ' root vzdump ' /etc/pve/vzdump.cron", "1")?;
                server.run_expecting("tr -s ' ' </etc/pve/vzdump.cron", 0, &[&job])?;
            }
            Platform::Pve9 => {
                server.assert_output("grep ^vzdump: /etc/pve/jobs.cfg", "vzdump: cias-guests")?;
                server.run_expecting(
                    "cat /etc/pve/jobs.cfg",
                    0,
                    &["mode snapshot", "all 1", "storage a_mfs", "keep-last=2"],
                )?;
            }
        }
    }
    Ok(())
}

/// Only a node's local management directory has the commands and links of the original plan, and
/// the files that the Master keeps in both are the same everywhere.
fn check_management_directories(rack: &Rack) -> Result<()> {
    let print_checksums = "cd /data/cias && sha256sum cias-network.conf pve_master_vmid.conf";
    let master = &rack.servers[rack.master_and_term()?.0];
    master.run("cias export-vms")?;
    let wanted = master.run(print_checksums)?;

    for server in &rack.servers {
        for (name, usage) in COMMANDS {
            let line = format!("[ ! -e /mnt/mfs/cias/{name} ] && /data/cias/{name} --help");
            server.run_expecting(&line, 0, &[usage])?;
        }
        for (name, target) in CONFIGURATIONS {
            server.assert_output(&format!("readlink /data/cias/{name}"), target)?;
        }
        server.assert_output(print_checksums, &wanted)?;
    }
    master.assert_output(&print_checksums.replace("/data/", "/mnt/mfs/"), &wanted)
}

/// A file that one node writes is read by every other one, and has its copies.
fn check_shared_files(rack: &Rack) -> Result<()> {
    for (index, server) in rack.servers.iter().enumerate() {
        let path = format!("/mnt/mfs/a/probe-{index}");
        server.run(&format!(
            "seq {index} 50000 | dd of={path} bs=64K conv=fsync"
        ))?;
        for other in &rack.servers {
            other.run(&format!("seq {index} 50000 | cmp - {path}"))?;
        }
        rack.wait_on(
            index,
            &format!("mfscheckfile {path} | grep '{} full cop'", copies(rack)),
        )?;
    }
    Ok(())
}

/// A killed mfsmount comes back by itself with its files, and so do the other daemons of a node.
/// An agent that has started again repairs nothing for minutes, so use a node in its first boot.
pub(super) fn check_killed_daemons_return(rack: &Rack, index: usize) -> Result<()> {
    let server = &rack.servers[index];
    let files = server.run("ls /mnt/mfs/a")?;
    // Nobody may write to the bare mount point, which another mount of the same disk shows.
    server.run_expecting(
        "mkdir -p /root/bare && unshare --mount sh -c 'mount --bind / /root/bare && touch /root/bare/mnt/mfs/lost'",
        1,
        &["cannot touch", "not permitted"],
    )?;

    let killed = server.run("pidof mfsmount mfschunkserver mfsmetalogger")?;
    server.run(&format!("kill -KILL {killed}"))?;
    let count_new = format!(
        "pidof -o {} mfsmount mfschunkserver mfsmetalogger | wc -w",
        killed.replace(' ', ",")
    );
    rack.retry(|| server.assert_output(&count_new, "3"))?;
    rack.retry(|| server.assert_output("ls /mnt/mfs/a", &files))?;

    server.assert_output("grep -c ' /mnt/mfs ' /proc/mounts", "1")?;
    rack.retry(|| check_moosefs(rack))?;
    rack.wait_until_joined(rack.servers.len())?;
    rack.note("the killed daemons are back");
    Ok(())
}

/// Cron runs our line that copies the gateway VM's archive, and on 3.2 the cluster's table. Cron
/// takes up to a minute to do so, and other checks can run `meanwhile`.
pub(super) fn check_cron_jobs(rack: &Rack, meanwhile: impl FnOnce() -> Result<()>) -> Result<()> {
    let server = &rack.servers[0];
    server.run(&format!(
        "echo 'memory: 512' >/root/qemu-server.conf && vma create {GATEWAY_ARCHIVE} -c /root/qemu-server.conf"
    ))?;
    // The site has no gateway VM, so `cias run` must not copy the archive of VM 100.
    rack.wait_on(0, "cias run")?;
    server.run(&format!(
        "[ ! -e /run/cias/backup-gateway.pid ] && [ ! -e {LOCAL_GATEWAY_ARCHIVE} ]"
    ))?;

    // A container's clock cannot be set to Monday morning.
    let each_minute = GATEWAY_BACKUP_CRON.line.replace("0 4 * * 1", "* * * * *");
    server.run(&format!(
        "echo '{each_minute}' >/root/table && install -m 644 /root/table /etc/cron.d/lab"
    ))?;
    if rack.platform == Platform::Pve3 {
        server.run("echo '* * * * * root touch /root/cron-was-here' >>/etc/pve/vzdump.cron")?;
    }
    meanwhile()?;

    if rack.platform == Platform::Pve3 {
        rack.wait_on_each("[ -e /root/cron-was-here ]")?;
    }
    let is_copied = format!("cmp {LOCAL_GATEWAY_ARCHIVE} {GATEWAY_ARCHIVE}");
    rack.wait_on(0, &format!("{is_copied} && rm /etc/cron.d/lab"))?;
    server.run_expecting("cias backup-gateway", 0, &["the newest one, already"])?;

    // A broken or unfinished archive does not replace the kept one.
    server.run(&format!(
        "echo rubbish >{}",
        GATEWAY_ARCHIVE.replace("2026", "2027")
    ))?;
    server.run_expecting("cias backup-gateway", 1, &[])?;
    server.run(&is_copied)?;
    rack.note("cron has run the jobs");
    Ok(())
}
