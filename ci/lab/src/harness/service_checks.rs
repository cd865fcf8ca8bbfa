//! What must be true of every cluster with services.

use anyhow::{Context, Result, ensure};

use super::fleet::Fleet;
use super::install_run::BOOT_TIMEOUT;
use super::saved_clusters;
use super::service_cluster::{NAS, VIP, WAN_ADDRESSES};
use crate::backends::qemu::guest;
use crate::backends::qemu::guest::QemuGuest;
use crate::cache::remove;
use crate::nas::Nas;

const WAN_ADDRESS: &str = WAN_ADDRESSES.0;
const UPSTREAM_ROUTER: &str = WAN_ADDRESSES.1;
const NAS_NAME: &str = NAS.0;
const NAS_ADDRESS: &str = NAS.1;

/// A host that is only reachable through the upstream router.
const REMOTE_HOST: &str = "198.51.100.7";

/// The port of MooseFS's web view.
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

/// A stranger's address: in the LAN, and not of the cluster.
const STRANGER_ADDRESS: &str = "10.0.7.7";

/// Only the Master, the first of `addresses`, has the VIP and the WAN address. Both answer, and
/// replies from the WAN address go through the upstream router.
pub(crate) fn check_addresses(fleet: &Fleet, addresses: &[&str]) -> Result<()> {
    for (index, address) in addresses.iter().enumerate() {
        let listing = fleet.node(address).run("ip -4 -o addr show")?;
        for wanted in [VIP, WAN_ADDRESS] {
            let count = listing.matches(&format!(" {wanted}/")).count();
            ensure!(
                count == usize::from(index == 0),
                "{address}: found {wanted} {count} times in:\n{listing}"
            );
        }
    }

    for address in [VIP, WAN_ADDRESS] {
        ensure!(
            fleet.net.answers_ping(address)?,
            "{address} does not answer"
        );
    }

    let master = fleet.node(addresses[0]);
    let via_upstream = format!("via {UPSTREAM_ROUTER} ");
    master.assert_output_contains(
        &format!("ip route get {REMOTE_HOST} from {WAN_ADDRESS}"),
        &via_upstream,
    )?;
    let own_route = master.run(&format!("ip route get {REMOTE_HOST}"))?;
    ensure!(
        !own_route.contains(&via_upstream),
        "{}: what it says itself leaves by the gateway outside: {own_route}",
        addresses[0]
    );

    for address in &addresses[1..] {
        fleet
            .node(address)
            .assert_output("ip rule | grep -c 7322 || true", "0")?;
    }
    Ok(())
}

/// The metadata server runs on the Master alone and knows a metalogger and a chunkserver on every
/// node; new files get so many `copies`.
pub(crate) fn check_moosefs(
    fleet: &Fleet,
    guests: &mut [QemuGuest],
    addresses: &[&str],
    copies: usize,
) -> Result<()> {
    let master = fleet.node(addresses[0]);
    for (index, address) in addresses.iter().enumerate() {
        let node = fleet.node(address);
        node.assert_output(
            "ss -Hltn 'sport = :9421' | wc -l",
            if index == 0 { "1" } else { "0" },
        )?;
        node.assert_output(
            "pidof mfsmaster >/dev/null && echo runs || echo none",
            if index == 0 { "runs" } else { "none" },
        )?;
        node.assert_output("pidof mfsmetalogger mfschunkserver mfsmount | wc -w", "3")?;
        node.assert_output_contains("grep ' /mnt/mfs fuse' /proc/mounts", "mfs")?;
    }

    for (what, section) in [("chunkservers", "-SCS"), ("metaloggers", "-SMB")] {
        guest::wait_until_all(
            guests,
            &format!("connection of all {what}"),
            BOOT_TIMEOUT,
            |_| {
                let listing = master.run(&format!("mfscli -H {VIP} -n -p {section}"))?;
                Ok(addresses
                    .iter()
                    .all(|address| is_connected(&listing, address))
                    .then_some(()))
            },
        )?;
    }

    for (index, address) in addresses.iter().enumerate() {
        let listens = format!("ss -Hltn 'sport = :{WEB_VIEW_PORT}' | wc -l");
        fleet
            .node(address)
            .assert_output(&listens, if index == 0 { "1" } else { "0" })?;
    }

    // The page finds the metadata server without being told its name. Like `mfscli` it waits only a
    // second for each answer, which an emulated server may miss.
    let fetch = format!("wget -qO- 'http://127.0.0.1:{WEB_VIEW_PORT}/mfs.cgi?sections=CS'");
    guest::wait_until_all(
        guests,
        "web view with all chunkservers",
        BOOT_TIMEOUT,
        |_| {
            let page = master.run(&fetch)?;
            Ok(addresses
                .iter()
                .all(|address| page.contains(address))
                .then_some(()))
        },
    )?;

    master.assert_output("mfsgetsclass /mnt/mfs", &format!("/mnt/mfs: {copies}CP"))?;
    // The trash time that `cias-builder init` writes: an hour.
    master.assert_output("mfsgettrashtime /mnt/mfs | tail -n 1", "/mnt/mfs: 3600")
}

