//! What each node does in a rebuild.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_cluster::database;
use cias_cluster::enrol::protocol::JoinWelcome;
use cias_cluster::join::{PVECM_ADD_TIMEOUT, trust};
use cias_cluster::networks::links;
use cias_cluster::peers::{self, ClusterPeer};
use cias_guests::local::processes;
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_master::ActionOutcome;
use cias_master::bring_up;
use cias_platform::cluster::liveness::{self, NotLive};
use cias_platform::cluster::members::{Members, is_cluster_configured};
use cias_platform::cluster::snapshot::{PmxcfsSnapshot, SAVED_SNAPSHOT_FILE};
use cias_platform::cluster::{self, durability, ha_fencing, pvecm, stack};
use cias_platform::guests::{GuestKind, datasets, local, lvm};
use cias_platform::json_file::{JsonFile, Strict};
use cias_platform::{capabilities, pmxcfs, zfs};
use cias_state::pause::{self, REBUILDING_MARKER};
use cias_storage::moosefs::detect;
use cias_storage::moosefs::mount_point::is_moosefs_mounted;

use crate::common::local_node::{LocalNode, SETTLE_TIMEOUT};
use crate::common::report::OperationReport;
use crate::common::request::NodeHoldings;

/// This node's holdings at the moment when a rebuild dissolved its cluster.
static SAVED_HOLDINGS: JsonFile<NodeHoldings, Strict> =
    JsonFile::local("/var/lib/cias/rebuild-holdings.json", 0o600);

/// How long a join may take to show. Each poll includes a probe, which may hang for half a minute.
const JOIN_VISIBLE_TIMEOUT: Duration = Duration::from_mins(4);

/// What this node has: its `/etc/pve`, or else its last copy of that. Changes nothing.
pub(crate) fn holdings(local_node: &LocalNode) -> NodeHoldings {
    read_holdings(local_node).unwrap_or_else(|error| NodeHoldings {
        obstacle: Some(format!("{error:#}")),
        ..NodeHoldings::default()
    })
}

fn read_holdings(local_node: &LocalNode) -> Result<NodeHoldings> {
    let root = local_node.root;
    let mut obstacle = find_obstacle(local_node);
    let rebuilder = pause::rebuilder(root)?;
    let running = running_guests(root);
    if rebuilder.is_some()
        && let Some(saved) = SAVED_HOLDINGS.read(root)?
    {
        return Ok(NodeHoldings {
            running_guests: running,
            rebuilder,
            obstacle,
            ..saved
        });
    }

    let live = live_snapshot(local_node);
    let proof = match live {
        Some(_) => {
            liveness::prove_without_hanging(local_node.system, liveness::MEMBERSHIP_CHANGE_TIMEOUT)
        }
        None => Err(NotLive::ReadOnly),
    };
    let frozen_with = if matches!(proof, Err(NotLive::Frozen(_) | NotLive::Hangs)) {
        match Members::read_unless_down(root, pmxcfs::synthetic::LOCK_TIMEOUT) {
            Ok(members) => Some(members.unwrap_or_default().online_nodes()),
            Err(error) => {
                obstacle.get_or_insert(format!("{error:#}"));
                None
            }
        }
    } else {
        None
    };

    let files = live
        .or_else(|| SAVED_SNAPSHOT_FILE.read(root))
        .unwrap_or_default();
    // If this node's disks went unseen, its guests would follow leftovers on another.
    let local_guests = guests_with_local_disks(local_node.system, &files)?;

    Ok(NodeHoldings {
        is_writable: proof.is_ok(),
        frozen_with,
        files,
        running_guests: running,
        local_guests,
        has_listed_zfs: zfs::root_dataset(root).is_some(),
        members: peers::all(root)?
            .into_iter()
            .map(|peer| peer.name)
            .collect(),
        moved_links: moved_links(local_node)?,
        rebuilder,
        obstacle,
    })
}

/// Why this node cannot take part in a rebuild now.
fn find_obstacle(local_node: &LocalNode) -> Option<String> {
    if ha_fencing::is_watchdog_running_out(local_node.system) {
        let why = "its HA manager cannot be disarmed without /etc/pve, and resets the node within a minute: try again after that";
        return Some(why.to_owned());
    }
    let refusal = stack::require_stoppable(local_node.root)
        .and_then(|()| own_links(local_node))
        .err()?;
    Some(refusal.to_string())
}

