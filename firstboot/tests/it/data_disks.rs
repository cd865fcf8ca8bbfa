//! Data disks on loop devices: blank ones are formatted, mounted and added to fstab; others are
//! not.

use std::fs;
use std::os::unix::fs::OpenOptionsExt;

use cias_host::needs_root;
use cias_host::outcome::ErrorClass;
use cias_machine::data_disks::site_uuid;
use cias_machine::facts::disks::Disk;
use cias_machine::facts::signatures::SignatureKind;
use cias_site::Site;
use cias_state::step::Step;
use cias_storage::disks::DataDisks;

use crate::support::loop_devices::{Machine, put, put_signature, put_table, run};

/// A site in which every boot formats disks. The default is the subject of `later_disks`.
pub fn site_with(more: &str) -> Site {
    let mut site = crate::support::node::site_with(more);
    site.disks.first_setup_only = false;
    site
}

const GIB: u64 = 1 << 30;
/// Sectors of the partition that the tests make, 100 MiB.
const PARTITION: u32 = 100 * 2048;
const FSTAB: &str =
    "/dev/pve/root / ext3 errors=remount-ro 0 1\n# kept\nproc /proc proc defaults 0 0\n";

pub(crate) fn node() -> Machine {
    let machine = Machine::new();
    fs::write(machine.root().join("etc/fstab"), FSTAB).unwrap();
    machine
}

/// Runs the step as a boot does, and asserts that it converges. Returns what was to do, and the
/// warnings.
pub(crate) fn boot(machine: &Machine, site: &Site) -> (Vec<String>, Vec<String>) {
    let step = DataDisks::new(site).with_extra_devices(machine.names());
    let system = machine.system();
    let todo = step.check(&system).unwrap().todo;
    if !todo.is_empty() {
        assert_eq!(step.apply(&system).unwrap(), Vec::<String>::new());
    }
    let after = step.check(&system).unwrap();
    assert_eq!(after.todo, Vec::<String>::new());
    (todo, after.warnings)
}

pub(crate) fn disk(machine: &Machine, name: &str) -> Disk {
    machine
        .source()
        .disks()
        .unwrap()
        .into_iter()
        .find(|disk| disk.name == name)
        .unwrap()
}

pub(crate) fn fstab(machine: &Machine) -> String {
    fs::read_to_string(machine.root().join("etc/fstab")).unwrap()
}

#[test]
fn ext4_is_an_option_that_changes_no_existing_disk_and_large_sectors_work() {
    needs_root!();
    let mut machine = node();
    machine.add_with_sector_size("eda", GIB, 4096, |_| ());
    boot(&machine, &site_with(""));
    machine.unmount_all();

    machine.add_with_sector_size("edb", GIB, 4096, |_| ());
    let (todo, warnings) = boot(&machine, &site_with("[disks]\nfilesystem = \"ext4\"\n"));
    assert_eq!(
        todo[1],
        "format /dev/edb, 1.0 GB as ext4 and mount it at /data/disk2"
    );
    assert_eq!(warnings, Vec::<String>::new());

    // Each disk keeps its file system, whatever the site says later.
    machine.unmount_all();
    boot(&machine, &site_with(""));
    for (name, point, kind) in [
        ("eda", "/data/disk1", SignatureKind::Ext3),
        ("edb", "/data/disk2", SignatureKind::Ext4),
    ] {
        let found = disk(&machine, name);
        assert_eq!(found.sector_size, 4096);
        assert_eq!(found.contents.signatures()[0].kind, kind);
        assert_eq!(found.mounts, [point]);
        assert!(fstab(&machine).contains(&format!(" {point} ext4 noatime,nofail 0 0\n")));
    }
}

