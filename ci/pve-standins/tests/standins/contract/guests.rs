//! The recorded states of guests in a cluster of three.

use super::replay::ReplayNode;

/// Some recordings had a fourth node where the replay has its second.
const FOURTH_IS_SECOND: [(&str, &str); 2] = [
    ("pve-rack-a-1-3", "pve-rack-a-1-1"),
    ("10.254.1.3", "10.254.1.1"),
];

/// The configuration in the gateway's archive.
const GATEWAY_CONFIG: &str = "#The gateway of CIAS\nname: cias-router\nostype: l26\nmemory: 2048\nsockets: 1\ncores: 1\n\
    tablet: 0\nonboot: 1\nstartup: order=1\nbootdisk: virtio0\nvirtio0: local:129/vm-129-disk-1.raw\n\
    net0: virtio=52:54:00:00:00:01,bridge=vmbr0\nnet1: virtio=52:54:00:00:00:02,bridge=vmbr0\n";

/// Defines the storages on `MooseFS` as the product does.
pub fn add_storages(node: ReplayNode) {
    node.must_run(
        "pvesm add a_mfs -type dir -path /mnt/mfs/a -content images,iso,vztmpl,backup -maxfiles 1 -shared 1",
    );
    node.must_run("pvesm add mfs-backup -type dir -path /mnt/mfs/backup -content backup -maxfiles 5 -shared 1");
}

/// Creates a VM with these further lines in its configuration. Each disk that they name is a file
/// of 4 MiB that begins with the node's name.
pub fn create_vm(node: ReplayNode, id: u32, name: &str, lines: &[&str]) {
    let config = format!(
        "name: {name}\nmemory: 32\nonboot: 1\nbootdisk: virtio0\n{}\n",
        lines.join("\n")
    );
    node.lab.write(
        node.name,
        &format!("etc/pve/local/qemu-server/{id}.conf"),
        &config,
    );
    for (storage, directory) in [("local", "var/lib/vz"), ("a_mfs", "mnt/mfs/a")] {
        if config.contains(&format!("{storage}:{id}/")) {
            create_disk(
                node,
                &format!("{directory}/images/{id}/vm-{id}-disk-1.raw"),
                4,
            );
        }
    }
}

fn create_disk(node: ReplayNode, path: &str, mebibytes: u64) {
    node.lab.write(node.name, path, node.name);
    let disk = std::fs::File::options()
        .write(true)
        .open(node.lab.path(node.name, path))
        .unwrap();
    disk.set_len(mebibytes << 20).unwrap();
}

/// Replays all records about guests.
pub fn replay_all(nodes: [ReplayNode; 3]) {
    running_vms(nodes);
    container(nodes[0]);
    weekly_backup(nodes);
    migrations(nodes);
    gateway_archive(nodes);
}

fn running_vms([founder, second, _]: [ReplayNode; 3]) {
    create_vm(
        founder,
        101,
        "shared",
        &["virtio0: a_mfs:101/vm-101-disk-1.raw,size=1G"],
    );
    create_vm(
        founder,
        102,
        "local",
        &[
            "kvm: 0",
            "virtio0: local:102/vm-102-disk-1.raw,format=raw,size=1G",
        ],
    );
    let cdrom = "ide2: local:iso/debian.iso,media=cdrom";
    create_vm(
        founder,
        103,
        "with-iso",
        &[
            "kvm: 0",
            "virtio0: a_mfs:103/vm-103-disk-1.raw,size=1G",
            cdrom,
        ],
    );
    founder
        .lab
        .write(founder.name, "var/lib/vz/template/iso/debian.iso", "");
    // `qm unlock` writes the configuration back in Proxmox's order.
    founder.must_run("qm unlock 103 && qm start 101 && qm start 102 && qm start 103");

    founder.replay("pmxcfs-files", &[127]);
    founder.replay("qm", &[5, 14, 26, 32, 38, 44, 48, 54, 66, 78]);
    founder.replay("vzdump", &[33, 50, 72]);
    founder.replay("vma", &[1, 13, 25, 32]);
    founder.must_run("vma verify mnt/mfs/backup/dump/*102*.vma");
    second.replay("qm", &[84]);
    second.replay("vzdump", &[68]);
}

fn container(node: ReplayNode) {
    let config = "HOSTNAME=\"ct.example.com\"\nVE_PRIVATE=\"/mnt/mfs/a/private/$VEID\"\n";
    node.lab
        .write(node.name, "etc/pve/local/openvz/110.conf", config);
    node.replay("pvectl", &[5, 12, 16, 23, 29, 35, 39]);
}

/// The third node backs its guests up, and the founder restores two of them.
fn weekly_backup([founder, _, third]: [ReplayNode; 3]) {
    create_vm(third, 100, "excluded", &[]);
    create_vm(third, 106, "stopped", &[]);
    let excluded = "virtio1: a_mfs:107/vm-107-disk-1.raw,format=raw,backup=no,size=1G";
    create_vm(
        third,
        107,
        "nobackup",
        &[
            "virtio0: local:107/vm-107-disk-1.raw,format=raw,size=1G",
            excluded,
        ],
    );
    let disks = [
        "virtio0: local:108/vm-108-disk-1.raw,size=1G",
        "virtio1: a_mfs:108/vm-108-disk-1.raw,size=1G",
    ];
    create_vm(third, 108, "mixed", &disks);
    third.replay("vzdump", &[88, 92]);

    third.must_run("rm etc/pve/local/qemu-server/10[78].conf");
    founder.must_run("for id in 107 108; do qmrestore mnt/mfs/a/dump/*-$id-*.gz $id || exit; done");
    founder.replay("qmrestore", &[1, 13]);
    founder.must_run("cmp mnt/mfs/a/images/108/vm-108-disk-{1,2}.raw");
}

