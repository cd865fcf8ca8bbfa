//! Operations on a running cluster, on servers in containers (docs/dev/operations.md).

mod address_range;
mod alerts;
mod apply;
mod broken_cluster;
mod closed_storage;
mod database_guest;
mod day_two;
mod declared_storage;
mod departures;
mod disk_removal;
mod every_key;
mod exercise;
mod failed_moves;
mod failing_disk;
mod findings;
mod full_system_disk;
mod gateway_moves;
mod guest_addresses;
mod guides;
mod guides_removal;
mod ha_locks;
mod ha_side_effects;
mod hangups;
mod hooks;
mod interrupted;
mod interrupted_commands;
mod interrupted_departures;
mod mail_relay;
mod many_moves;
mod master_loss;
mod mounts;
mod no_data_disk;
mod one_site_file;
mod package_mismatch;
mod power;
mod power_cuts;
mod prediction;
mod recovery;
mod refusals;
mod repair;
mod restores;
mod state_files;
mod storage_key;
mod templates;
mod update;
mod upgrade;
mod vip_certificate;
mod watchers;

use anyhow::Result;

use crate::base::ImageVariant;
use crate::context::{Lab, Scenario};
use crate::net::LabNetwork;
use crate::node_shell::{create_guest_command, define_guest_command, set_copies_command};
use crate::rack::Rack;

/// A scenario that begins with a healthy cluster of so many nodes.
macro_rules! scenario {
    ($name:literal, $count:literal, $run:path, $description:literal) => {
        Scenario {
            name: $name,
            description: $description,
            image: ImageVariant::Services,
            run: |lab| run_on_cluster(lab, $name, $count, $run),
        }
    };
}