/// A node whose data disk has the file `chunk`, and on which debugfs has run `damage`.
fn node_with_damaged_disk(damage: &[&str]) -> Machine {
    let mut machine = node();
    std::os::unix::fs::symlink("/proc/self/mounts", machine.root().join("proc/mounts")).unwrap();
    machine.add("eda", GIB, |_| ());
    boot(&machine, &site_with(""));
    fs::write(machine.root().join("data/disk1/chunk"), "data").unwrap();
    machine.unmount_all();

    let device = machine.root().join("dev/eda");
    for request in damage {
        run("debugfs", &["-w", "-R", request, device.to_str().unwrap()]);
    }
    machine
}

fn count_checks(machine: &Machine) -> usize {
    let calls = machine.calls.lock().unwrap();
    calls
        .iter()
        .filter(|call| call.starts_with("e2fsck"))
        .count()
}

#[test]
fn a_file_system_with_errors_is_repaired_if_that_is_safe_and_else_only_read() {
    needs_root!();
    for (damage, is_repaired) in [
        ("sif chunk links_count 5", true),
        ("ln lost+found twin", false),
    ] {
        let machine = node_with_damaged_disk(&[damage, "ssv state 3"]);
        let (_, warnings) = boot(&machine, &site_with(""));
        assert_eq!(count_checks(&machine), 1);
        assert_eq!(warnings.is_empty(), is_repaired, "{warnings:?}");
        assert!(
            warnings
                .iter()
                .all(|text| text.contains("e2fsck -f /dev/eda"))
        );

        let chunk = machine.root().join("data/disk1/chunk");
        assert_eq!(fs::read_to_string(&chunk).unwrap(), "data");
        assert_eq!(fs::write(&chunk, "more").is_ok(), is_repaired);
    }
}

#[test]
fn the_first_error_stops_all_writes_until_the_disk_is_checked() {
    needs_root!();
    let machine = node_with_damaged_disk(&["clri chunk"]);
    boot(&machine, &site_with(""));
    assert_eq!(count_checks(&machine), 0);

    let point = machine.root().join("data/disk1");
    fs::read(point.join("chunk")).unwrap_err();
    fs::write(point.join("new"), "data").unwrap_err();

    let (_, warnings) = boot(&machine, &site_with(""));
    assert_eq!((count_checks(&machine), warnings), (1, Vec::new()));
    fs::write(point.join("new"), "data").unwrap();
}

#[test]
fn a_remount_without_effect_is_only_a_warning() {
    needs_root!();
    let mut machine = node_with_damaged_disk(&[]);
    machine.answers = vec![("mount -o remount".into(), 0, String::new())];
    let (_, warnings) = boot(&machine, &site_with(""));
    assert!(warnings[0].contains("had no effect"), "{warnings:?}");
}

#[test]
fn a_missing_disk_does_not_stop_systemd() {
    needs_root!();
    let mut machine = node();
    cias_platform::testing::mark_as_pve9(&machine.system().root);
    machine.add("eda", GIB, |_| ());
    boot(&machine, &site_with(""));
    let wanted = " /data/disk1 ext3 noatime,nofail,x-systemd.device-timeout=30s,x-systemd.before=";
    assert!(fstab(&machine).contains(wanted), "{}", fstab(&machine));
}

#[test]
fn a_site_can_leave_its_data_disks_untouched() {
    needs_root!();
    let mut machine = node();
    machine.add("eda", GIB, |_| ());
    machine.add("edb", GIB, |file| put_signature(file, "lvm"));
    let before = machine.fingerprints();

    let site = site_with("[disks]\nenable = false\nwipe = \"all\"\n");
    let step = DataDisks::new(&site).with_extra_devices(machine.names());
    step.apply(&machine.system()).unwrap();
    assert_eq!(boot(&machine, &site), (Vec::new(), Vec::new()));
    assert_eq!(machine.fingerprints(), before);
    assert_eq!(fstab(&machine), FSTAB);
}