/// This node's links in the new cluster.
pub(super) fn own_links(local_node: &LocalNode) -> Result<pvecm::LinkAddresses> {
    let runner = local_node.system.runner;
    let moved = moved_links(local_node)?;
    if moved.is_empty() {
        return links::from_site(runner, &local_node.site, local_node.identity.address);
    }
    let remedy = "bring that address up, or correct the link in /etc/corosync/corosync.conf";
    links::require_addresses(runner, &moved, remedy)?;
    Ok(moved)
}

/// This node's links in the old cluster, if an administrator has moved them all off the LAN.
fn moved_links(local_node: &LocalNode) -> Result<pvecm::LinkAddresses> {
    let (root, me) = (local_node.root, &local_node.identity);
    if pause::rebuilder(root)?.is_some()
        && let Some(saved) = SAVED_HOLDINGS.read(root)?
    {
        return Ok(saved.moved_links);
    }
    links::moved_off_lan(root, &me.name, me.address)
}

/// The content of `/etc/pve`, unless that hangs, cannot be read, or is an empty database.
fn live_snapshot(local_node: &LocalNode) -> Option<PmxcfsSnapshot> {
    if !pmxcfs::is_responsive(local_node.system, Duration::from_secs(20)) {
        return None;
    }
    // Retry, because a file may vanish while the directory is being read.
    let snapshot = (0..3).find_map(|_| PmxcfsSnapshot::take(local_node.root).ok());
    snapshot.filter(PmxcfsSnapshot::has_ledger)
}

fn guests_with_local_disks(system: &System, files: &PmxcfsSnapshot) -> Result<BTreeSet<u32>> {
    let root = &system.root;
    let mut guests = BTreeSet::new();
    for directory in ["/var/lib/vz/images", "/var/lib/vz/private"] {
        for name in root.try_list_dir(directory)? {
            if let Ok(id) = name.parse::<u32>()
                && !root
                    .try_list_dir(&format!("{directory}/{name}"))?
                    .is_empty()
            {
                guests.insert(id);
            }
        }
    }

    let prefix = format!(" {}:", lvm::DEFAULT_STORAGE);
    let is_lvm_used = files.0.values().any(|file| file.text.contains(&prefix));
    if is_lvm_used && capabilities::of(root).manages_logical_volumes {
        let volumes = lvm::list(system)?;
        guests.extend(
            volumes
                .iter()
                .filter_map(|volume| lvm::guest_on_default_storage(volume)),
        );
    }

    if let Some(root_dataset) = zfs::root_dataset(root) {
        for dataset in datasets::list(system, zfs::pool_of(&root_dataset))? {
            guests.extend(datasets::guest_on_default_storage(&dataset));
        }
    }
    Ok(guests)
}

/// The guests that run here, found without `/etc/pve`. The kernel lists its containers, and the
/// host as number 0.
pub(super) fn running_guests(root: &Sysroot) -> BTreeSet<u32> {
    let list = root.read_trimmed("/proc/vz/veinfo").unwrap_or_default();
    let containers = list
        .lines()
        .filter_map(|line| line.split_whitespace().next()?.parse().ok());
    containers
        .filter(|id| *id != 0)
        .chain(local::guests_with_processes(root, GuestKind::Lxc))
        .chain(processes::running(root).into_keys())
        .collect()
}

/// Leaves the old cluster and starts with an empty database, for the rebuild by `founder`.
pub(crate) fn dissolve(local_node: &LocalNode, founder: &str) -> Result<()> {
    // The new cluster is made from these holdings, even if another node has to start the rebuild
    // over.
    SAVED_HOLDINGS.write_if_changed(local_node.root, &read_holdings(local_node)?)?;
    files::write(&local_node.root.path(REBUILDING_MARKER), founder, 0o644)?;
    database::replace_database(local_node.system, "rebuild", None)?;
    Ok(())
}

/// Joins the new cluster, unless this node is in it.
pub(crate) fn join(local_node: &LocalNode, founder: &ClusterPeer) -> Result<()> {
    let (root, system) = (local_node.root, local_node.system);
    let has_joined = || {
        local_node
            .proven_quorum()
            .filter(|members| members.is_online(&founder.name))
    };
    if has_joined().is_some() {
        return durability::sync_membership(root);
    }

    let needs_empty_database = is_cluster_configured(root)
        || root.exists(cluster::of(root).key_file)
        || !root.exists(pmxcfs::LOCAL_NODE_LINK);
    if needs_empty_database {
        dissolve(local_node, &founder.name)?;
    }

    let keys = founder
        .keys
        .clone()
        .context("the founder's keys are not known")?;
    let welcome = JoinWelcome {
        master: founder.name.clone(),
        address: founder.address,
        host_keys: keys.host,
        cluster: local_node.site.site.cluster_name.clone(),
        warning: None,
        links: pvecm::LinkAddresses::new(),
    };
    trust::trust_master(system, &welcome)?;

    let add = pvecm::join(root, founder.address, &own_links(local_node)?);
    let output = pvecm::attempt(system.runner, &add.timeout(PVECM_ADD_TIMEOUT))?;
    let what = format!("the join ({output})");
    local_node.wait_for(&what, JOIN_VISIBLE_TIMEOUT, has_joined)?;
    durability::sync_membership(root)
}

