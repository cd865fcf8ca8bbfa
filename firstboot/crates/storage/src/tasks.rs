//! The periodic tasks that look after disks, `MooseFS`, Ceph and backups.

use std::cell::Cell;
use std::time::Duration;

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_platform::{capabilities, zfs};
use cias_site::Site;
use cias_state::periodic::{Task, TaskNode};
use cias_state::shared_storage::SharedStorage;

use crate::backup;
use crate::backup::reserve::{
    RESERVE_CHECK_INTERVAL, SHARED_RESERVE_CHECK_INTERVAL, keep_reserve_free,
    keep_shared_reserve_free,
};
use crate::ceph::noout::{self, NooutKeeper};
use crate::ceph::removal::cancel_drain_after_maintenance;
use crate::ceph::setup::{self, CephSetup};
use crate::moosefs::disk_watcher::{DISK_CHECK_INTERVAL, DiskWatcher};
use crate::moosefs::{key_rounds, open_mounts};
use crate::zfs_root::esp;

/// How often a node tells the cluster whether its mount has the password.
const OPEN_MOUNT_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How often a node on ZFS looks for a new system disk, which lacks the installation's marker.
const MARKER_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// How often this node's copy of the gateway VM's backup is checked.
const GATEWAY_COPY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub fn of_node(root: &Sysroot) -> Vec<Task> {
    let may_have_ceph = root.is_real() && capabilities::of(root).manages_ceph;
    vec![
        Task::new("reserve", RESERVE_CHECK_INTERVAL, |node| {
            keep_reserve_free(node.root)
        }),
        Task::new("container-copy", RESERVE_CHECK_INTERVAL, |node| {
            backup::container_copy::stop_if_space_is_short(node.root)
        }),
        Task::with(
            "shared-reserve",
            SHARED_RESERVE_CHECK_INTERVAL,
            Cell::new(false),
            |was_short, node| keep_shared_reserve_free(node.root, was_short),
        ),
        Task::with(
            "disks",
            DISK_CHECK_INTERVAL,
            DiskWatcher::default(),
            DiskWatcher::check,
        ),
        Task::new("ceph-drain", noout::CHECK_INTERVAL, cancel_drain).only_if(may_have_ceph),
        Task::with(
            "ceph-noout",
            noout::CHECK_INTERVAL,
            NooutKeeper::default(),
            |keeper, node| keeper.check(node.root),
        )
        .only_if(may_have_ceph),
        Task::new("esp-markers", MARKER_CHECK_INTERVAL, |node| {
            esp::restore_markers(node.system)
        })
        .only_if(zfs::root_dataset(root).is_some()),
    ]
}

pub fn of_site(root: &Sysroot, site: &Site) -> Vec<Task> {
    let storage = SharedStorage::of(root, site);
    vec![
        Task::new("open-mounts", OPEN_MOUNT_CHECK_INTERVAL, |node| {
            open_mounts::publish(node.root, &node.identity()?.name)
        }),
        Task::new("key-rounds", key_rounds::ROUND_INTERVAL, |node| {
            key_rounds::take_part(&node.load()?)
        })
        .only_if(storage.has_moosefs()),
        Task::with(
            "ceph-setup",
            setup::BUSY_INTERVAL,
            CephSetup::default(),
            |ceph, node| ceph.advance(node.root),
        )
        .only_if(storage.has_ceph() && root.is_real()),
        Task::new("gateway-copy", GATEWAY_COPY_CHECK_INTERVAL, |node| {
            node.run_subcommand(&["backup-gateway"])
        })
        .only_if(site.gateway.is_some() && root.is_real())
        .needs(backup::is_local_copy_outdated),
    ]
}

fn cancel_drain(node: &TaskNode) -> Result<()> {
    let runner = cias_platform::programs::runner();
    cancel_drain_after_maintenance(&System::new(node.root.clone(), &runner))
}