/// All scenarios of this module.
pub(crate) const ALL: &[Scenario] = &[
    scenario!(
        "master-dies",
        3,
        master_loss::dies,
        "the Master loses power: another node takes over, writers and its shared guest go on, and it returns as a node"
    ),
    scenario!(
        "master-cut-off",
        3,
        master_loss::is_cut_off,
        "the same with a Master that is cut off, and resets itself"
    ),
    scenario!(
        "prediction",
        3,
        prediction::run,
        "guests get settings drawn from CIAS_LAB_SEED and their node dies: exactly those run again of which CIAS has said so"
    ),
    scenario!(
        "leave",
        3,
        departures::leave,
        "the Master gives guests, role and chunks away and powers off; a second node leaves and runs on alone"
    ),
    scenario!(
        "remove-dead",
        3,
        departures::remove_dead,
        "the dead founder is removed, boots again and joins with its own settings"
    ),
    scenario!(
        "restores",
        3,
        restores::run,
        "restores refuse another guest's archive and keep shared disks; the old node keeps its disks, and `cias revert` goes back"
    ),
    scenario!(
        "failed-moves",
        3,
        failed_moves::run,
        "a guest that cannot start comes back, a rebuild spares an unmounted storage, and a failed restore stops a removal"
    ),
    scenario!(
        "repair",
        2,
        repair::run,
        "the doctor and a mail name damaged files; `cias repair` merges their copies, and asks before any loss; the scrub finds copies that differ"
    ),
    scenario!(
        "remove-living",
        2,
        departures::remove_living,
        "a node that answers leaves by itself, and powers off"
    ),
    scenario!(
        "maintenance",
        3,
        departures::maintenance,
        "a node in maintenance is off without alarm and gets its guests back; without that it is removed; `cias switch`"
    ),
    Scenario {
        name: "exercise",
        description: "`lab exercise` refuses a cluster with a guest, and then passes each step that the stand-ins can do",
        image: ImageVariant::Pve9,
        run: |lab| run_on_cluster(lab, "exercise", 3, exercise::run),
    },
    Scenario {
        name: "templates",
        description: "a cloud image becomes one template once the Master that died in the import is back; bad entries and old security updates are findings",
        image: ImageVariant::Pve9,
        run: |lab| run_on_cluster(lab, "templates", 3, templates::run),
    },
    Scenario {
        name: "many-moves",
        description: "30 guests wait in ha-manager's queue, leave a node despite a kill, and return",
        image: ImageVariant::Pve9,
        run: |lab| run_on_cluster(lab, "many-moves", 3, many_moves::run),
    },
    scenario!(
        "maintenance-refusals",
        3,
        refusals::migrations,
        "all that `qm migrate` refuses is listed beforehand, and no migration overwrites a file"
    ),
    scenario!(
        "maintenance-last-copy",
        3,
        refusals::last_copy,
        "a maintenance waits for the copies of the node's chunks, or is refused"
    ),
    scenario!(
        "site-maintenance",
        3,
        watchers::site_maintenance,
        "while the site is in maintenance a node is cut off, and its guest is neither frozen nor taken"
    ),
    scenario!(
        "watcher-restores",
        3,
        watchers::watcher_restores,
        "a dead node's local guests are restored, on 9 only by `cias dead`, and it stays while one of them has no backup"
    ),
    scenario!(
        "doctor-guests",
        3,
        watchers::doctor,
        "the doctor names a full system disk, a guest that runs twice and a frozen one"
    ),
    scenario!(
        "one-left-of-three",
        3,
        broken_cluster::one_left,
        "the last node goes on alone with all guests, by the doctor's commands"
    ),
    scenario!(
        "half-joined",
        2,
        broken_cluster::half_joined,
        "a server that dies within its join together with the Master is found and removed"
    ),
    scenario!(
        "database-corrupt",
        3,
        broken_cluster::database_corrupt,
        "the doctor repairs one damaged database, and a rebuild all three"
    ),
    scenario!(
        "databases-of-two",
        2,
        broken_cluster::databases_of_two,
        "the same with two nodes, which boot with their damaged databases"
    ),
    scenario!(
        "two-histories",
        3,
        broken_cluster::two_histories,
        "both sides have written to /etc/pve, and a rebuild keeps the guests of both"
    ),
    scenario!(
        "cman-dead",
        3,
        broken_cluster::cman_dead,
        "nothing trusts the /etc/pve of a node whose corosync has ended, and corosync is started again"
    ),
    scenario!(
        "pmxcfs-dead",
        3,
        broken_cluster::pmxcfs_dead,
        "the agent starts a pmxcfs that has died, but not one that was stopped"
    ),
    scenario!(
        "full-system-disk",
        3,
        full_system_disk::run,
        "a full system disk stops only that node's /etc/pve, which returns by itself once there is space"
    ),
    scenario!(
        "guest-addresses",
        3,
        guest_addresses::run,
        "a guest cannot take the VIP or a node's address, also after a flush and a reboot"
    ),
    scenario!(
        "doctor",
        3,
        findings::every_finding,
        "each fault is found, and the printed command fixes it"
    ),
    scenario!(
        "disk-removal",
        2,
        disk_removal::run,
        "a data disk with the only copy of a chunk is drained, removed and taken back"
    ),
    scenario!(
        "alerts",
        3,
        alerts::run,
        "alerts arrive although a node or the Master cannot send, or has a full disk; a dead node is one alert"
    ),
    scenario!(
        "alerts-once",
        3,
        alerts::run_without_repeats,
        "an alert arrives once after an outage of the relay, and a dead Master is one message"
    ),
    scenario!(
        "mail-relay",
        1,
        mail_relay::run,
        "the relay's certificate is verified or pinned, all mail has the site's sender, and the test prints the relay's answer"
    ),
    scenario!(
        "failing-disk",
        1,
        failing_disk::run,
        "a data disk that hangs or fails is reported, checked and used again"
    ),
    scenario!(
        "recover-one",
        1,
        recovery::one_node,
        "a lone founder has all services, and its system disk is lost under QEMU's writes; an interrupted `cias recover` brings every flushed block back"
    ),
    scenario!(
        "recover-three",
        3,
        recovery::three_nodes,
        "the same with three nodes, a gateway VM, new names, and a founder that has lost its data disk too"
    ),
    scenario!(
        "power-flicker",
        2,
        power::flicker,
        "an unreachable gateway does nothing, and a shutdown is called off when the line returns"
    ),
    scenario!(
        "whole-site-power-loss",
        3,
        power::loss,
        "guests, nodes and Master end in this order, and all is back with the power"
    ),
    scenario!(
        "site-power-cut",
        3,
        power_cuts::master_boots_first,
        "all nodes lose power without warning; the Master boots first and waits, and all guests come back"
    ),
    scenario!(
        "master-boots-last",
        3,
        power_cuts::master_boots_last,
        "the same, but the other two boot first, and go on without the Master"
    ),
    scenario!(
        "database-guest",
        3,
        database_guest::run,
        "a Linux guest with ext4 and SQLite keeps every committed transaction through live migrations and power cuts"
    ),
    scenario!(
        "join-master-cut",
        2,
        power_cuts::master_during_join,
        "the Master loses power during a join: both recover, and nobody is there twice"
    ),
    Scenario {
        name: "closed-storage",
        description: "open storage is closed while guests write, and then admits only its nodes and a named client",
        image: ImageVariant::Services,
        run: closed_storage::run,
    },
    scenario!(
        "mount-hangs",
        2,
        mounts::hangs,
        "MooseFS hangs on one node, and is remounted at the second check"
    ),
    scenario!(
        "gateway-moves",
        3,
        gateway_moves::run,
        "the gateway VM is imported, backed up, follows the Master, and is restored only once its node is fenced"
    ),
    scenario!(
        "day-two",
        3,
        day_two::run,
        "a new site file, new secrets, a new version and the way back, under a guest that writes"
    ),
    scenario!(
        "guides",
        3,
        guides::run,
        "the manual's commands test failover, maintain a node, change a setting and shut the site down"
    ),
    scenario!(
        "declared-storage",
        3,
        declared_storage::run,
        "site apply defines storages, the backup job, an API user and the repository"
    ),
    scenario!(
        "hooks",
        3,
        hooks::run,
        "each hook runs once, through a power cut on the Master and a later join"
    ),
    scenario!(
        "one-site-file",
        3,
        one_site_file::run,
        "a node that was off and a server from older media take the cluster's site file"
    ),
    scenario!(
        "leave-cut",
        3,
        interrupted_departures::leave,
        "`cias remove` and `cias leave` are killed after each write"
    ),
    scenario!(
        "rebuild-cut",
        2,
        interrupted::rebuild,
        "the same for `cias rebuild`"
    ),
    scenario!(
        "settings-cut",
        3,
        interrupted::settings,
        "the same for `cias site apply` with a new router ID, and `cias chunkserver-auth`"
    ),
    scenario!(
        "rotate-cut",
        3,
        interrupted::rotate,
        "the same for `cias rotate`"
    ),
    scenario!(
        "maintenance-cut",
        3,
        interrupted::maintenance,
        "the same for the maintenance of the Master, and of the site"
    ),
    scenario!(
        "disks-cut",
        3,
        interrupted::disks,
        "the same for `cias disk remove` and `cias disk add`"
    ),
    scenario!(
        "doctor-cut",
        3,
        interrupted::doctor,
        "the same for `cias doctor --fix`, which replaces a damaged database"
    ),
    scenario!(
        "upgrade-cut",
        3,
        interrupted::upgrade,
        "the same for `cias upgrade`, and its way back"
    ),
    scenario!(
        "repair-cut",
        2,
        repair::with_kills,
        "the same for `cias repair`"
    ),
    scenario!(
        "revert-cut",
        3,
        restores::revert_with_kills,
        "the same for `cias revert`"
    ),
    scenario!(
        "recover-cut",
        1,
        recovery::with_kills,
        "the same for `cias recover`, and its acceptance"
    ),
    Scenario {
        name: "update-cut",
        description: "the same for `cias update`",
        image: ImageVariant::Pve9,
        run: |lab| run_on_cluster(lab, "update-cut", 3, update::with_kills),
    },
    scenario!(
        "commands-cut",
        3,
        interrupted_commands::of_three_nodes,
        "`cias switch`, `dead`, `enrol` and the other short commands are killed at each failpoint"
    ),
    scenario!(
        "overrides-cut",
        2,
        interrupted_commands::of_two_nodes,
        "the same for `cias thaw`, `promote --alone` and `rival-chunks`"
    ),
    scenario!(
        "hangups",
        3,
        hangups::run,
        "`cias switch` and `cias rotate` die halfway: priorities and keepalived come back, the page names the rest, and a dead Master has a successor"
    ),
    Scenario {
        name: "ha-locks",
        description: "after a power cut of a node or of the site, HA guests start without waiting for old locks, and other nodes' locks stay",
        image: ImageVariant::Pve9,
        run: |lab| run_on_cluster(lab, "ha-locks", 3, ha_locks::run),
    },
    Scenario {
        name: "ha-side-effects",
        description: "a start order takes a guest out of HA, a reset is mailed, the firewall has our rules, and a container's backup spares the system disk",
        image: ImageVariant::Pve9,
        run: |lab| run_on_cluster(lab, "ha-side-effects", 3, ha_side_effects::run),
    },
    Scenario {
        name: "vip-certificate",
        description: "a client that trusts the cluster's CA reaches the VIP through a takeover; a proxy and subscriptions are applied, and a hardened sshd is found",
        image: ImageVariant::Pve9,
        run: |lab| run_on_cluster(lab, "vip-certificate", 3, vip_certificate::run),
    },
    Scenario {
        name: "apply",
        description: "`cias-builder apply` changes the name server, the MTU and an SSH key under guests that write, despite a lost connection and a switch without jumbo frames",
        image: ImageVariant::Pve9,
        run: |lab| run_on_cluster(lab, "apply", 3, apply::run),
    },
    Scenario {
        name: "every-key",
        description: "the keys of the site file change on a running node, and take effect at once or with its reboot",
        image: ImageVariant::Pve9,
        run: |lab| run_on_cluster(lab, "every-key", 1, every_key::run),
    },
    Scenario {
        name: "update",
        description: "`cias update` stops at a broken package, is resumed, and gets through its own node's reboot, under guests that write",
        image: ImageVariant::Pve9,
        run: |lab| run_on_cluster(lab, "update", 3, update::run),
    },
    Scenario {
        name: "upgrade",
        description: "three nodes of an earlier release are upgraded with their MooseFS and its mounts, go back, and elect Masters as a mixed cluster; needs ci/earlier",
        image: ImageVariant::Services,
        run: upgrade::run,
    },
    Scenario {
        name: "upgrade-alone",
        description: "a single node of an earlier release gets today's MooseFS while its guests write, and keeps a finding about their mount; needs ci/earlier",
        image: ImageVariant::Services,
        run: upgrade::run_alone,
    },
    Scenario {
        name: "guides-removal",
        description: "the manual's commands replace a server, and take CIAS off the cluster while its guests run",
        image: ImageVariant::Services,
        run: guides_removal::run,
    },
    Scenario {
        name: "package-mismatch",
        description: "a server with another MooseFS joins without storage, and takes part once its packages match",
        image: ImageVariant::Services,
        run: package_mismatch::run,
    },
    Scenario {
        name: "address-range",
        description: "servers get names from a range and from their entries; one waits until the range is widened",
        image: ImageVariant::Services,
        run: address_range::run,
    },
    Scenario {
        name: "no-data-disk",
        description: "three servers without a data disk form a cluster, back up and take over; a later disk completes the storage",
        image: ImageVariant::Services,
        run: no_data_disk::run,
    },
];

