//! Configurations and inventories. `ci/soak` tests them with the real daemons.

use cias_host::testing::Tree;
use cias_platform::guests::GuestKind;
use cias_platform::guests::config::{self, DiskSharing, GuestConfig};
use cias_platform::guests::volume::{VolumeLocation, VolumeRole};

use crate::moves::GuestOwnership;
use crate::restore::archive;
use crate::restore::restore_tests::put;
use crate::{Guest, GuestState, inventory};

/// The nodes a, which has the guest 101 with this configuration, and b.
fn cluster(guest: &str) -> Tree {
    Tree::from_text(&format!(
        "/etc/pve/storage.cfg = dir: a_mfs\\n\\tpath /mnt/mfs/a\\n\\tshared\\n\\nnfs: nas\\n\\tserver x\\n\\ndir: own\\n\\tshared 0\\n\\niscsi: san\\n\\tportal x\n\
         /var/lib/pve-cluster/config.db = x\n/etc/pve/local -> nodes/b\n/etc/pve/nodes/b/qemu-server/\n/etc/pve/nodes/a/qemu-server/101.conf = {guest}\n"
    ))
}

#[test]
fn only_the_disks_in_use_say_where_a_guest_can_run() {
    for (text, disks, has_devices) in [
        (
            "virtio0: a_mfs:101/a.raw\\nide2: local:iso/a.iso,media=cdrom\\nunused0: local:101/b.raw\\nscsihw: lsi",
            DiskSharing::Shared,
            false,
        ),
        (
            "#ide0: local:x\\nsata1: cache=none,file=nas:101/a.raw\\n[old]\\nide0: local:101/a.raw",
            DiskSharing::Shared,
            false,
        ),
        (
            "virtio0: /mnt/mfs/a.raw\\nvirtio10: own:101/a.raw",
            DiskSharing::Mixed,
            false,
        ),
        ("ide0: /mnt/mfs2/a.raw", DiskSharing::Local, false),
        ("scsi0: /dev/sdb", DiskSharing::Local, true),
        ("hostpci0: 01:00.0", DiskSharing::Shared, true),
    ] {
        let guest =
            GuestConfig::read(&cluster(text).root(), &config::vm_config_file("a", 101)).unwrap();
        assert_eq!(
            (guest.disk_sharing, guest.is_bound_to_node),
            (disks, has_devices),
            "{text}"
        );
    }
}

#[test]
fn a_guest_with_a_replica_is_not_restored_from_an_archive() {
    let tree = cluster("scsi0: local:101/a.raw");
    let root = tree.root();
    put(
        &root,
        "/mnt/mfs/a/dump/vzdump-qemu-101-2026_01_01-02_00_01.vma",
        "x",
    );
    let archive_with_job = |job: &str| {
        put(
            &root,
            "/etc/pve/replication.cfg",
            &format!("local: {job}\n\ttarget b\n"),
        );
        let config = GuestConfig::read(&root, &config::vm_config_file("a", 101)).unwrap();
        let mut guest = Guest::new(config, "a", GuestState::Down);
        inventory::look_up_archive(&root, &mut guest);
        guest.archive
    };

    archive_with_job("1010-0").unwrap();
    let refusal = archive_with_job("101-0").unwrap_err();
    assert!(refusal.contains("pvesr delete 101-0"), "{refusal}");
}

#[test]
fn the_newest_finished_archive_is_taken_also_if_it_is_compressed() {
    let path = |end: &str| format!("/mnt/mfs/a/dump/vzdump-qemu-{end}");
    let names = [
        "101-2026_01_01-02_00_01.vma",
        "101-2026_01_08-02_00_01.vma.gz",
        "101-2026_01_15-02_00_01.vma.dat",
        "1010-2026_01_15-02_00_01.vma",
    ];
    let tree = cluster(&format!(
        "x\n{}",
        names.map(|end| path(end) + " = x").join("\n")
    ));
    assert_eq!(
        [101, 102].map(|id| archive::newest(&tree.root(), GuestKind::Vm, id, false)),
        [Some(path(names[1])), None]
    );
}

