//! The guests of Proxmox VE 9: their configurations, and which of them run.

use std::collections::BTreeSet;

use cias_host::testing::Tree;

use crate::guests::GuestKind;
use crate::guests::config::{DiskSharing, GuestConfig};
use crate::guests::local::running_guests;
use crate::programs::Pve9Fake;
use crate::testing::mark_as_pve9;

const STORAGES: &str = "/etc/pve/storage.cfg = dir: a_mfs\\n\\tpath /mnt/mfs/a\\n\\tshared 1\\n\\n\
    lvmthin: local-lvm\\n\\tvgname pve\\n\\nbtrfs: pool\\n\\tpath /pool\\n\\ncifs: smb\\n\\tpath /mnt/pve/smb\n";

fn read(kind: GuestKind, text: &str) -> GuestConfig {
    let file = kind.config_file("a", 101);
    let tree = Tree::from_text(&format!("{STORAGES}{file} = {text}\n"));
    mark_as_pve9(&tree.root());
    GuestConfig::read(&tree.root(), &file).unwrap()
}

#[test]
fn every_disk_of_a_vm_decides_whether_it_is_shared() {
    let shared = "scsi0: a_mfs:101/vm-101-disk-0.raw\\nmeta: ctime=1\\nsmbios1: uuid=1";
    for (line, wanted) in [
        ("scsi1: smb:101/vm-101-disk-0.qcow2", DiskSharing::Shared),
        ("efidisk0: local-lvm:vm-101-disk-0", DiskSharing::Mixed),
        ("tpmstate0: local:101/vm-101-disk-1.raw", DiskSharing::Mixed),
        ("holodisk0: a_mfs:101/new", DiskSharing::Shared),
        ("holodisk0: file=local-lvm:new,size=1G", DiskSharing::Mixed),
    ] {
        let guest = read(GuestKind::Vm, &format!("{shared}\\n{line}"));
        assert_eq!(guest.disk_sharing, wanted, "{line}");
    }
}

#[test]
fn only_what_names_something_of_its_node_binds_a_guest() {
    for (kind, line, wanted) in [
        (GuestKind::Vm, "serial0: socket\\nusb0: spice", false),
        (GuestKind::Vm, "virtiofs0: photos", true),
        (GuestKind::Vm, "holodisk0: x", false),
        (GuestKind::Vm, "holodisk0: /dev/sdb", true),
        (
            GuestKind::Vm,
            "holodisk0: x\\n[old]\\nholodisk0: /dev/sdb",
            false,
        ),
        (
            GuestKind::Vm,
            "holodisk0: a_mfs:101/new\\nscsi0: local-lvm:old",
            true,
        ),
        (GuestKind::Vm, "npu0: mapping=card", true),
        (GuestKind::Lxc, "#see: /srv\\nentrypoint: /run.sh", false),
        (
            GuestKind::Lxc,
            "lxc.signal.halt: SIGTERM\\nlxc.init.cwd: /app",
            false,
        ),
        (GuestKind::Lxc, "lxc.environment.runtime: PATH=/bin", false),
        (GuestKind::Lxc, "lxc.idmap: u 0 100000 65536", false),
        (
            GuestKind::Lxc,
            "lxc.cgroup2.devices.allow: c 10:200 rwm",
            false,
        ),
        (GuestKind::Lxc, "lxc.cgroup2.devices.allow: b 8:1 rwm", true),
        (
            GuestKind::Lxc,
            "lxc.mount.entry: /dev/net/tun dev/net/tun",
            false,
        ),
        (
            GuestKind::Lxc,
            "lxc.mount.entry: /dev/dri a\\nlxc.mount.entry: tmpfs b",
            true,
        ),
        (GuestKind::Lxc, "lxc.hook.pre-start = /root/hook", true),
        (GuestKind::Lxc, "lxc.net.1.link: eno2", true),
        (GuestKind::Lxc, "features: nesting=1", false),
        (GuestKind::Lxc, "dev0: /dev/dri/card0", true),
        (GuestKind::Lxc, "dev0: /dev/net/tun", false),
        (GuestKind::Lxc, "dev0: mode=0666,path=/dev/fuse", false),
        (GuestKind::Lxc, "dev0: /dev/fuse\\ndev1: /dev/ttyS0", true),
        (GuestKind::Lxc, "dev0: mapping=card", true),
        (GuestKind::Lxc, "mp0: /srv/photos,mp=/photos", true),
        (GuestKind::Lxc, "lxc.mount.entry: /a a none bind", true),
    ] {
        let guest = read(kind, line);
        assert_eq!(guest.is_bound_to_node, wanted, "{line}");
        assert!(wanted || guest.passthrough_keys.is_empty(), "{line}");
    }
}

#[test]
fn a_volume_that_is_no_plain_file_has_no_path_that_could_seem_lost() {
    let guest = read(
        GuestKind::Vm,
        "scsi0: local-lvm:vm-101-disk-0,size=2G\\nscsi1: pool:101/vm-101-disk-0.raw",
    );
    assert_eq!(guest.disk_paths, [""; 0]);
    assert_eq!(guest.volumes[0].stated_bytes(), Some(2 << 30));
}

#[test]
fn memory_has_two_spellings() {
    for line in ["memory: 4096", "memory: current=4096"] {
        assert_eq!(read(GuestKind::Vm, line).memory_mib, 4096, "{line}");
    }
}

#[test]
fn a_container_has_the_format_of_a_vm() {
    let container = read(
        GuestKind::Lxc,
        "hostname: web\\nmemory: 256\\nonboot: 1\\nnet0: name=eth0,bridge=vmbr0,hwaddr=bc:24:11:00:00:01,ip6=fd00:1:2:3::5\\n\
         rootfs: a_mfs:101/vm-101-disk-0.raw,size=8G\\nmp0: local-lvm:vm-101-disk-0,mp=/srv",
    );
    assert_eq!(container.kind, GuestKind::Lxc);
    assert_eq!(
        (container.name.as_str(), container.memory_mib),
        ("web", 256)
    );
    assert_eq!(
        container.macs,
        BTreeSet::from(["BC:24:11:00:00:01".to_owned()])
    );
    assert_eq!(container.disk_sharing, DiskSharing::Mixed);
    assert!(container.starts_at_boot);
}

#[test]
fn running_containers_come_from_pct_and_the_kernel_and_openvz_is_not_asked() {
    let tree = Tree::from_text(
        "/etc/pve/local -> nodes/a\n/sys/fs/cgroup/lxc/112/cgroup.procs = 7\n\
         /sys/fs/cgroup/lxc/113/cgroup.events = populated 0\n",
    );
    mark_as_pve9(&tree.root());
    let fake = Pve9Fake::default().prints(
        "pct list",
        "VMID  Status  Lock  Name\n110  running  backup  web\n111  stopped  running\n",
    );

    let system = fake.on(tree.root());
    let running = GuestKind::ALL.map(|kind| running_guests(&system, kind).unwrap());
    assert_eq!(running, [[].into(), [].into(), BTreeSet::from([110, 112])]);
    assert_eq!(fake.lines(), ["qm list", "pct list"]);
}