/// Forms a cluster and runs the scenario. A file written to `MooseFS` before must be intact after.
fn run_on_cluster(
    lab: &Lab,
    name: &str,
    count: usize,
    run: fn(&mut Rack) -> Result<()>,
) -> Result<()> {
    let net = LabNetwork::new()?;
    let mut rack = Rack::new(lab, &net, name)?;
    rack.form_cluster(count)?;
    rack.servers[0].run(&format!(
        "cd /mnt/mfs/a && : >kept && {} && seq 99999 | dd of=kept conv=fsync",
        set_copies_command(if name == "one-left-of-three" { 3 } else { 2 }, "kept")
    ))?;

    run(&mut rack)?;
    rack.wait_on_each("seq 99999 | cmp - /mnt/mfs/a/kept")
}

/// Starts a guest that writes to its disk, and waits until all nodes know that it runs.
fn start_guest(rack: &Rack, index: usize, id: u32, storage: &str) -> Result<()> {
    rack.servers[index].run(&create_guest_command(
        id,
        storage,
        &format!("-journal /root/guest-{id}"),
    ))?;
    rack.wait_until_guest_known(id)?;
    rack.sync_disks()
}

/// Starts a VM that has a USB device and so cannot move, and that no boot starts.
fn start_bound_guest(rack: &Rack, index: usize, id: u32) -> Result<()> {
    let options = format!("-journal /root/guest-{id}");
    rack.servers[index].run(&define_guest_command(id, "a_mfs", &options))?;
    rack.servers[index].run(&format!(
        "sed -i 's/^onboot.*/usb0: host=1234:5678/' /etc/pve/local/qemu-server/{id}.conf && qm start {id}"
    ))?;
    rack.wait_until_guest_known(id)?;
    rack.sync_disks()
}