fn migrations([founder, second, third]: [ReplayNode; 3]) {
    let lab = founder.lab;
    let journal = format!(
        "args: -journal {}",
        lab.path(second.name, "../journal").display()
    );
    create_vm(
        second,
        120,
        "live",
        &["virtio0: a_mfs:120/vm-120-disk-1.raw", &journal],
    );
    create_vm(
        second,
        121,
        "unused",
        &[
            "virtio0: a_mfs:121/vm-121-disk-1.raw",
            "unused0: local:121/vm-121-disk-1.raw",
        ],
    );
    create_vm(second, 122, "usb", &["usb0: host=1234:5678"]);
    create_vm(second, 123, "cdrom", &["ide2: cdrom,media=cdrom"]);
    second.must_run("qm start 120 && qm start 121 && qm start 122");
    second.replay("qm", &[123, 135, 143, 155]);

    unrecorded_refusals(second, third.name);

    // The guest writes on the target, and never wrote on both nodes at once.
    third.wait_for(&format!("grep {} ../journal", third.name));
    third.must_run("qm stop 120 && [ $(cut -c10- ../journal | uniq | wc -l) -le 2 ]");
    third.must_run("! grep lock: etc/pve/nodes/*/qemu-server/*.conf");

    // An offline migration overwrites the target's file of the same name.
    let disk = "var/lib/vz/images/102/vm-102-disk-1.raw";
    create_disk(second, disk, 4);
    founder.replay("qm", &[170, 174]);
    let rsyncs_empty_line = (".raw\n\n", ".raw\n");
    founder.replay_with(
        "qm",
        &[178],
        &[FOURTH_IS_SECOND[0], FOURTH_IS_SECOND[1], rsyncs_empty_line],
    );
    assert!(
        lab.read(second.name, disk).starts_with(founder.name)
            && !lab.path(founder.name, disk).exists()
    );

    second.must_run("echo 'lock: backup' >>etc/pve/local/qemu-server/102.conf");
    second.replay("vzdump", &[122]);
    second.replay("qm", &[191, 197, 203]);
}

/// Refusals that are taken from the source of Proxmox VE 3.2, as no recording has them.
fn unrecorded_refusals(node: ReplayNode, target: &str) {
    let clone = "QFI\\xfb\\0\\0\\0\\2\\0\\0\\0\\0\\0\\0\\0\\x14\\0\\0\\0\\4base";
    node.must_run(&format!(
        "mkdir -p var/lib/vz/images/124 && printf '{clone}' >var/lib/vz/images/124/clone.qcow2"
    ));
    for (line, reason) in [
        ("ide2: local:iso/deleted.iso,media=cdrom", "does not exist"),
        (
            "virtio0: local:121/vm-121-disk-1.raw",
            "owned by other VM (owner = VM 121)",
        ),
        (
            "\n[before]\nide2: cdrom,media=cdrom",
            "cant migrate local cdrom drive",
        ),
        ("virtio0: local:124/clone.qcow2", "a clone of .base"),
    ] {
        node.lab.write(
            node.name,
            "etc/pve/local/qemu-server/124.conf",
            &format!("memory: 32\n{line}\n"),
        );
        node.must_run(&format!(
            "! qm migrate 124 {target} >refusal && grep '{reason}' refusal"
        ));
    }

    node.lab.write(
        node.name,
        "etc/pve/local/openvz/125.conf",
        "VE_PRIVATE=\"/opt/125\"\n",
    );
    node.must_run(&format!(
        "! pvectl migrate 125 {target} >refusal && grep 'determine assigned storage' refusal"
    ));
    node.must_run(
        "rm -r refusal var/lib/vz/images/124 etc/pve/local/{qemu-server/124,openvz/125}.conf",
    );
}

/// The second node restores an archive like the gateway's.
fn gateway_archive([_, second, third]: [ReplayNode; 3]) {
    third.lab.write(
        third.name,
        "etc/pve/local/qemu-server/129.conf",
        GATEWAY_CONFIG,
    );
    create_disk(third, "var/lib/vz/images/129/vm-129-disk-1.raw", 256);
    third.must_run("vzdump 129 -storage mfs-backup");
    second.must_run("set mnt/mfs/backup/dump/*-129-*.vma; gzip <$1 >root/gateway.vma.gz && head -c 14000 $1 >root/cut.vma");

    create_vm(second, 105, "listed", &[]);
    second.replay_with(
        "qmrestore",
        &[27, 41, 59, 65, 81, 97, 103],
        &FOURTH_IS_SECOND,
    );
    second.must_run("! grep 52:54:00:00:00 etc/pve/local/qemu-server/130.conf");
}