#[test]
fn blank_disks_are_formatted_and_mounted_and_foreign_ones_stay_as_they_are() {
    needs_root!();
    let mut machine = node();
    let site = site_with("");
    machine.add("eda", GIB, |_| ());
    machine.add("edb", GIB, |file| put_signature(file, "xfs"));
    machine.add("edc", 2 * GIB, |_| ());
    machine.add("edd", GIB, |file| put(file, GIB - 1, &[1]));
    let foreign = [machine.fingerprint("edb"), machine.fingerprint("edd")];

    let (todo, warnings) = boot(&machine, &site);
    assert_eq!(
        todo,
        [
            "format /dev/eda, 1.0 GB as ext3 and mount it at /data/disk1",
            "format /dev/edc, 2.1 GB as ext3 and mount it at /data/disk2"
        ]
    );
    assert_eq!(
        warnings,
        [
            "/dev/edb, 1.0 GB is not used: it is not blank (xfs \"label-xfs\"); disks.wipe = \"foreign\" would overwrite it",
            "/dev/edd, 1.0 GB is not used: it is not blank (unknown data); disks.wipe = \"foreign\" would overwrite it",
        ]
    );
    assert_eq!(
        [machine.fingerprint("edb"), machine.fingerprint("edd")],
        foreign
    );

    let mut wanted = FSTAB.to_owned();
    for (name, data) in [("eda", "disk1"), ("edc", "disk2")] {
        let disk = disk(&machine, name);
        assert_eq!(disk.mounts, [format!("/data/{data}")]);
        let found = &disk.contents.signatures()[0];
        assert_eq!(
            (found.kind, found.label.as_deref()),
            (SignatureKind::Ext3, Some(format!("cias-{data}").as_str()))
        );

        let uuid = found.uuid.as_deref().unwrap();
        assert!(site_uuid::is_site_uuid(&site.secrets.key, uuid), "{uuid}");
        wanted = format!("{wanted}UUID={uuid} /data/{data} ext4 noatime,nofail 0 0\n");
    }
    assert_eq!(fstab(&machine), wanted);
    assert!(!machine.root().join("var/lib/cias/formatting.json").exists());
}

#[test]
fn a_second_boot_formats_nothing_and_mounts_what_is_not_mounted() {
    needs_root!();
    let mut machine = node();
    let site = site_with("[disks]\nwipe = \"all\"\n");
    machine.add("eda", GIB, |file| put_signature(file, "lvm_free"));
    machine.add("edb", GIB, |_| ());
    boot(&machine, &site);
    fs::write(machine.root().join("data/disk1/kept"), "data").unwrap();
    let fstab_before = fstab(&machine);
    let calls_before = machine.calls.lock().unwrap().len();
    assert_eq!(boot(&machine, &site), (Vec::new(), Vec::new()));
    let has_only_read = machine.calls.lock().unwrap()[calls_before..]
        .iter()
        .all(|line| line.starts_with("udevadm info"));
    assert!(has_only_read, "{:?}", machine.calls);

    machine.unmount_all();
    let (todo, warnings) = boot(&machine, &site);
    assert!(
        todo.iter().all(|line| line.starts_with("mount /dev/ed")) && todo.len() == 2,
        "{todo:?}"
    );
    assert_eq!(warnings, Vec::<String>::new());
    assert_eq!(
        fs::read_to_string(machine.root().join("data/disk1/kept")).unwrap(),
        "data"
    );
    assert_eq!(fstab(&machine), fstab_before);
}