/// Whether a table of the metadata server lists `address` as connected.
fn is_connected(listing: &str, address: &str) -> bool {
    listing.lines().any(|line| {
        line.split(|c: char| !c.is_ascii_digit() && c != '.')
            .any(|word| word == address)
            && !line.contains("isconnected")
    })
}

/// On every node, only the local management directory has the commands and links of the original
/// plan, and the files that the Master keeps in both are the same everywhere.
pub(crate) fn check_management_directories(fleet: &Fleet, addresses: &[&str]) -> Result<()> {
    let print_checksums = "cd /data/cias && sha256sum cias-network.conf pve_master_vmid.conf";
    fleet.node(addresses[0]).run("cias export-vms")?;
    let wanted = fleet.node(addresses[0]).run(print_checksums)?;

    for address in addresses {
        let node = fleet.node(address);
        for (name, usage) in COMMANDS {
            node.assert_output_contains(&format!("/data/cias/{name} --help"), usage)?;
            node.run(&format!("[ ! -e /mnt/mfs/cias/{name} ]"))?;
        }
        for (name, target) in CONFIGURATIONS {
            node.assert_output(&format!("readlink /data/cias/{name}"), target)?;
        }
        node.assert_output(print_checksums, &wanted)?;
    }
    fleet
        .node(addresses[0])
        .assert_output(&print_checksums.replace("/data/", "/mnt/mfs/"), &wanted)
}

/// A file that one node writes is read by every other one, and has its copies.
pub(crate) fn check_shared_files(
    fleet: &Fleet,
    guests: &mut [QemuGuest],
    addresses: &[&str],
    copies: usize,
) -> Result<()> {
    for (number, address) in addresses.iter().enumerate() {
        let path = format!("/mnt/mfs/a/probe-{number}");
        let node = fleet.node(address);
        let checksum = node.run(&format!(
            "head -c 300000 /dev/urandom >{path} && sync {path} && sha256sum <{path}"
        ))?;
        for other in addresses {
            fleet
                .node(other)
                .assert_output(&format!("sha256sum <{path}"), &checksum)?;
        }

        let wanted = format!("{copies} full cop");
        guest::wait_until_all(
            guests,
            &format!("{copies} copies of {path}"),
            BOOT_TIMEOUT,
            |_| {
                Ok(node
                    .run(&format!("mfscheckfile {path}"))?
                    .contains(&wanted)
                    .then_some(()))
            },
        )?;
    }
    Ok(())
}

/// All storages are defined and active on each node, the NAS only if it is on. This is polled:
/// Proxmox VE reports a NAS as inactive if it needs more than two seconds to answer, as the lab's
/// may on a busy machine.
pub(crate) fn check_storages_defined(
    fleet: &Fleet,
    guests: &mut [QemuGuest],
    addresses: &[&str],
    has_nas: bool,
) -> Result<()> {
    let nas = format!("{NAS_NAME} nfs {}", u8::from(has_nas));
    let wanted = ["a_mfs dir 1", "local dir 1", "mfs-backup dir 1", &nas];
    for address in addresses {
        let mut listing = String::new();
        let seen = guest::wait_until_all(
            guests,
            &format!("storages {wanted:?} on {address}"),
            BOOT_TIMEOUT,
            |_| {
                listing = fleet.node(address).run("pvesm status")?;
                let found = listing.lines().map(|line| {
                    line.split_whitespace()
                        .take(3)
                        .collect::<Vec<_>>()
                        .join(" ")
                });
                Ok(found
                    .eq(wanted.iter().map(ToString::to_string))
                    .then_some(()))
            },
        );
        seen.with_context(|| format!("{address}: found the storages:\n{listing}"))?;
    }
    Ok(())
}

/// All storages are active on each node, and all nodes share the one NAS.
pub(crate) fn check_storages(
    fleet: &Fleet,
    guests: &mut [QemuGuest],
    nas: &Nas,
    addresses: &[&str],
) -> Result<()> {
    check_storages_defined(fleet, guests, addresses, true)?;
    for address in addresses {
        let node = fleet.node(address);
        // An earlier scenario may have written the same.
        remove(&nas.export.join("dump").join(address))?;
        node.assert_output_contains(
            &format!("grep ' /mnt/pve/{NAS_NAME} ' /proc/mounts"),
            &format!("{NAS_ADDRESS}:/{NAS_NAME} /mnt/pve/{NAS_NAME} nfs"),
        )?;
        node.assert_output("readlink /mnt/mfs/dump", "backup/dump")?;
        node.run(&format!(
            "echo {address} >/mnt/pve/{NAS_NAME}/dump/{address}"
        ))?;
    }

    for address in addresses {
        let exported_file = nas.export.join("dump").join(address);
        let text = std::fs::read_to_string(&exported_file)
            .with_context(|| format!("reading {}", exported_file.display()))?;
        ensure!(
            text.trim() == *address,
            "{}: found {text:?}",
            exported_file.display()
        );
    }
    Ok(())
}

