//! Running guests and their archives, which no transcript shows.

use super::{assert_refused, cluster, output_of, wait_for_members};
use crate::support::needs_fuse;

#[test]
fn a_machine_and_a_container_come_back_from_their_newest_archives() {
    needs_fuse!();
    let lab = cluster(1);
    let run = |line: &str| output_of(&lab, "node1", line);
    let images = "var/lib/vz/images";

    run("qm create 101 -virtio0 local:0.001 -bios ovmf -efidisk0 local:0.001");
    run("pct create 102 none -rootfs local:0.001 -hostname web");
    lab.write(
        "node1",
        &format!("{images}/101/vm-101-disk-1.raw"),
        "machine",
    );
    lab.write(
        "node1",
        &format!("{images}/102/vm-102-disk-0.raw"),
        "container",
    );
    let old = "mnt/mfs/a/dump/vzdump-qemu-101-2020_01_01-00_00_00.vma.gz";
    let protected = old.replace("2020", "2019");
    for file in [old, &protected, &format!("{protected}.protected")] {
        lab.write("node1", file, "");
    }
    run("vzdump -all 1 -storage a_mfs -compress zstd");
    assert!(!lab.path("node1", old).exists(), "keep-last=1");
    assert!(lab.path("node1", &protected).exists());

    let machine = "qmrestore $PWD/mnt/mfs/a/dump/*.vma.zst";
    assert_refused(
        &lab,
        "node1",
        &format!("{machine} 102"),
        "unable to restore VM 102 - CT 102 already exists on node 'node1'",
    );
    run(&format!("{machine} 201 -storage a_mfs"));
    run("pct restore 202 $PWD/mnt/mfs/a/dump/*.tar.zst -storage a_mfs");
    let disk = |name: &str| lab.read("node1", &format!("mnt/mfs/a/images/{name}.raw"));
    assert_eq!(disk("201/vm-201-disk-1"), "machine");
    assert_eq!(disk("202/vm-202-disk-0"), "container");
    assert!(run("qm config 201").contains("efidisk0: a_mfs:201/vm-201-disk-0.raw"));
    assert!(run("pct start 202 && pct list").contains("202        running                 web "));

    assert_eq!(
        run("lxc-stop -n 202 && pct status 202"),
        "status: stopped\n"
    );

    run("pvesm set local -content iso");
    assert_refused(
        &lab,
        "node1",
        &format!("{machine} 301"),
        "Content type 'images' is not available on storage 'local'",
    );
    assert_refused(&lab, "node1", "qm config 301", "does not exist");
}

#[test]
fn a_used_vmid_takes_only_a_restore_over_a_guest_of_the_same_identity() {
    needs_fuse!();
    let lab = cluster(1);
    let run = |line: &str| output_of(&lab, "node1", line);
    let refused = |line: &str, wanted: &str| assert_refused(&lab, "node1", line, wanted);
    let uid = |id: u32| run(&format!("qm config {id} | grep -oE 'uid=[a-z2-7]{{20}}$'"));
    let restore = "qmrestore $PWD/mnt/mfs/a/dump/*.vma";
    let file = "etc/pve/local/qemu-server/101.conf";

    run("qm create 101 -virtio0 local:0.001 && qm create 102 && vzdump 101 -storage a_mfs");
    let archived_uid = uid(101);
    run("qm destroy 101 && echo next-id: enforce=1,lower=101,unique=1 >etc/pve/datacenter.cfg");
    assert_eq!(run("cat etc/pve/virtual-guest/used-guest-ids"), "101-102\n");
    refused("pct create 100 none", "out of range");
    refused(&format!("{restore} 101 -force 1"), "101 was used before");
    refused(&format!("{restore} 102 -force 1"), "to another guest");

    run(&format!("touch {file}"));
    refused(&format!("{restore} 101 -force 1 -storage none"), "none");
    let left = lab.read("node1", file);
    assert!(left.starts_with("memory: 128\nmeta: rtime="), "{left}");
    assert!(left.ends_with(&format!("\n\n[PENDING]\nmeta: {archived_uid}")));

    run(&format!("{restore} 101 -force 1 && qm set 101 -name web"));
    assert_eq!(uid(101), archived_uid);
    run(&format!("{restore} 103"));
    assert_ne!(uid(103), archived_uid);
}