#[test]
fn a_disk_of_another_site_is_refused_and_one_of_the_same_site_is_used() {
    needs_root!();
    let mut machine = node();
    let site = site_with("");
    machine.add("eda", GIB, |_| ());
    boot(&machine, &site);
    fs::write(machine.root().join("data/disk1/kept"), "data").unwrap();
    machine.unmount_all();

    // Simulate another node, whose fstab does not list the disk.
    fs::write(machine.root().join("etc/fstab"), FSTAB).unwrap();
    let mut other = site_with("");
    other.secrets.key = "6b".repeat(32);
    let before = machine.fingerprint("eda");
    let (todo, warnings) = boot(&machine, &other);
    assert_eq!(
        (todo.len(), warnings.len()),
        (0, 1),
        "{todo:?} {warnings:?}"
    );
    assert!(
        warnings[0].contains("it is not blank (ext3 \"cias-disk1\")"),
        "{warnings:?}"
    );
    assert_eq!(machine.fingerprint("eda"), before);

    boot(&machine, &site);
    assert_eq!(
        fs::read_to_string(machine.root().join("data/disk1/kept")).unwrap(),
        "data"
    );
}

#[test]
fn a_disk_with_an_installed_system_is_never_a_data_disk() {
    needs_root!();
    for (name, kept) in [("cias-installed-ffff", true), ("vmlinuz", false)] {
        let mut machine = node();
        let site = site_with("[disks]\nwipe = \"all\"\n");
        machine.add("eda", GIB, |_| ());
        let device = machine.device("eda").to_owned();
        let dir = machine.root().join("prepare");
        fs::create_dir(&dir).unwrap();
        for (program, args) in [
            ("mkfs.ext3", vec!["-q", "-F", &device]),
            ("mount", vec![&device, dir.to_str().unwrap()]),
        ] {
            assert!(
                std::process::Command::new(program)
                    .args(&args)
                    .status()
                    .unwrap()
                    .success(),
                "{program}"
            );
        }

        fs::write(dir.join(name), "{}").unwrap();
        machine.unmount_all();
        let before = machine.fingerprint("eda");
        let (todo, warnings) = boot(&machine, &site);
        assert_eq!(
            (todo.is_empty(), machine.fingerprint("eda") == before),
            (kept, kept),
            "{name}: {todo:?} {warnings:?}"
        );

        let named = warnings
            .iter()
            .any(|line| line.contains("the finished installation of the build ffff"));
        assert_eq!(named, kept, "{warnings:?}");
    }
}

#[test]
fn a_disk_whose_partition_carries_an_iso_image_or_cannot_be_read_is_never_a_data_disk() {
    needs_root!();
    let mut machine = node();
    let site = site_with("[disks]\nwipe = \"all\"\n");
    machine.add("eda", GIB, |file| {
        put_table(file, PARTITION);
        put(file, (1 << 20) + 32769, b"CD001");
    });
    machine.add("edb", GIB, |file| put_table(file, PARTITION));
    machine.add_partition("eda", PARTITION);
    let unreadable = machine.add_partition("edb", PARTITION);
    fs::remove_file(machine.root().join(unreadable.trim_start_matches('/'))).unwrap();
    let before = machine.fingerprints();
    let (todo, warnings) = boot(&machine, &site);
    assert_eq!(
        (todo.len(), warnings.len()),
        (0, 2),
        "{todo:?} {warnings:?}"
    );
    assert!(
        warnings[0].contains("or carries an ISO image"),
        "{warnings:?}"
    );
    assert!(
        warnings[1].contains(&format!("{unreadable} can't be read")),
        "{warnings:?}"
    );
    assert_eq!(machine.fingerprints(), before);
}

/// Tries to format `eda`, with `event` before the command `call`. Asserts that no mkfs runs, and
/// returns the warnings.
fn format_while(
    machine: &Machine,
    site: &Site,
    call: &str,
    event: impl FnOnce() + Send + 'static,
) -> Vec<String> {
    *machine.pending_event.lock().unwrap() = Some((call.into(), Box::new(event)));
    let system = machine.system();
    let step = DataDisks::new(site).with_extra_devices(vec!["eda".into()]);
    step.apply(&system).unwrap();
    assert!(
        machine.pending_event.lock().unwrap().is_none(),
        "{call} was not called"
    );
    assert!(
        !machine
            .calls
            .lock()
            .unwrap()
            .iter()
            .any(|line| line.starts_with("mkfs")),
        "{call}"
    );
    step.check(&system).unwrap().warnings
}

