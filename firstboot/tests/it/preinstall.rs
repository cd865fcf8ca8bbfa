//! Preinstall on loop devices: it clears one disk and no other, and a refusal changes no byte.
//! Without its refusal, each of these tests would find its disk cleared.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::process::{Command, Stdio};

use cias_host::needs_root;
use cias_host::outcome::ErrorClass;
use cias_machine::facts::{Nic, ServerFacts};
use cias_machine::install::preinstall;
use cias_site::HardwareId;

use crate::support::installer::{
    self, BUILD, GIB, MIB, PARTITION, assert_refused, installer, named, options, preinstall,
    put_boot_partition,
};
use crate::support::loop_devices::{put, put_signature, put_table};

#[test]
fn the_chosen_disk_is_cleared_at_its_ends_and_nothing_else_is_touched() {
    needs_root!();
    let mut machine = installer(&named("edb"));
    let partition_end = MIB + 100 * MIB;
    machine.add("eda", 5 * GIB, |file| put(file, 0, b"somebody's data"));
    machine.add("edb", 4 * GIB, |file| {
        put_signature(file, "gpt");
        put_table(file, PARTITION);
        put(file, MIB + 1024, b"in the first MiB of the partition");
        put(file, partition_end - 512, b"in its last");
        put(file, 50 * MIB, b"in its middle");
        put(file, 4 * GIB - 4096, b"at the end of the disk");
    });
    let partition = machine.add_partition("edb", PARTITION);

    // The kernel shows an extended partition with this size.
    installer::tool("addpart", &[machine.device("edb"), "2", "300000", "2"]);
    let other = machine.fingerprint("eda");
    preinstall(&machine, machine.root()).unwrap();
    assert_eq!(machine.fingerprint("eda"), other);

    for at in [0, MIB, partition_end - MIB, 4 * GIB - MIB] {
        assert!(
            machine
                .bytes("edb", at, 1 << 20)
                .iter()
                .all(|byte| *byte == 0),
            "at {at}"
        );
    }
    assert_eq!(machine.bytes("edb", 50 * MIB, 13), b"in its middle");
    assert!(
        !Path::new(&partition).exists(),
        "the kernel knows the partition"
    );

    let path = options(&machine).answers;
    assert_eq!(
        fs::metadata(&path).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let answers: serde_json::Value =
        serde_json::from_str(&fs::read_to_string(&path).unwrap()).unwrap();
    assert_eq!(
        (&answers["disk"], &answers["country"]),
        (&"/dev/edb".into(), &"Germany".into())
    );
    assert_eq!(answers["password"].as_str().unwrap().len(), 16);
    assert!(
        answers
            .as_object()
            .unwrap()
            .values()
            .all(serde_json::Value::is_string)
    );
}

#[test]
fn a_decision_alone_writes_nothing() {
    needs_root!();
    let mut machine = installer(&named("eda"));
    machine.add("eda", 4 * GIB, |file| put_signature(file, "xfs"));
    let before = machine.fingerprints();
    let decision = preinstall::decide(
        &machine.system(),
        &machine.source(),
        &HardwareId::default(),
        &options(&machine),
    )
    .unwrap();
    assert!(preinstall::describe_decision(&decision).contains("clear /dev/eda, 4.2 GB after 0 s"));
    assert_eq!(machine.fingerprints(), before);
    assert!(!options(&machine).answers.exists());
}

#[test]
fn disks_that_may_never_be_cleared_are_refused_with_the_table() {
    needs_root!();
    let mut machine = installer("[install.disk]\npick = \"first\"\n");
    machine.add_read_only("eda", 4 * GIB);
    machine.add("edb", 4 * GIB - 512, |_| ());
    machine.add("edc", 4 * GIB, |file| put(file, 32769, b"CD001"));
    machine.add("nope", 4 * GIB, |_| ());
    machine.add("edd", 4 * GIB, |file| put_table(file, PARTITION));
    let partition = put_boot_partition(&machine, "edd", "x");
    let mounted = machine.root().join("mounted");
    fs::create_dir(&mounted).unwrap();
    assert!(
        std::process::Command::new("mount")
            .args(["-r", &partition])
            .arg(&mounted)
            .status()
            .unwrap()
            .success()
    );

    for wanted in [
        "/dev/eda (it is read-only) may be the disk that is meant, so none is chosen: no disk was touched",
        "/dev/eda, 4.2 GB: refused, it is read-only",
        "/dev/edb, 4.2 GB: refused, it is smaller than 4.2 GB",
        "/dev/edc, 4.2 GB: refused, it is the boot medium or carries an ISO image",
        "/dev/edd, 4.2 GB: refused, it is mounted on /mounted",
        "/dev/nope, 4.2 GB: refused, Proxmox's installer knows no device of that name",
    ] {
        assert_refused(&machine, wanted);
    }
}

#[test]
fn two_fit_disks_without_a_pick_are_refused() {
    needs_root!();
    let mut machine = installer("");
    machine.add("eda", 4 * GIB, |_| ());
    machine.add("edb", 5 * GIB, |_| ());
    assert_refused(
        &machine,
        "2 disks are fit for the system and install.disk.pick does not say which",
    );
}

#[test]
fn a_volume_group_or_array_with_a_member_on_another_disk_is_refused() {
    needs_root!();
    let array = |file: &mut File| {
        put(file, 4096, &[0xfc, 0x4e, 0x2b, 0xa9, 1, 0, 0, 0]);
        put(file, 4096 + 16, &[0xab; 16]);
        put(file, 4096 + 32, b"host:0");
    };
    let lvm = |name: &'static str| move |file: &mut File| put_signature(file, name);
    let mut groups = installer(&named("eda"));
    groups.add("eda", 4 * GIB, lvm("lvm"));
    groups.add("edb", 4 * GIB, lvm("lvm_other"));
    assert_refused(&groups, "of pve, which has another member on /dev/edb");

    let mut arrays = installer(&named("eda"));
    arrays.add("eda", 4 * GIB, array);
    arrays.add("edb", 4 * GIB, array);
    assert_refused(&arrays, "of host:0, which has another member on /dev/edb");
}

#[test]
fn a_volume_group_named_pve_on_another_disk_is_refused() {
    needs_root!();
    let mut machine = installer("[install.disk]\npick = \"first\"\n");
    machine.add("eda", 4 * GIB, |_| ());
    machine.add("edb", 4 * GIB, |file| put_signature(file, "lvm"));
    assert_refused(&machine, "/dev/edb carries LVM physical volume of \"pve\"");

    let mut hidden = installer("");
    hidden.add("eda", 4 * GIB, |_| ());
    hidden
        .answers
        .insert(0, ("vgs ".into(), 0, "  pve,/dev/md0\n".into()));
    assert_refused(&hidden, "/dev/md0 belongs to a volume group \"pve\"");
}

#[test]
fn a_disk_with_an_operating_system_is_chosen_unnamed_and_its_content_is_shown() {
    needs_root!();
    let mut machine = installer("");
    machine.add("eda", 4 * GIB, |file| put_table(file, PARTITION));
    installer::prepare_boot_partition(&machine, "eda", |dir| {
        fs::create_dir(dir.join("bin")).unwrap();
        fs::create_dir(dir.join("etc")).unwrap();
        fs::write(
            dir.join("etc/os-release"),
            "NAME=\"Debian GNU/Linux\"\nVERSION_ID=\"7\"\n",
        )
        .unwrap();
    });
    machine.add("edb", 5 * GIB, |file| put_signature(file, "ntfs"));
    let decision = installer::decide(&machine).unwrap();
    assert_eq!(
        decision.table[0],
        "  /dev/eda, 4.2 GB: chosen, it holds Debian 7 on ext3"
    );
    assert_eq!(decision.contents[0].describe(), Some("Debian 7 on ext3"));

    let other = machine.fingerprint("edb");
    installer::apply(&machine, machine.root(), &decision).unwrap();
    assert_eq!(machine.fingerprint("edb"), other);
}

#[test]
fn a_server_without_a_nic_is_refused_before_anything_is_written() {
    needs_root!();
    let mut machine = installer("");
    machine.add("eda", 4 * GIB, |_| ());
    let decision = installer::decide(&machine).unwrap();
    let before = machine.fingerprints();
    let system = machine.system();
    let source = machine.source();
    let options = options(&machine);
    let mut console = cias_host::console::Console::open(machine.root(), "");
    let excluded_nic = Nic {
        unused_reason: Some("network.ports.except has driver e1000".into()),
        ..Nic::default()
    };

    for (nics, wanted) in [
        (vec![], "there is no physical Ethernet port"),
        (
            vec![excluded_nic],
            "(network.ports.except has driver e1000); add one to network.ports.also in site.toml",
        ),
    ] {
        let facts = ServerFacts {
            nics,
            ..ServerFacts::default()
        };
        let applied = preinstall::apply(
            &system,
            &source,
            &facts,
            &mut console,
            &decision,
            &options,
            None,
        );
        let error = applied.expect_err(wanted);
        assert_eq!(ErrorClass::of(&error), ErrorClass::Refused, "{error:#}");
        assert!(error.to_string().contains(wanted), "{error:#}");
    }
    assert_eq!(machine.fingerprints(), before);
    assert!(!options.answers.exists());
}

#[test]
fn only_a_finished_installation_needs_cias_reinstall() {
    needs_root!();
    for (marker, wanted) in [
        (
            format!("cias-installed-{BUILD}"),
            "the finished installation of this very build",
        ),
        (
            "cias-installed-ffff".to_owned(),
            "the finished installation of the build ffff of the site \"elsewhere\"",
        ),
    ] {
        let mut machine = installer("");
        machine.add("eda", 4 * GIB, |file| put_table(file, PARTITION));
        put_boot_partition(&machine, "eda", &marker);
        assert_refused(&machine, wanted);

        fs::write(
            machine.root().join("proc/cmdline"),
            "cias.reinstall cias.countdown=0",
        )
        .unwrap();
        preinstall(&machine, machine.root()).unwrap();
    }

    let mut unfinished = installer("");
    unfinished.add("eda", 4 * GIB, |file| put_table(file, PARTITION));
    put_boot_partition(&unfinished, "eda", "vmlinuz");
    preinstall(&unfinished, unfinished.root()).unwrap();
}

#[test]
fn an_installation_on_another_disk_is_listed_and_refused_if_it_is_of_this_build() {
    needs_root!();
    for (marker, stops) in [
        ("cias-installed-ffff".to_owned(), false),
        (format!("cias-installed-{BUILD}"), true),
    ] {
        let mut machine = installer("[install.disk]\npath = \"/dev/eda\"\n");
        machine.add("eda", 4 * GIB, |_| ());
        machine.add("edb", 4 * GIB, |file| put_table(file, PARTITION));
        put_boot_partition(&machine, "edb", &marker);
        if stops {
            assert_refused(
                &machine,
                "/dev/edb carries the finished installation of this very build",
            );
            assert_refused(
                &machine,
                "; or name another disk as install.disk in the site file",
            );
            assert_refused(
                &machine,
                "Seen:\n  /dev/eda, 4.2 GB: chosen\n  /dev/edb, 4.2 GB: refused, install.disk.path wants /dev/eda; carries the",
            );
            continue;
        }
        let other = machine.fingerprint("edb");
        let decision = preinstall::decide(
            &machine.system(),
            &machine.source(),
            &HardwareId::default(),
            &options(&machine),
        )
        .unwrap();
        let line = decision
            .table
            .iter()
            .find(|line| line.contains("/dev/edb"))
            .unwrap();
        assert!(
            line.ends_with(
                "carries the finished installation of the build ffff of the site \"elsewhere\""
            ),
            "{line}"
        );

        preinstall(&machine, machine.root()).unwrap();
        assert_eq!(machine.fingerprint("edb"), other);
    }
}

#[test]
fn a_disk_that_is_open_exclusively_is_refused() {
    needs_root!();
    let mut machine = installer(&named("eda"));
    machine.add("eda", 4 * GIB, |file| put(file, 0, b"data"));
    let exclusive = nix::fcntl::OFlag::O_EXCL.bits();
    let claim = File::options()
        .read(true)
        .custom_flags(exclusive)
        .open(machine.device("eda"))
        .unwrap();
    assert_refused(&machine, "can't be had for this installation alone");
    drop(claim);
    preinstall(&machine, machine.root()).unwrap();
}

#[test]
fn a_disk_that_another_process_writes_to_is_refused_and_one_that_it_reads_is_not() {
    needs_root!();
    let mut machine = installer("");
    machine.add("eda", 4 * GIB, |file| put_table(file, PARTITION));
    let partition = machine.add_partition("eda", PARTITION);
    for (redirection, device, writes) in [
        ("<>", machine.device("eda"), true),
        ("<>", &partition, true),
        ("<", machine.device("eda"), false),
    ] {
        // The check ignores our direct children, so a grandchild opens the device.
        let script = format!("sh -c 'exec 3{redirection}{device}; echo $$; read line'; true");
        let input = Stdio::piped();
        let output = Stdio::piped();
        let mut other = Command::new("sh")
            .args(["-c", &script])
            .stdin(input)
            .stdout(output)
            .spawn()
            .unwrap();
        let mut pid = String::new();
        BufReader::new(other.stdout.take().unwrap())
            .read_line(&mut pid)
            .unwrap();
        let entry = machine.root().join("proc").join(pid.trim());
        std::os::unix::fs::symlink(Path::new("/proc").join(pid.trim()), &entry).unwrap();
        if writes {
            assert_refused(
                &machine,
                &format!(
                    "can't be had for this installation alone (sh (process {}) writes to it)",
                    pid.trim()
                ),
            );
        } else {
            preinstall(&machine, machine.root()).unwrap();
        }
        fs::remove_file(entry).unwrap();
        drop(other.stdin.take());
        other.wait().unwrap();
    }
}

#[test]
fn a_disk_with_a_read_only_partition_is_not_cleared() {
    needs_root!();
    let mut machine = installer("");
    machine.add("eda", 4 * GIB, |file| put_table(file, PARTITION));
    let partition = machine.add_partition("eda", PARTITION);
    installer::tool("blockdev", &["--setro", &partition]);
    assert_refused(&machine, "/dev/eda, 4.2 GB: refused, it is read-only");
}

#[test]
fn a_key_press_during_the_countdown_cancels_the_installation() {
    needs_root!();
    let mut machine = installer(&named("eda"));
    machine.add("eda", 4 * GIB, |file| put(file, 0, b"data"));
    fs::write(
        machine.root().join("proc/cmdline"),
        "cias.auto cias.countdown=60",
    )
    .unwrap();
    let pty = crate::support::terminal::open_pty();
    let terminal = nix::unistd::ttyname(&pty.slave).unwrap();
    let dir = machine.root().join("terminals");
    fs::create_dir(&dir).unwrap();
    std::os::unix::fs::symlink(terminal, dir.join("tty0")).unwrap();
    let before = machine.fingerprints();
    let error = std::thread::scope(|scope| {
        let running = scope.spawn(|| preinstall(&machine, &dir).unwrap_err());
        let mut shown = String::new();
        while !shown.contains("Erasing /dev/eda in") {
            let mut bytes = [0; 4096];
            let count = nix::unistd::read(&pty.master, &mut bytes).unwrap();
            shown.push_str(&String::from_utf8_lossy(&bytes[..count]));
        }
        assert!(
            shown.contains("ALL DATA ON /dev/eda, 4.2 GB IS LOST"),
            "{shown}"
        );
        assert!(shown.contains("It holds unknown data, 4.2 GB."), "{shown}");

        nix::unistd::write(&pty.master, b" ").unwrap();
        running.join().unwrap()
    });
    assert_eq!(ErrorClass::of(&error), ErrorClass::Interrupted);
    assert_eq!(machine.fingerprints(), before);
    assert!(!options(&machine).answers.exists());
}
