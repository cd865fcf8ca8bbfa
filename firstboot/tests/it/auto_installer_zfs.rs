//! `cias install` onto ZFS: the built program on loop devices, around stand-ins for Proxmox's
//! installer and for ZFS. The lab installs onto real pools.

use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;

use cias_host::needs_root;
use cias_machine::facts::signatures::{self, zfs::ZfsLabel};
use nix::fcntl::OFlag;

use crate::support::auto_installer::{Boot, BootedServer, EFIVARS, SYSTEM_DISK};
use crate::support::installer::{BUILD, tool};
use crate::support::loop_devices::{put, put_signature, run};

const FAILED: i32 = 1;
const REFUSED: i32 = 5;

const FIRST: &str = SYSTEM_DISK;
const SECOND: &str = "nvme8n1";
const THIRD: &str = "nvme9n1";

const AUTO: &str = "proxmox-cias-auto";
const REINSTALL: &str = "proxmox-cias-auto proxmox-cias-reinstall";
const DONE: &str = "cias: installation done";
const MARKER: &str = "cias-installed-0123456789abcdef";
const OTHER_BUILD: &str = "fedcba9876543210";
const POOL_GUID: u64 = 4711;

/// Stand-ins for ZFS's commands. The directory `pool` has what an exported pool holds.
const COMMANDS: [(&str, &str); 2] = [
    (
        "zpool",
        r#"case $1 in
           import) touch $ROOT/imported ;;
           list) printf 'ONLINE\t%s\n' "${BOOTFS:-rpool/ROOT/pve-1}" ;;
           set) for disk in $(cat $ROOT/members); do
                  dd if=$ROOT/label-$2 of=$ROOT/dev/${disk}p3 conv=fsync,nocreat status=none || exit 1
                done ;;
           export) rm $ROOT/imported && rm -rf $ROOT/pool && mv $ROOT/target $ROOT/pool && mkdir $ROOT/target ;;
           esac"#,
    ),
    (
        "zfs",
        "test -e $ROOT/imported && cp -a $ROOT/new-system/. $ROOT/target",
    ),
];

/// A ZFS label with one uberblock.
fn label(pool: &str, guid: u64, comment: &str, transaction: u8) -> Vec<u8> {
    let number = |value: usize| u32::try_from(value).unwrap().to_be_bytes().to_vec();
    let string = |text: &str| {
        let mut bytes = [number(text.len()), text.into()].concat();
        bytes.resize(bytes.len().next_multiple_of(4), 0);
        bytes
    };

    let mut label = vec![0; (16 << 10) + 12];
    for (name, kind, value) in [
        ("name", 9, string(pool)),
        ("pool_guid", 8, guid.to_be_bytes().to_vec()),
        ("comment", 9, string(comment)),
    ] {
        let entry = [number(0), string(name), number(kind), number(1), value].concat();
        label.extend(number(entry.len() + 4));
        label.extend(entry);
    }
    label.resize(256 << 10, 0);
    label[128 << 10..][..3].copy_from_slice(&[0x0c, 0xb1, 0xba]);
    label[(128 << 10) + 16] = transaction;
    label
}

/// A server with two blank disks, and a site that wants a mirror.
fn new_server() -> BootedServer {
    let mut server = BootedServer::new(512);
    server.add_disk(SECOND, 512, |_| ());
    server.add_stand_ins(COMMANDS, include_str!("../support/zfs_installer.sh"));
    server.write("label", label("rpool", POOL_GUID, "", 1));
    server.write(
        &format!("label-comment={MARKER}"),
        label("rpool", POOL_GUID, MARKER, 2),
    );
    set_site(&server, BUILD, "zfs-mirror", "");
    server
}

fn installed_server() -> BootedServer {
    let server = new_server();
    server.boot().assert_says(0, DONE);
    server
}

fn set_site(server: &BootedServer, build: &str, filesystem: &str, more: &str) {
    server.set_site(build, |site| {
        format!("{site}filesystem = {filesystem:?}\n{more}\n")
    });
}

fn esp(server: &BootedServer, disk: &str) -> String {
    format!("{}p2", server.machine.device(disk))
}

fn has_marked_esp(server: &BootedServer, disk: &str) -> bool {
    run("mdir", &["-i", &esp(server, disk)]).contains(MARKER)
}

fn unmark_esp(server: &BootedServer, disk: &str) {
    tool("mdel", &["-i", &esp(server, disk), &format!("::{MARKER}")]);
}

fn relabel(server: &BootedServer, disk: &str, comment: &str, transaction: u8) {
    server.write(
        &format!("dev/{disk}p3"),
        label("rpool", POOL_GUID, comment, transaction),
    );
}

/// Runs `test` while `disk` is out of the server.
fn without_disk(server: &BootedServer, disk: &str, test: impl FnOnce()) {
    let entry = server.path("sys/block").join(disk);
    fs::rename(&entry, server.path("drawer")).unwrap();
    test();
    fs::rename(server.path("drawer"), entry).unwrap();
}