#[test]
fn a_target_lacks_the_storages_and_the_bridges_that_only_other_nodes_have() {
    let tree = cluster("x\n/sys/class/net/vmbr0/bridge/\n/sys/class/net/fwbr101i0/bridge/");
    let root = tree.root();
    put(
        &root,
        "/etc/pve/storage.cfg",
        "dir: all\n\ndir: off\n\tdisable\n\ndir: pair\n\tnodes a,bb\n",
    );
    inventory::publish_bridges(&root, "b").unwrap();
    put(&root, "/sys/class/net/dmz/bridge/stp_state", "0");
    inventory::publish_bridges(&root, "a").unwrap();

    let lacked_by = |name: &str| {
        let guest = Guest::new(GuestConfig::default(), "x", GuestState::Down);
        let node = &inventory::for_target(&root, guest, name).unwrap().nodes[name];
        Vec::from_iter(&node.missing_storages | &node.missing_bridges)
    };
    assert_eq!(lacked_by("a"), ["off"]);
    assert_eq!(lacked_by("b"), ["dmz", "off", "pair"]);
    assert_eq!(lacked_by("of-an-earlier-release"), ["off", "pair"]);
}

#[test]
fn a_vm_is_read_with_its_volumes_devices_and_identity() {
    let text = "name: web\\nargs: -a b:c\\nnet0: virtio=aa:00:00:00:00:01,bridge=vmbr0\\nusb0: spice\\nusb1: host=1-2\\n\
                serial0: /dev/ttyS0\\nide2: local:iso/a.iso,media=cdrom\\nide3: none,media=cdrom\\nscsi0: san:0.0.1.scsi-1\\n\
                virtio0: local:9/base-9-disk-1.raw/101/b.qcow2\\nunused0: a_mfs:101/c.raw\\n[old]\\nvmstate: local:101/s.raw";
    let guest =
        GuestConfig::read(&cluster(text).root(), &config::vm_config_file("a", 101)).unwrap();

    let all = guest.volumes.iter().chain(&guest.snapshot_volumes);
    let volumes: Vec<_> = all
        .map(|volume| (volume.role, volume.location, volume.path.as_deref()))
        .collect();
    assert_eq!(
        volumes,
        [
            (
                VolumeRole::Cd,
                VolumeLocation::Local,
                Some("/var/lib/vz/template/iso/a.iso")
            ),
            (VolumeRole::Disk, VolumeLocation::Unfenceable, None),
            (
                VolumeRole::Disk,
                VolumeLocation::Local,
                Some("/var/lib/vz/images/101/b.qcow2")
            ),
            (
                VolumeRole::Unused,
                VolumeLocation::Shared,
                Some("/mnt/mfs/a/images/101/c.raw")
            ),
            (
                VolumeRole::Disk,
                VolumeLocation::Local,
                Some("/var/lib/vz/images/101/s.raw")
            ),
        ]
    );
    assert!(guest.has_unfenceable_disk() && guest.disk_sharing == DiskSharing::Mixed);
    assert_eq!(guest.passthrough_keys, ["usb1", "serial0"]);
    assert_eq!(
        archive::describe_identity(&guest),
        "\"web\" with AA:00:00:00:00:01"
    );
    assert_eq!(guest.args, "-a b:c");
}

#[test]
fn containers_that_start_at_boot_take_memory_of_their_node() {
    let tree = cluster(
        "x\n/etc/pve/nodes/a/openvz/110.conf = ONBOOT=\"yes\"\\nPHYSPAGES=\"0:2G\"\n\
         /etc/pve/nodes/a/openvz/111.conf = PHYSPAGES=\"0:1G\"",
    );
    assert_eq!(
        ["a", "b"].map(|node| inventory::container_memory(&tree.root(), node)),
        [[(110, 2048)].into(), [].into()]
    );
}

#[test]
fn a_file_system_that_is_gone_disowns_nobody() {
    assert!(GuestOwnership::read(&Tree::from_text("/etc/pve/\n").root(), "a").is_err());
}
