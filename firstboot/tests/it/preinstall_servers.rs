//! Realistic rack servers, simulated by files: whatever fails, a data disk is never chosen just
//! because it is the last one left. These tests only read.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};
use std::sync::Mutex;
use std::time::Duration;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, Output, Runner};
use cias_host::system::{Sysroot, System};
use cias_host::testing::Tree;
use cias_machine::facts::disks::DiskSource;
use cias_machine::install::preinstall;
use cias_machine::install::preinstall::{InstallDecision, PreinstallOptions};
use cias_site::region::RegionPayload;
use cias_site::{HardwareId, region};

const GB: u64 = 1_000_000_000;
const MIB: u64 = 1 << 20;

const SATA: &str = "0000:00:1f.2";
const RAID: &str = "0000:05:00.0";
const USB: &str = "usb1/1-1";

/// An offset on a disk, and the bytes there.
type BytesAt = (u64, Vec<u8>);

struct Server {
    tree: Tree,
    udev: BTreeMap<String, String>,
    /// The simulated clock, which only `sleep` advances.
    time_slept: Mutex<Duration>,
}

impl Runner for Server {
    fn now(&self) -> Duration {
        *self.time_slept.lock().unwrap()
    }

    fn sleep(&self, pause: Duration) -> Result<()> {
        *self.time_slept.lock().unwrap() += pause;
        Ok(())
    }

    fn output(&self, call: &Command) -> Result<Output> {
        let line = call.line();
        let stdout = line
            .rsplit_once("/sys/block/")
            .and_then(|(_, name)| self.udev.get(name))
            .cloned();
        Ok(Output {
            stdout: stdout.unwrap_or_default(),
            ..Output::default()
        })
    }
}

impl Server {
    fn new(site: &str) -> Self {
        let tree = Tree::from_fixture("racked");
        let site_toml = format!("{}{site}", include_str!("../support/site.toml"));
        let payload = RegionPayload {
            build_id: "00ff".into(),
            manifest_sha256: String::new(),
            site_toml,
        };
        fs::write(
            tree.path().join("site.bin"),
            region::encode(&payload).unwrap(),
        )
        .unwrap();
        Self {
            tree,
            udev: BTreeMap::new(),
            time_slept: Mutex::default(),
        }
    }