#[test]
fn a_disk_is_not_formatted_if_its_name_comes_to_mean_another_device() {
    needs_root!();
    // Before the disk is opened, and between the wipe (which uses the open device) and mkfs.
    for call in ["udevadm settle", "blockdev --rereadpt"] {
        let mut machine = node();
        let site = site_with("");
        machine.add("eda", GIB, |_| ());
        machine.add("edb", GIB, |file| {
            put(file, 600 << 20, b"data in its middle");
        });
        let before = machine.fingerprint("edb");
        let name = machine.root().join("dev/eda");
        let other = machine.device("edb").to_owned();
        let warnings = format_while(&machine, &site, call, move || {
            fs::remove_file(&name).unwrap();
            std::os::unix::fs::symlink(&other, &name).unwrap();
        });
        let text = "/dev/eda is not what was decided about (it is the device 7:";
        assert!(
            warnings.iter().any(|line| line.contains(text)),
            "{call}: {warnings:?}"
        );
        assert_eq!(machine.fingerprint("edb"), before, "{call}");
    }
}

#[test]
fn a_disk_that_is_written_to_after_the_check_is_not_formatted() {
    needs_root!();
    for call in ["udevadm settle", "blockdev --rereadpt"] {
        let mut machine = node();
        let site = site_with("");
        machine.add("eda", GIB, |_| ());
        let device = machine.device("eda").to_owned();
        let warnings = format_while(&machine, &site, call, move || {
            fs::write(device, b"somebody's data").unwrap();
        });
        let text = "/dev/eda is not what was decided about (what is on it has changed)";
        assert!(
            warnings.iter().any(|line| line.contains(text)),
            "{call}: {warnings:?}"
        );

        // The next boot must not mistake the data for a half-made file system of ours.
        let (todo, warnings) = boot(&machine, &site);
        assert_eq!(
            (todo.len(), warnings.len()),
            (0, 1),
            "{call}: {todo:?} {warnings:?}"
        );
        assert_eq!(machine.bytes("eda", 0, 15), b"somebody's data");
    }
}

#[test]
fn a_half_made_file_system_on_a_busy_disk_is_formatted_later() {
    needs_root!();
    let mut machine = node();
    let site = site_with("");
    machine.add("eda", GIB, |_| ());
    machine
        .answers
        .push(("mkfs.ext3".into(), 1, "input/output error".into()));
    boot(&machine, &site);
    machine.answers.clear();
    fs::write(machine.device("eda"), b"half a file system").unwrap();
    let exclusive = nix::fcntl::OFlag::O_EXCL.bits();
    let claim = fs::File::options()
        .read(true)
        .custom_flags(exclusive)
        .open(machine.device("eda"))
        .unwrap();
    let (_, warnings) = boot(&machine, &site);
    assert!(
        warnings[0].contains("can't be had for this installation alone"),
        "{warnings:?}"
    );

    drop(claim);
    assert_eq!(boot(&machine, &site).1, Vec::<String>::new());
    assert_eq!(disk(&machine, "eda").mounts, ["/data/disk1"]);
}

#[test]
fn a_disk_that_cannot_be_formatted_is_a_warning_and_is_tried_again_at_the_next_boot() {
    needs_root!();
    let mut machine = node();
    let site = site_with("");
    machine.add("eda", GIB, |_| ());
    machine.add("edb", GIB, |_| ());
    machine.answers.push((
        "mkfs.ext3 -F -q -m 0 -L cias-disk1".into(),
        1,
        "input/output error".into(),
    ));
    let (_, warnings) = boot(&machine, &site);
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(
        warnings[0].starts_with("/dev/eda, 1.0 GB could not be formatted: `mkfs.ext3"),
        "{warnings:?}"
    );
    assert_eq!(disk(&machine, "eda").mounts, [""; 0]);
    assert_eq!(disk(&machine, "edb").mounts, ["/data/disk2"]);

    // An interrupted mkfs leaves data behind.
    fs::write(machine.device("eda"), b"half a file system").unwrap();
    machine.answers.clear();
    let (todo, warnings) = boot(&machine, &site);
    assert_eq!(
        todo,
        ["format /dev/eda, 1.0 GB as ext3 and mount it at /data/disk1"]
    );
    assert_eq!(warnings, Vec::<String>::new());
    assert_eq!(disk(&machine, "eda").mounts, ["/data/disk1"]);
}