/// Boots, and asserts that no disk has changed.
#[track_caller]
fn boot_without_writes(server: &BootedServer, kernel_args: &str) -> Boot {
    let before = server.machine.fingerprints();
    let boot = server.boot_with(kernel_args, &[]);
    assert_eq!(server.machine.fingerprints(), before, "{boot:#?}");
    assert!(!boot.calls.contains("zpool"), "{boot:#?}");
    boot
}

#[track_caller]
fn assert_starts(server: &BootedServer, disk: &str) {
    fs::remove_dir_all(server.path(EFIVARS)).unwrap();
    fs::create_dir(server.path(EFIVARS)).unwrap();
    boot_without_writes(server, AUTO)
        .assert_says(0, &format!("starting the installed system on /dev/{disk}"));
}

#[test]
fn a_mirror_is_installed_and_reinstalled_beside_a_data_pool() {
    needs_root!();
    let mut server = new_server();
    server.add_disk(THIRD, 512, |file| put(file, 0, &label("tank", 1, "", 1)));
    let options = "hdsize = 8\ndisk.erase_data = true\n\
        zfs = { ashift = 13, compress = 'zstd', checksum = 'sha256', copies = 2, arc_max_mib = 512 }";
    set_site(&server, BUILD, "zfs-mirror", options);
    let data_pool = server.machine.fingerprint(THIRD);

    for kernel_args in [AUTO, REINSTALL] {
        let boot = server.boot_with(kernel_args, &[]);
        boot.assert_says(0, DONE);
        for disk in [FIRST, SECOND] {
            boot.assert_says(0, &format!("ALL DATA ON /dev/{disk}"));
            assert!(has_marked_esp(&server, disk));
        }
        assert!(boot.calls.contains("/target 4711\n"), "{boot:#?}");
        assert_eq!(server.machine.fingerprint(THIRD), data_pool);
    }

    assert_eq!(
        server
            .read("given-answer.toml")
            .split_once("[disk-setup]\n")
            .unwrap()
            .1,
        "filesystem = \"zfs\"\ndisk-list = [\"/dev/nvme7n1\", \"/dev/nvme8n1\"]\nzfs.raid = \"raid1\"\n\
         zfs.hdsize = 8\nzfs.ashift = 13\nzfs.copies = 2\nzfs.arc-max = 512\n\
         zfs.compress = \"zstd\"\nzfs.checksum = \"sha256\"\n"
    );
    assert!(server.read(&format!("pool/boot/{MARKER}")).contains(BUILD));
}

#[test]
fn a_pool_that_reaches_a_third_disk_and_another_root_pool_stop_even_a_reinstallation() {
    needs_root!();
    let mut server = installed_server();
    server.add_disk(THIRD, 512, |_| ());
    for (guid, wanted) in [
        (
            POOL_GUID,
            "GUID 4711, which has another member on /dev/nvme9n1",
        ),
        (1, "/dev/nvme9n1 belongs to the ZFS pool \"rpool\""),
    ] {
        server.write("dev/nvme9n1", label("rpool", guid, "", 1));
        boot_without_writes(&server, REINSTALL).assert_says(REFUSED, wanted);
    }
}

#[test]
fn nothing_is_written_unless_exactly_two_disks_can_be_had() {
    needs_root!();
    let mut server = new_server();
    without_disk(&server, SECOND, || {
        boot_without_writes(&server, AUTO).assert_says(REFUSED, "only /dev/nvme7n1 is fit");
    });

    server.add_disk(THIRD, 512, |_| ());
    let boot = boot_without_writes(&server, AUTO);
    boot.assert_says(REFUSED, "3 disks are fit for the mirror");
    assert_eq!(boot.console.matches(": would do").count(), 3, "{boot:#?}");

    // The first disk has something to lose when the second turns out to be busy.
    set_site(
        &server,
        BUILD,
        "zfs-mirror",
        "disk = { serial = 'nvme7n1', second_serial = 'nvme8n1' }",
    );
    let mut exclusive = File::options();
    exclusive.write(true).custom_flags(OFlag::O_EXCL.bits());
    server.write("dev/nvme7n1", "data");
    let _busy = exclusive.open(server.machine.device(SECOND)).unwrap();
    boot_without_writes(&server, AUTO).assert_says(REFUSED, "/dev/nvme8n1 can't be had");
}

#[test]
fn either_half_is_started_alone_and_beside_a_blank_replacement() {
    needs_root!();
    let mut server = installed_server();
    without_disk(&server, FIRST, || assert_starts(&server, SECOND));
    without_disk(&server, SECOND, || assert_starts(&server, FIRST));

    set_site(&server, OTHER_BUILD, "zfs-mirror", "");
    assert_starts(&server, FIRST);
    server.add_disk("nvme6n1", 512, |_| ());
    without_disk(&server, FIRST, || assert_starts(&server, SECOND));
}

