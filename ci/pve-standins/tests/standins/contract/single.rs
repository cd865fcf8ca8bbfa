//! The recorded states of a single node.

use std::fs::File;

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

use super::guests::{add_storages, create_vm};
use super::replay::{ReplayLog, ReplayNode};
use super::{FOUNDER, SECOND, THIRD};
use crate::lab::Lab;

/// A server stands alone, creates a cluster, and loses cman, pmxcfs and its database.
pub fn founder(replay_log: &ReplayLog) {
    let lab = Lab::new(&[FOUNDER]);
    let node = ReplayNode::boot(&lab, FOUNDER.0, replay_log);
    node.replay_with("pmxcfs-files", &[274], &[("pve1", node.name)]);
    node.replay("init-scripts", &[1, 5, 11]);
    node.replay("pvecm", &[198, 204, 208, 214]);
    node.replay("create_pmxcfs_db", &[1, 7]);

    // A cluster of one, without guests.
    node.must_run("pvecm create DLLL-CIAS");
    node.wait_for_members(1, true);
    node.replay("pmxcfs-files", &[1, 14, 23]);
    node.replay("pvecm", &[1, 223, 229, 235]);
    node.replay("init-scripts", &[17]);
    node.replay("qm", &[1]);
    node.replay("pvectl", &[1]);
    add_storages(node);
    node.replay("pvesm", &[1, 23, 48, 52, 64, 68, 79, 90, 96, 102, 106]);

    // corosync is killed, and `service cman start` alone repairs the node.
    node.must_run("rm corosync");
    node.wait_for("! cman_tool status && rmdir etc/pve/nodes 2>&1 | grep busy");
    node.replay("pmxcfs-files", &[283]);
    lab.set_members(node.name, &[node.name]);
    node.replay("init-scripts", &[39]);
    node.wait_for("touch etc/pve/x");

    // cman and pmxcfs are stopped.
    node.replay("init-scripts", &[55, 66, 76, 82]);
    node.replay("pvecm", &[239]);
    node.replay("qm", &[207]);
    node.replay("pvectl", &[54]);
    node.replay("pvesm", &[115]);

    // pmxcfs cannot start, and then the node creates a new cluster.
    node.replay("init-scripts", &[88, 98, 109]);
    node.replay("pvecm", &[245]);

    // A node that was never online has no address.
    node.wait_for_members(1, true);
    node.must_run(&format!("pvecm addnode {}", SECOND.0));
    node.replay("qm", &[215]);
}

/// One node of three has booted alone, and `MooseFS` is not mounted.
pub fn without_quorum(replay_log: &ReplayLog) {
    let lab = Lab::new(&[FOUNDER, SECOND, THIRD]);
    let node = ReplayNode::boot(&lab, THIRD.0, replay_log);
    add_storages(node);
    create_vm(
        node,
        101,
        "shared",
        &["virtio0: a_mfs:101/vm-101-disk-1.raw,size=1G"],
    );
    create_vm(
        node,
        102,
        "local",
        &["virtio0: local:102/vm-102-disk-1.raw,size=8M"],
    );
    create_vm(
        node,
        103,
        "with-iso",
        &["virtio0: a_mfs:103/vm-103-disk-1.raw,size=1G"],
    );
    node.must_run("rm -r mnt/mfs/*");
    let _mount_point = ImmutableDirectory::new(File::open(lab.path(node.name, "mnt/mfs")).unwrap());

    lab.write(
        node.name,
        "etc/pve/cluster.conf",
        &replay_log.record("pmxcfs-files", 54).stdout,
    );
    lab.write(
        node.name,
        "etc/default/redhat-cluster-pve",
        "CMAN_QUORUM_TIMEOUT=0\n",
    );
    lab.set_members(node.name, &[node.name]);
    node.must_run(
        "pvecm keygen var/lib/pve-cluster/corosync.authkey && service pve-cluster restart",
    );
    node.must_run("! service cman start");
    node.wait_for_members(1, false);

    node.replay("pmxcfs-files", &[170, 185]);
    node.replay("pvecm", &[91, 115, 124, 130, 136]);
    node.replay("qm", &[90, 99, 105, 111, 117]);
    node.replay("vzdump", &[82]);
    node.replay("pvesm", &[31, 42]);
}

/// Keeps a directory immutable, as the product does with the bare mount point.
struct ImmutableDirectory(File);

impl ImmutableDirectory {
    fn new(directory: File) -> Self {
        ioctl_setflags(
            &directory,
            ioctl_getflags(&directory).unwrap() | IFlags::IMMUTABLE,
        )
        .unwrap();
        Self(directory)
    }
}

impl Drop for ImmutableDirectory {
    fn drop(&mut self) {
        ioctl_setflags(
            &self.0,
            ioctl_getflags(&self.0).unwrap() - IFlags::IMMUTABLE,
        )
        .unwrap();
    }
}