#[test]
fn an_interruption_stops_all_writes_and_the_next_run_resumes() {
    needs_root!();
    let mut machine = node();
    let site = site_with("[disks]\nwipe = \"all\"\n");
    machine.add("eda", GIB, |file| put_signature(file, "xfs"));
    let before = machine.fingerprint("eda");
    for (command, written) in [("udevadm", false), ("mkfs.ext3", true), ("mount ", true)] {
        machine.errors = vec![(command.into(), ErrorClass::Interrupted)];
        let error = DataDisks::new(&site)
            .with_extra_devices(machine.names())
            .apply(&machine.system())
            .expect_err(command);
        assert_eq!(
            ErrorClass::of(&error),
            ErrorClass::Interrupted,
            "{command}: {error:#}"
        );
        assert_eq!(machine.fingerprint("eda") != before, written, "{command}");
    }

    machine.errors.clear();
    assert_eq!(boot(&machine, &site).1, Vec::<String>::new());
    assert_eq!(disk(&machine, "eda").mounts, ["/data/disk1"]);
}

#[test]
fn the_ext4_driver_leaves_the_format_alone_and_a_kernel_without_it_keeps_its_disks() {
    needs_root!();
    let mut machine = node();
    let site = site_with("");
    machine.add("eda", GIB, |_| ());
    let file = machine.root().join("data/disk1/kept");
    let has_mounted_as = |machine: &Machine, fs_type: &str| {
        let calls = machine.calls.lock().unwrap();
        let start = format!("mount -t {fs_type} ");
        calls.iter().any(|line| line.starts_with(&start))
    };

    boot(&machine, &site);
    assert!(has_mounted_as(&machine, "ext4") && !has_mounted_as(&machine, "ext3"));
    fs::write(&file, "data").unwrap();
    machine.unmount_all();

    // The type ext3 is refused for a file system with any feature of ext4.
    let refusal = "unknown filesystem type 'ext4'".into();
    machine.answers.push(("mount -t ext4".into(), 32, refusal));
    assert_eq!(boot(&machine, &site).1, Vec::<String>::new());
    assert!(has_mounted_as(&machine, "ext3"));
    assert_eq!(fs::read_to_string(&file).unwrap(), "data");
}

#[test]
fn a_disk_that_cannot_be_mounted_is_a_warning() {
    needs_root!();
    let mut machine = node();
    let site = site_with("");
    machine.add("eda", GIB, |_| ());
    machine
        .answers
        .push(("mount ".into(), 32, "bad superblock".into()));
    let (_, warnings) = boot(&machine, &site);
    assert_eq!(warnings.len(), 1);
    assert!(
        warnings[0].starts_with("/dev/eda, 1.0 GB could not be mounted at /data/disk1"),
        "{warnings:?}"
    );
}

#[test]
fn all_disks_are_formatted_at_the_same_time() {
    needs_root!();
    let mut machine = node();
    let site = site_with("");
    for name in ["eda", "edb", "edc"] {
        machine.add(name, GIB, |_| ());
    }
    // Each mkfs waits for the other two, so formatting in sequence would hang.
    machine.together = Some(("mkfs.ext3".into(), std::sync::Barrier::new(3)));
    let (todo, warnings) = boot(&machine, &site);
    assert_eq!((todo.len(), warnings.len()), (3, 0));
}