#[test]
fn a_restored_cloud_init_image_has_its_full_size() {
    needs_fuse!();
    let lab = cluster(1);
    let run = |line: &str| output_of(&lab, "node1", line);

    run("qm create 101 -virtio0 local:0.001 -ide2 local:101/vm-101-cloudinit.raw,media=cdrom");
    run("qm start 101 && qm stop 101 && vzdump 101 -storage a_mfs && qm destroy 101");
    run("qmrestore $PWD/mnt/mfs/a/dump/*.vma 101");
    let image = lab.path("node1", "var/lib/vz/images/101/vm-101-cloudinit.raw");
    assert_eq!(image.metadata().unwrap().len(), 4 << 20);
}

#[test]
fn only_a_live_migration_renames_local_disks() {
    needs_fuse!();
    let lab = cluster(2);
    let run = |line: &str| output_of(&lab, "node1", line);

    for (id, is_running, new_name) in [(101, true, "vm-101-disk-0"), (102, false, "old")] {
        let images = format!("var/lib/vz/images/{id}");
        run(&format!("mkdir -p {images} && echo data >{images}/old.raw"));
        run(&format!("qm create {id} -virtio0 local:{id}/old.raw"));
        if is_running {
            run(&format!("qm start {id}"));
        }
        run(&format!("qm migrate {id} node2 -online -with-local-disks"));

        let config = output_of(&lab, "node2", &format!("qm config {id}"));
        assert!(config.contains(&format!("{id}/{new_name}.raw")), "{config}");
        let copy = format!("{images}/{new_name}.raw");
        assert_eq!(lab.read("node2", &copy), "data\n");
    }
}

#[test]
fn guests_move_with_their_disks_and_need_quorum_to_start() {
    needs_fuse!();
    let lab = cluster(2);
    let run = |line: &str| output_of(&lab, "node1", line);
    let refused = |line: &str, wanted: &str| assert_refused(&lab, "node1", line, wanted);

    run(
        "qm create 101 -virtio0 a_mfs:0.001 -start 1 && qm create 102 -virtio0 local:0.001 -start 1",
    );
    run("pct create 103 none -rootfs a_mfs:0.001 -start 1");
    lab.write("node1", "var/lib/vz/images/102/vm-102-disk-0.raw", "data");
    refused("qm migrate 101 node2", "without --online");
    refused("qm migrate 102 node2 -online", "without with-local-disks");
    refused("pct migrate 103 node2", "only be migrated in restart mode");
    run("qm migrate 101 node2 -online && qm migrate 102 node2 -online -with-local-disks");
    run("pct migrate 103 node2 -restart");
    let disk = "var/lib/vz/images/102/vm-102-disk-0.raw";
    assert_eq!(lab.read("node2", disk), "data");
    assert!(!lab.path("node1", disk).exists());

    let resources = run("pvesh get /cluster/resources --type vm --output-format json");
    let resources: Vec<serde_json::Value> = serde_json::from_str(&resources).unwrap();
    assert_eq!(resources.len(), 3);
    for guest in resources {
        assert!(
            guest["node"] == "node2" && guest["status"] == "running",
            "{guest}"
        );
    }
    refused(
        "qm start 101",
        "'nodes/node1/qemu-server/101.conf' does not exist",
    );

    run("qm create 104 -onboot 1 -startup up=0 -lock backup");
    refused("qm start 104", "VM is locked (backup)");
    run("pvesh create /nodes/localhost/startall");
    assert_eq!(run("qm status 104"), "status: running\n");
    run("pvesh create /nodes/localhost/stopall && touch alone && update-views");
    wait_for_members(&lab, "node1", 1, false);
    refused("qm start 104", "no quorum");
}