#[test]
fn a_replaced_half_is_protected_without_a_marker_on_its_esp() {
    needs_root!();
    let server = installed_server();
    unmark_esp(&server, FIRST);
    unmark_esp(&server, SECOND);
    assert_starts(&server, FIRST);

    // These media would be content with one disk, and erase any other system on ZFS.
    set_site(&server, OTHER_BUILD, "ext4", "");
    without_disk(&server, FIRST, || assert_starts(&server, SECOND));

    set_site(&server, BUILD, "zfs-mirror", "");
    relabel(&server, FIRST, "rack 4", 3);
    relabel(&server, SECOND, "rack 4", 3);
    boot_without_writes(&server, AUTO).assert_says(REFUSED, "carries a system on ZFS");
}

#[test]
fn the_newest_half_with_a_loader_is_started_and_only_once_for_each_run() {
    needs_root!();
    let server = installed_server();
    relabel(&server, SECOND, MARKER, 3);
    assert_starts(&server, SECOND);
    relabel(&server, SECOND, MARKER, 4);
    assert!(server.boot().has_restarted());
    server.boot().assert_says(REFUSED, "it has not run since");

    tool("mkfs.vfat", &["-F32", &esp(&server, SECOND)]);
    assert_starts(&server, FIRST);
}

#[test]
fn one_disk_gets_zfs_under_a_bios() {
    needs_root!();
    let server = new_server();
    fs::remove_dir_all(server.path("sys/firmware")).unwrap();
    set_site(&server, BUILD, "zfs", "disk.pick = 'smallest'");
    // The second attempt stays on the disk of the first, although the other one is blank.
    server
        .boot_with(AUTO, &[("BOOTFS", "-")])
        .assert_says(FAILED, "not complete");
    server.boot_with(REINSTALL, &[]).assert_says(0, DONE);
    let answer = server.read("given-answer.toml");
    assert!(
        answer.ends_with("[\"/dev/nvme7n1\"]\nzfs.raid = \"raid0\"\n"),
        "{answer}"
    );

    unmark_esp(&server, FIRST);
    boot_without_writes(&server, AUTO).assert_says(REFUSED, "installation of this very build");
}

#[test]
fn an_incomplete_mirror_gets_no_marker() {
    needs_root!();
    let server = new_server();
    for (variable, wanted) in [
        (
            ("SKIPS", "pool nvme8n1"),
            "no pool rpool covers /dev/nvme7n1 and /dev/nvme8n1",
        ),
        (
            ("SKIPS", "loader nvme8n1"),
            "/dev/nvme8n1 has no boot loader",
        ),
        (("SKIPS", "kernel nvme8n1"), "/dev/nvme8n1 has no kernel"),
        (("BOOTFS", "-"), "the health and bootfs of rpool"),
    ] {
        let boot = server.boot_with(REINSTALL, &[variable]);
        boot.assert_says(FAILED, wanted);
        assert!(!boot.calls.contains("zpool set") && !has_marked_esp(&server, FIRST));
        assert!(!server.path("imported").exists());
    }
}

/// The fixture is an excerpt of the first label after a `zpool replace` with `OpenZFS` 2.3.9.
#[test]
fn the_real_label_of_a_replaced_half_has_the_pools_guid_and_marker() {
    let mut file = tempfile::tempfile().unwrap();
    file.set_len(8 << 20).unwrap();
    put_signature(&mut file, "zfs_replaced");

    let found = signatures::scan(&mut file, 8 << 20).unwrap().remove(0);
    assert!(found.is_of_root_pool());
    assert_eq!(found.uuid.as_deref(), Some("9684580522758595121"));
    let label = ZfsLabel::read(&mut file, &found).unwrap();
    assert_eq!(label.comment().as_deref(), Some(MARKER));
    assert_eq!(label.last_transaction(), Some(86));
}

#[test]
fn a_servers_entry_gives_it_a_mirror_or_spares_its_second_disk() {
    needs_root!();
    let with_entry = |of_site: &str, serial: &str, own: &str| {
        let server = new_server();
        server.write("sys/class/dmi/id/product_serial", "OWN\n");
        let entry = format!(
            "[[nodes.machine]]\nserial = '{serial}'\ninstall.filesystem = '{own}'\ninstall.disk.pick = 'first'"
        );
        set_site(&server, BUILD, of_site, &entry);
        server
    };

    let server = with_entry("zfs", "OWN", "zfs-mirror");
    server.boot().assert_says(0, DONE);
    assert!(has_marked_esp(&server, FIRST) && has_marked_esp(&server, SECOND));

    let server = with_entry("zfs-mirror", "OWN", "zfs");
    let spared = server.machine.fingerprint(SECOND);
    server.boot().assert_says(0, DONE);
    assert_eq!(server.machine.fingerprint(SECOND), spared);

    let mistyped = with_entry("zfs-mirror", "0WN", "zfs");
    boot_without_writes(&mistyped, AUTO).assert_says(REFUSED, "no entry of nodes.machine");
}