/// The schedules are in the cluster's shared table, which every node's cron reads. The gateway's
/// own schedule is missing, because the lab has no gateway.
pub(crate) fn check_backup_schedules(fleet: &Fleet, addresses: &[&str]) -> Result<()> {
    for address in addresses {
        let node = fleet.node(address);
        node.assert_output("readlink /etc/cron.d/vzdump", "/etc/pve/vzdump.cron")?;
        node.assert_output("grep -c ' root vzdump ' /etc/pve/vzdump.cron", "1")?;
        let line = "0 4 * * 7           root vzdump --quiet 1 --mode snapshot --compress gzip --all 1 --storage a_mfs --mailto ";
        node.assert_output(&format!("grep -cF '{line}' /etc/pve/vzdump.cron"), "1")?;
        node.run("! grep -s backup-gateway /etc/cron.d/cias")?;
        node.run("pidof cron")?;
    }
    Ok(())
}

/// A mount that works for the node at `address` is refused for another address without the
/// password: by the Master's firewall, and on the Master itself, where the firewall passes
/// everything, by the metadata server.
pub(crate) fn check_strangers_refused(fleet: &Fleet, address: &str) -> Result<()> {
    let mount = |from: &str| {
        format!(
            "mkdir -p /root/probe && mfsmount /root/probe -o mfsmaster={VIP},mfsport=9421,mfsbind={from} 2>&1"
        )
    };
    for (address, wanted) in [
        (address, "can't connect to mfsmaster"),
        (saved_clusters::NODE_ADDRESSES[0], "assword is needed"),
    ] {
        let node = fleet.node(address);
        node.run(&format!(
            "ip address add {STRANGER_ADDRESS}/8 dev vmbr0 && {} && umount /root/probe",
            mount(address)
        ))?;

        let refusal = node.run(&format!(
            "if {} -o mfscfgfile=/dev/null; then exit 1; fi",
            mount(STRANGER_ADDRESS)
        ))?;
        ensure!(
            refusal.contains(wanted),
            "a stranger at {STRANGER_ADDRESS} on {address}: found {refusal:?}, wanted {wanted:?}"
        );

        node.run(&format!(
            "ip address del {STRANGER_ADDRESS}/8 dev vmbr0 && ! grep ' /root/probe ' /proc/mounts"
        ))?;
    }
    Ok(())
}

/// A killed mfsmount comes back by itself with its files, and so do the other daemons of a node.
pub(crate) fn check_killed_daemons_return(
    fleet: &Fleet,
    guests: &mut [QemuGuest],
    address: &str,
) -> Result<()> {
    let node = fleet.node(address);
    let before = node.run("ls /mnt/mfs/a; kill -KILL $(pidof mfsmount)")?;
    node.run("! ls /mnt/mfs/a 2>/dev/null")?;
    // Nobody may write to the bare mount point, which another mount of the same disk shows.
    node.run("mkdir -p /root/bare && mount --bind / /root/bare && ! touch /root/bare/mnt/mfs/lost && umount /root/bare")?;

    // Between the unmount and the new mount the bare point can be listed.
    saved_clusters::wait_for_condition(
        fleet,
        guests,
        address,
        "ls /mnt/mfs/a >/dev/null 2>&1",
        "return of a killed mount",
    )?;
    node.assert_output("ls /mnt/mfs/a", &before)?;
    node.assert_output("grep -c ' /mnt/mfs ' /proc/mounts", "1")?;

    node.run("kill -KILL $(pidof mfschunkserver mfsmetalogger)")?;
    let both = "[ $(pidof mfschunkserver mfsmetalogger | wc -w) = 2 ]";
    saved_clusters::wait_for_condition(fleet, guests, address, both, "return of killed daemons")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disconnected_server_or_a_longer_address_does_not_count() {
        let listing = "chunk servers: 10.254.1.1  9422  1  3.0.117\nchunk servers: 10.254.1.2  9422  2  disconnected\n";
        for (address, wanted) in [
            ("10.254.1.1", true),
            ("10.254.1.2", false),
            ("10.254.1", false),
        ] {
            assert_eq!(is_connected(listing, address), wanted, "{address}");
        }
    }
}