/// Succeeds if a thread of `$process` can run. One that waits for storage is frozen once it has a
/// SIGSTOP pending.
const IS_NOT_FROZEN: &str = "for status in /proc/$process/task/*/status; do \
    grep -q '^State:.[TZ]' $status || (( 0x$(sed -n 's/^SigPnd:.//p' $status) >> 18 & 1 )) || exit 0; done; exit 1";

/// Waits until a guest runs on exactly one server, and returns that server's index.
fn wait_for_guest_host(rack: &Rack, id: u32) -> Result<usize> {
    rack.retry(|| {
        let runs_there = |index: &usize| {
            let line = format!(
                "process=$(pgrep -of '^guest-{id}/kvm') && ({IS_NOT_FROZEN}) && qm status {id}"
            );
            rack.servers[*index].run(&line).is_ok()
        };
        let hosts: Vec<usize> = (0..rack.servers.len()).filter(runs_there).collect();
        match hosts[..] {
            [index] => Ok(index),
            ref found => anyhow::bail!("found guest {id} on the servers {found:?}, wanted one"),
        }
    })
}

/// Like [`wait_for_guest_host`], but the guest must run on this server.
fn assert_runs_on(rack: &Rack, id: u32, index: usize) -> Result<()> {
    let found = wait_for_guest_host(rack, id)?;
    anyhow::ensure!(
        found == index,
        "found guest {id} on server {found}, wanted {index}"
    );
    Ok(())
}