/// Starts this node's services and guests again after the rebuild.
pub(crate) fn resume(
    local_node: &LocalNode,
    shown_restores: Option<&BTreeSet<u32>>,
) -> Result<OperationReport> {
    files::remove(&local_node.root.path(REBUILDING_MARKER))?;
    SAVED_HOLDINGS.remove(local_node.root)?;
    local_node.wait_until("a quorum", || local_node.refresh_peers().is_ok())?;
    stack::restart_services(local_node.system, &stack::DATABASE_READERS)?;
    // All nodes have joined by now, so the HA manager takes none of them for dead.
    ha_fencing::arm(local_node.system)?;

    // Without a MooseFS to mount, the runs would only use up the guests' start attempts.
    if matches!(detect::installed_dialect(local_node.root), Ok(Some(_))) {
        try_to_mount_moosefs(local_node.system)?;
    }

    let recovery = super::guests::recover(local_node, shown_restores, "repeat `cias rebuild`")?;
    let mut done = recovery.done;
    stack::start_failed_services(local_node.system)?;
    if let Err(error) = local_node.converge() {
        done.follow_ups
            .push(format!("{}: {error:#}", local_node.identity.name));
    }
    ensure!(
        recovery.failed_restores.is_empty(),
        "{}: remove the cause, or destroy that guest",
        recovery.failed_restores.join("; ")
    );
    Ok(done)
}

