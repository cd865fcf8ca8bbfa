//! Which disks Ceph's setup may erase for an OSD.

use super::*;

/// Settles a disk that has the label of an OSD without LVM, and returns whether it was erased.
fn erases_raw_osd(state: OsdDiskState, was_there_before: bool, volumes: &str) -> bool {
    let tree = Tree::from_text(
        "/sys/block/sdb/device/\n/sys/block/sdb/dev = 8:16\n/sys/block/sdb/size = 20971520\n\
         /sys/block/sdb/serial = S\n/proc/self/mountinfo = 1 0 8:1 / / rw - ext4 /dev/root rw\n\
         /etc/fstab = \n/run/cias/\n/var/lib/cias/\n/etc/pve/local -> nodes/a\n/etc/pve/nodes/a/\n",
    );
    let root = tree.root();
    cias_platform::testing::mark_as_pve9(&root);
    let label = "bluestore block device\n46c9fe12-a2e3-498f-955e-8fa0614a013d\n";
    put(&root.path("/dev/sdb"), label);
    let device = fs::File::options().write(true).open(root.path("/dev/sdb"));
    device.unwrap().set_len(10 << 30).unwrap();

    let osd = json!({"osd": 3, "uuid": "u", "up": 1, "in": 1, "up_from": 1, "state": []});
    let fake = Pve9Fake::default()
        .prints("ceph-volume lvm list", volumes)
        .prints(
            "ceph ",
            &json!({"epoch": 1, "pools": [], "osds": [osd]}).to_string(),
        );
    let system = fake.on(tree.root());
    let site = Cluster::new(0).site;
    let candidates = crate::disks::DataDisks::new(&site).osd_candidates(&system);
    let mut entry = OsdDisk::new(&candidates.unwrap()[0].disk, state);
    if !was_there_before {
        entry.contents.clear();
    }

    settle_disk(&system, &site, &entry, &|_| {}).unwrap();
    fake.lines().iter().any(|line| line.contains("lvm zap"))
}

#[test]
fn a_retry_leaves_an_unknown_osd_without_lvm_alone() {
    assert!(erases_raw_osd(OsdDiskState::Begun, true, "{}"));
    assert!(!erases_raw_osd(OsdDiskState::Begun, false, "{}"));
}

#[test]
fn a_released_disk_is_spared_if_an_osd_has_its_database_there() {
    let volume = json!({"type": "db", "devices": ["/dev/sdb"], "tags": {"ceph.osd_fsid": "u"}});
    let volumes = json!({"3": [volume]}).to_string();
    assert!(!erases_raw_osd(OsdDiskState::Released, true, &volumes));
}

fn disk_holding(what: &str) -> Disk {
    let found = match what {
        "nothing" => None,
        "ext4" => Some(signature(SignatureKind::Ext4)),
        "bytes" => Some(signature(SignatureKind::Unknown)),
        "bare PV" => Some(signature(SignatureKind::LvmPv)),
        group => Some(member(SignatureKind::LvmPv, group, group)),
    };
    Disk {
        contents: DiskSignatures::Read(Vec::from_iter(found)),
        ..disk("sdb", 100)
    }
}

#[test]
fn only_what_was_released_or_is_half_made_is_erased() {
    use DiskTask::{Activate, Create, LeaveAlone, Refuse};
    use OsdDiskState::{Begun, Found, Released};

    for (state, before, now, osd, wanted) in [
        (Released, "nothing", "nothing", "", Create),
        (Released, "ext4", "ext4", "", Create),
        (Released, "nothing", "ext4", "", LeaveAlone),
        (Released, "nothing", "bytes", "", LeaveAlone),
        (Released, "nothing", "ceph-a", "new", LeaveAlone),
        (Released, "ceph-a", "ceph-a", "unknown", Create),
        (Released, "ceph-a", "ceph-b", "unknown", LeaveAlone),
        (Released, "ceph-a", "ceph-a", "used", Activate),
        (Begun, "ext4", "bytes", "", Create),
        (Begun, "nothing", "bare PV", "", Create),
        (Begun, "nothing", "ceph-a", "", Create),
        (Begun, "nothing", "ceph-a", "new", Create),
        (Begun, "ceph-a", "ceph-a", "unknown", Create),
        (Begun, "nothing", "ceph-a", "used", Activate),
        (Begun, "nothing", "ceph-a", "unknown", LeaveAlone),
        (Begun, "nothing", "backups", "", LeaveAlone),
        (Found, "ceph-a", "ceph-a", "used", Activate),
        (Found, "ceph-a", "ceph-a", "new", LeaveAlone),
        (Found, "ceph-a", "ceph-a", "unknown", LeaveAlone),
        (Found, "ceph-a", "nothing", "", LeaveAlone),
    ] {
        let entry = OsdDisk::new(&disk_holding(before), state);
        let mut planned = PlannedDisk {
            disk: disk_holding(now),
            verdict: DiskVerdict::Format,
            name: None,
            is_for_pool: false,
            filesystem: DataFilesystem::Ext4,
        };
        let mut osds: Vec<Osd> = Vec::new();
        if matches!(osd, "new" | "used") {
            let row = json!({"osd": 0, "uuid": "u", "up": 0, "in": 1, "up_from": u8::from(osd == "used"), "state": []});
            osds.push(serde_json::from_value(row).unwrap());
        }
        let task = |planned: &PlannedDisk| decide(&entry, planned, &osds, osd == "unknown");
        assert_eq!(task(&planned), wanted, "{state:?} {before} {now} {osd}");

        if wanted == Create {
            planned.refuse("VM 100 names it".into());
            assert_eq!(task(&planned), Refuse("VM 100 names it".into()));
        }
    }
}