    /// Adds a disk with its content, at most one partition, and its udev properties.
    fn disk(
        mut self,
        name: &str,
        bus: &str,
        size: u64,
        content: &[BytesAt],
        part: Option<u64>,
        udev: &str,
    ) -> Self {
        let number = 16 * self.udev.len();
        self.udev.insert(name.into(), udev.replace(' ', "\n"));
        let root = self.tree.path();
        let device = root.join(format!("sys/devices/pci0/{bus}/host0/0:0:{number}:0"));
        let dir = device.join("block").join(name);
        let write = |path: &std::path::Path, text: String| {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write(&device.join("type"), "0\n".into());
        write(&dir.join("dev"), format!("8:{number}\n"));
        write(&dir.join("size"), format!("{}\n", size / 512));
        symlink("../..", dir.join("device")).unwrap();
        symlink(&dir, root.join("sys/block").join(name)).unwrap();
        let image = |name: &str, from: u64, size: u64| {
            let file = File::create(root.join("dev").join(name)).unwrap();
            file.set_len(size).unwrap();
            for (at, bytes) in content
                .iter()
                .filter(|(at, _)| (from..from + size).contains(at))
            {
                file.write_all_at(bytes, at - from).unwrap();
            }
        };
        image(name, 0, size);
        if let Some(size) = part {
            let part = format!("{name}1");
            write(&dir.join(&part).join("dev"), format!("8:{}\n", number + 1));
            write(&dir.join(&part).join("start"), "2048\n".into());
            write(&dir.join(&part).join("size"), format!("{}\n", size / 512));
            image(&part, MIB, size);
        }
        self
    }

    /// The RAID volume that is meant for the system.
    fn system_volume(self, name: &str, volume_serial: &str) -> Self {
        let udev = format!(
            "ID_SCSI_SERIAL=PBOX0CTRL00001 ID_SERIAL_SHORT={volume_serial} ID_WWN=0x0000000000000000"
        );
        self.disk(name, RAID, 146 * GB, &[], None, &udev)
    }

    /// A disk with the customer's data.
    fn data_disk(self, name: &str) -> Self {
        let boot_sector = [
            (MIB + 3, b"NTFS    ".to_vec()),
            (MIB + 510, vec![0x55, 0xaa]),
        ];
        let content = [partition_table(7).as_slice(), &boot_sector].concat();
        self.disk(
            name,
            SATA,
            1500 * GB,
            &content,
            Some(1490 * GB),
            "ID_SERIAL_SHORT=DATA-1",
        )
    }

    fn with(self, change: impl FnOnce(&Tree)) -> Self {
        change(&self.tree);
        self
    }

    fn decide(&self) -> Result<InstallDecision> {
        let root = Sysroot::new(self.tree.path());
        let system = System::new(root.clone(), self);
        let at = |name: &str| self.tree.path().join(name);
        let options = PreinstallOptions {
            region: at("site.bin"),
            answers: at("answers"),
            lock_path: at("work/look"),
            dry_run: true,
        };
        preinstall::decide(
            &system,
            &DiskSource::of_this_server(self).with_root(&root),
            &HardwareId::default(),
            &options,
        )
    }
}

/// A DOS partition table with one partition of that type from the first MiB on.
fn partition_table(kind: u8) -> Vec<BytesAt> {
    let mut entry = vec![0, 0, 0, 0, kind, 0, 0, 0, 0, 8, 0, 0];
    entry.extend(u32::try_from(890 * GB / 512).unwrap().to_le_bytes());
    vec![(446, entry), (510, vec![0x55, 0xaa])]
}

/// Asserts for each server that this disk is chosen (`Ok`), or that it is refused with this text.
fn assert_decisions(cases: Vec<(&str, Server, Result<&str, &str>)>) {
    for (what, server, wanted) in cases {
        match (server.decide(), wanted) {
            (Ok(decision), Ok(path)) => {
                assert_eq!(decision.disks[0].path.to_str(), Some(path), "{what}");
            }
            (Err(error), Err(text)) => {
                assert_eq!(
                    ErrorClass::of(&error),
                    ErrorClass::Refused,
                    "{what}: {error:#}"
                );
                assert!(format!("{error:#}").contains(text), "{what}: {error:#}");
            }
            (found, wanted) => panic!("{what}: found {found:?}, wanted {wanted:?}"),
        }
    }
}

/// Adds a disk that is still spinning up, and so has no block device.
fn add_late_disk(tree: &Tree) {
    let device = tree.path().join("sys/bus/scsi/devices/0:0:0:0");
    fs::create_dir_all(device.join("driver")).unwrap();
    fs::write(device.join("type"), "0\n").unwrap();
}

const HOLDS_DATA: &str = "it holds data and no operating system (NTFS, 1.49 TB)";

#[test]
fn a_data_disk_is_not_taken_because_it_is_the_last_one_left() {
    let smallest = "[install.disk]\npick = \"smallest\"\n";
    assert_decisions(vec![
        (
            "both are there",
            Server::new("").system_volume("sda", "1").data_disk("sdb"),
            Ok("/dev/sda"),
        ),
        (
            "two volumes of one controller",
            Server::new("")
                .system_volume("sda", "1")
                .system_volume("sdb", "2")
                .data_disk("sdc"),
            Err("2 disks are fit for the system"),
        ),
        (
            "the system's disk can't be read at its end",
            Server::new("")
                .system_volume("sda", "1")
                .data_disk("sdb")
                .with(|tree| {
                    File::options()
                        .write(true)
                        .open(tree.path().join("dev/sda"))
                        .unwrap()
                        .set_len(GB)
                        .unwrap();
                }),
            Err("/dev/sda (it cannot be read: "),
        ),
        (
            "it still spins up",
            Server::new("").data_disk("sda").with(add_late_disk),
            Err("the SCSI disk 0:0:0:0 (it has no block device) may be the disk that is meant"),
        ),
        (
            "it shows no size",
            Server::new("")
                .system_volume("sda", "1")
                .data_disk("sdb")
                .with(|tree| fs::write(tree.path().join("sys/block/sda/size"), "0\n").unwrap()),
            Err("/dev/sda (it cannot be read: it shows no size"),
        ),
        (
            "the smallest of those that are there",
            Server::new(smallest).data_disk("sda"),
            Err(HOLDS_DATA),
        ),
        (
            "named by its serial number",
            Server::new("[install.disk]\nserial = \"DATA-1\"\n")
                .system_volume("sda", "1")
                .data_disk("sdb"),
            Ok("/dev/sdb"),
        ),
    ]);
}

#[test]
fn an_esxi_datastore_is_not_chosen_when_the_hypervisor_is_on_a_memory_card() {
    let vmfs = [
        partition_table(0xfb).as_slice(),
        &[(2 * MIB, vec![0x0d, 0xd0, 0x01, 0xc0])],
    ]
    .concat();
    let server = Server::new("")
        .disk("sda", USB, 8 * GB, &partition_table(6), None, "")
        .disk(
            "sdb",
            RAID,
            900 * GB,
            &vmfs,
            Some(890 * GB),
            "ID_SERIAL_SHORT=6005",
        );
    assert_decisions(vec![(
        "ESXi",
        server,
        Err("no operating system (VMFS datastore, 890.0 GB)"),
    )]);
}

#[test]
fn volumes_of_one_controller_are_distinguished_by_their_own_serial_numbers() {
    let site = |serial: &str| format!("[install.disk]\nserial = \"{serial}\"\n");
    let with_two_volumes = |site: &str| {
        Server::new(site)
            .system_volume("sda", "6005-1")
            .system_volume("sdb", "6005-2")
    };
    assert_decisions(vec![
        (
            "picked",
            with_two_volumes("[install.disk]\npick = \"first\"\n"),
            Ok("/dev/sda"),
        ),
        ("named", with_two_volumes(&site("6005-2")), Ok("/dev/sdb")),
        (
            "named as the controller",
            with_two_volumes(&site("PBOX0CTRL00001")),
            Err("no disk is fit for the system"),
        ),
        (
            "named as the controller, which has one volume",
            Server::new(&site("PBOX0CTRL00001"))
                .system_volume("sda", "6005-1")
                .data_disk("sdb"),
            Ok("/dev/sda"),
        ),
    ]);
}

#[test]
fn a_device_path_alone_does_not_allow_erasing_a_data_disk() {
    let site = "[install.disk]\npath = \"/dev/sda\"\n";
    assert_decisions(vec![
        (
            "first boot",
            Server::new(site).system_volume("sda", "1").data_disk("sdb"),
            Ok("/dev/sda"),
        ),
        (
            "second boot",
            Server::new(site).data_disk("sda").system_volume("sdb", "1"),
            Err(HOLDS_DATA),
        ),
    ]);
}

/// The late disk still matters if the named one may share an array or a volume group with it.
#[test]
fn a_late_disk_is_not_waited_for_if_the_named_disk_is_present() {
    let named = "[install.disk]\nserial = \"1\"\n";
    let lvm = [
        (512, b"LABELONE".to_vec()),
        (512 + 24, b"LVM2 001".to_vec()),
    ];
    for (what, server, waits) in [
        ("named", Server::new(named).system_volume("sda", "1"), false),
        (
            "named, and not there",
            Server::new(named).system_volume("sda", "2"),
            true,
        ),
        (
            "named, and a member of something",
            Server::new(named).disk("sda", RAID, 146 * GB, &lvm, None, "ID_SERIAL_SHORT=1"),
            true,
        ),
        (
            "named, but the late one may have a root pool",
            Server::new(&format!("filesystem = 'zfs'\n{named}")).system_volume("sda", "1"),
            true,
        ),
        ("not named", Server::new("").system_volume("sda", "1"), true),
    ] {
        let server = server.with(add_late_disk);
        let decision = server.decide();
        assert_eq!(server.now() > Duration::ZERO, waits, "{what}: {decision:?}");
    }
}