/// Runs `cias run` until it has mounted `MooseFS`, which is missing after a boot without a cluster.
/// The agent's own run may be in the way. A failure does not matter yet: its cause may be a guest
/// that is still to be restored, and the run after the restores reports any other.
fn try_to_mount_moosefs(system: &System) -> Result<()> {
    Wait::new(system.runner, SETTLE_TIMEOUT)
        .every(Duration::from_secs(2))
        .until(|| {
            if is_moosefs_mounted(&system.root) {
                return Ok(true);
            }
            let outcome = bring_up::provision(system);
            Ok(!matches!(outcome, ActionOutcome::TryLater(_)))
        })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use cias_host::outcome::ErrorClass;
    use cias_host::testing::cluster::put;
    use cias_host::testing::{Tree, assert_fails};
    use cias_platform::cluster::testing::corosync_conf;
    use cias_platform::programs::{Fake, Pve9Fake};
    use cias_platform::testing::mark_as_pve9;

    use super::*;
    use crate::common::request::GuestFiles;
    use crate::recovery::rebuild::guests::plan_recovery;

    #[test]
    fn running_containers_count_and_their_host_does_not() {
        let tree = Tree::from_text(
            "/proc/vz/veinfo = 110     0    12     10.1.1.1\n         0     0   140\n",
        );
        assert_eq!(running_guests(&tree.root()), [110].into());
    }

    #[test]
    fn a_node_that_cannot_read_what_it_has_keeps_its_holdings_and_its_database() {
        for (entry, unreadable) in [
            (format!("{REBUILDING_MARKER} = a"), SAVED_HOLDINGS.path()),
            (format!("{REBUILDING_MARKER}/"), REBUILDING_MARKER),
            ("/var/lib/vz/images/101 -> 101".to_owned(), "images/101"),
        ] {
            let tree = Tree::from_text(&format!("{SAVED_HOLDINGS} = damaged\n{entry}\n"));
            let fake = Fake::default();
            let system = fake.on(tree.root());
            let node = LocalNode::example(&system);

            let obstacle = holdings(&node).obstacle.unwrap();
            assert!(obstacle.contains(unreadable), "{obstacle}");
            dissolve(&node, "a").unwrap_err();
            assert_eq!(
                node.root.read_trimmed(SAVED_HOLDINGS.path()).unwrap(),
                "damaged"
            );
        }
    }

    #[test]
    fn restores_wait_for_moosefs_unless_its_setup_has_failed() {
        for (exit_code, expected_runs) in [(ErrorClass::TryLater as i32, 3), (1, 1)] {
            let tree = Tree::from_text("/proc/mounts = /dev/sda1 / ext3 rw 0 0\n");
            let mounts = tree.root().path("/proc/mounts");
            let earlier_runs = AtomicU32::new(0);
            let fake = Fake::default()
                .fails("cias-firstboot", exit_code, "error: not done")
                .does("cias-firstboot", move || {
                    if earlier_runs.fetch_add(1, Ordering::Relaxed) == 2 {
                        std::fs::write(&mounts, "mfs#m:9421 /mnt/mfs fuse.mfs rw 0 0\n").unwrap();
                    }
                });

            try_to_mount_moosefs(&fake.on(tree.root())).unwrap();

            assert_eq!(fake.lines().len(), expected_runs, "exit code {exit_code}");
        }
    }

    #[test]
    fn a_link_that_was_moved_off_the_lan_is_kept_also_once_the_old_cluster_is_dissolved() {
        let tree = Tree::from_text("/etc/corosync/\n/var/lib/cias/\n");
        mark_as_pve9(&tree.root());
        let conf = tree.root().path("/etc/corosync/corosync.conf");
        let set_link = |host| put(&conf, corosync_conf(&["b"]).replace("10.254.0.1", host));
        let fake = Pve9Fake::default()
            .prints("ip addr show up", "inet 172.16.1.1/16 scope global bond1\n");
        let system = fake.on(tree.root());
        let node = LocalNode::example(&system);

        for on_lan in ["10.254.1.1", "b", "10.254.1.1\n ring1_addr: fd00::2"] {
            set_link(on_lan);
            assert!(own_links(&node).unwrap().is_empty(), "{on_lan}");
        }
        set_link("172.17.1.1");
        assert_fails(
            own_links(&node),
            ErrorClass::TryLater,
            "lacks its address 172.17.1.1",
        );

        set_link("172.16.1.1");
        let moved = pvecm::LinkAddresses::from([(0, [172, 16, 1, 1].into())]);
        assert_eq!(own_links(&node).unwrap(), moved);

        let saved = serde_json::to_string(&read_holdings(&node).unwrap()).unwrap();
        put(&node.root.path(SAVED_HOLDINGS.path()), saved);
        put(&node.root.path(REBUILDING_MARKER), "a");
        std::fs::remove_file(&conf).unwrap();
        assert_eq!(own_links(&node).unwrap(), moved);
    }

    const POOL_STATE: &str = "/proc/spl/kstat/zfs/rpool/state";

    /// A node on ZFS that has the disks of the VM 101 and of the container 102.
    fn node_on_zfs() -> (Tree, Pve9Fake) {
        let tree = Tree::from_text(&format!(
            "{POOL_STATE} = ONLINE\n/proc/mounts = rpool/ROOT/pve-1 / zfs rw 0 0\n"
        ));
        mark_as_pve9(&tree.root());
        let datasets = "rpool\nrpool/data\nrpool/data/vm-101-disk-0\nrpool/data/subvol-102-disk-0\n\
                        rpool/data/set-aside-1-vm-103-disk-0\nrpool/data/vm-103-cloudinit\n";
        (tree, Pve9Fake::default().prints("zfs list", datasets))
    }

    #[test]
    fn a_node_holds_the_guests_whose_disks_are_on_its_root_pool() {
        let (tree, fake) = node_on_zfs();
        let guests = guests_with_local_disks(&fake.on(tree.root()), &PmxcfsSnapshot::default());
        assert_eq!(guests.unwrap(), [101, 102].into());
    }

    #[test]
    fn a_guest_on_zfs_is_restored_only_if_its_pool_is_there_and_lacks_its_disk() {
        let (tree, fake) = node_on_zfs();
        let system = fake.on(tree.root());
        let node = LocalNode::example(&system);
        let configs = [
            (101, GuestKind::Vm, "scsi0: local-zfs:vm-101-disk-0"),
            (102, GuestKind::Lxc, "rootfs: local-zfs:subvol-102-disk-0"),
            (103, GuestKind::Vm, "scsi0: local-zfs:vm-103-disk-0"),
            (104, GuestKind::Lxc, "rootfs: local-zfs:subvol-104-disk-0"),
        ];
        let files = GuestFiles {
            storage_cfg: "zfspool: local-zfs\n\tpool rpool/data\n".to_owned(),
            configs: configs
                .map(|(id, kind, text)| (id, (kind, text.to_owned())))
                .into(),
        };
        let restored = || -> Vec<u32> {
            let moves = plan_recovery(&node, &files).moves.into_iter();
            moves
                .filter(|it| it.method.is_restore())
                .map(|it| it.id)
                .collect()
        };

        assert_eq!(restored(), [103, 104]);
        std::fs::remove_file(node.root.path(POOL_STATE)).unwrap();
        assert_eq!(restored(), [0_u32; 0]);
    }
}
