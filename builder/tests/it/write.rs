//! `cias-builder write` on loop devices, which count as fixed disks and not as USB drives.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use cias_host::needs_root;

use crate::bench::TestBench;
use crate::site_questions::Terminal;

/// A disk size in bytes that is enough for the test ISO.
const DISK_BYTES: u64 = 16 << 20;

/// A file that the kernel shows as a disk.
struct Loop {
    image: PathBuf,
    device: String,
}

impl Loop {
    /// A disk of `size` bytes that are all 7.
    fn new(bench: &TestBench, name: &str, size: u64) -> Self {
        let image = bench.path().join(name);
        fs::write(&image, vec![7; usize::try_from(size).unwrap()]).unwrap();
        Self::of(image, &[])
    }

    fn of(image: PathBuf, options: &[&str]) -> Self {
        let device = run(
            "losetup",
            &[&["--find", "--show"], options, &[image.to_str().unwrap()]].concat(),
        );
        Self {
            image,
            device: device.trim().to_owned(),
        }
    }

    fn bytes(&self) -> Vec<u8> {
        fs::read(&self.image).unwrap()
    }
}

impl Drop for Loop {
    fn drop(&mut self) {
        run("losetup", &["--detach", &self.device]);
    }
}

fn run(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).output().unwrap();
    assert!(
        output.status.success(),
        "{program} {args:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

fn decode(output: &Output) -> (Option<i32>, String, String) {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    (
        output.status.code(),
        text(&output.stdout),
        text(&output.stderr),
    )
}

#[test]
fn an_iso_is_written_and_compared_and_an_old_table_at_the_disks_end_is_erased() {
    needs_root!();
    let bench = TestBench::new();
    bench.built();
    let disk = Loop::new(&bench, "disk", DISK_BYTES);
    let output = bench.run(&[
        "write",
        "out.iso",
        &disk.device,
        "--fixed-disk",
        &disk.device,
        "--yes",
    ]);
    let (code, out, errors) = decode(&output);

    assert_eq!(code, Some(0), "{errors}");
    assert!(
        errors.contains("ALL DATA ON IT IS LOST") && errors.contains("unknown data"),
        "{errors}"
    );
    assert!(
        errors.contains("write: ") && errors.contains("compare: "),
        "no progress: {errors}"
    );
    assert!(out.contains("of out.iso written and compared"), "{out}");

    let bytes = disk.bytes();
    let iso = bench.bytes("out.iso");
    assert!(
        bytes[..iso.len()] == iso,
        "the disk has other bytes than the ISO"
    );
    assert!(
        bytes[bytes.len() - (2 << 20)..]
            .iter()
            .all(|byte| *byte == 0),
        "the end was not cleared"
    );

    // Write again, now over an ISO and with --json.
    let again = [
        "write",
        "--json",
        "out.iso",
        &disk.device,
        "--fixed-disk",
        &disk.device,
        "--yes",
    ];
    let (code, out, errors) = decode(&bench.run(&again));

    assert!(
        code == Some(0) && errors.contains("iso9660 \"PVE\""),
        "{errors}"
    );

    let report: serde_json::Value = serde_json::from_str(&out).unwrap();
    assert_eq!(
        (&report["device"], &report["bytes"]),
        (&disk.device.as_str().into(), &iso.len().into())
    );
    assert_eq!(report["warnings"], serde_json::json!([]));

    // The stock ISO can be written too, with a warning.
    let (code, _, errors) = decode(&bench.run(&[
        "write",
        "in.iso",
        &disk.device,
        "--fixed-disk",
        &disk.device,
        "--yes",
    ]));

    assert!(
        code == Some(0) && errors.contains("installs nothing by itself"),
        "{errors}"
    );
}

#[test]
fn a_disk_that_is_in_use_or_unsuitable_is_refused_and_unchanged() {
    needs_root!();
    let bench = TestBench::new();
    bench.built();
    let disk = Loop::new(&bench, "disk", DISK_BYTES);
    let small = Loop::new(&bench, "small", 1 << 20);
    fs::copy(&disk.image, bench.path().join("locked")).unwrap();
    let locked = Loop::of(bench.path().join("locked"), &["--read-only"]);
    let below = Loop::new(&bench, "below", DISK_BYTES);
    let _above = Loop::of(PathBuf::from(&below.device), &[]);
    let pool = Loop::new(&bench, "pool", DISK_BYTES);
    let label = File::options().write(true).open(&pool.device).unwrap();

    // The magic number and version of an md RAID superblock 1.2.
    label
        .write_all_at(&[0xfc, 0x4e, 0x2b, 0xa9, 1, 0, 0, 0], 4096)
        .unwrap();
    label.sync_all().unwrap();
    drop(label);
    let mounted = Loop::new(&bench, "mounted", DISK_BYTES);
    run("mkfs.ext4", &["-q", "-F", &mounted.device]);
    fs::create_dir(bench.path().join("point")).unwrap();
    let written = Loop::new(&bench, "written", DISK_BYTES);
    let writer = File::options().append(true).open(&written.device).unwrap();
    let mut sleeper = Command::new("sleep")
        .arg("infinity")
        .stdout(writer)
        .spawn()
        .unwrap();

    // The mount is in another namespace, so only the kernel's refusal reveals it.
    let line = format!(
        "mount -r {} point && echo ready && read -r line",
        mounted.device
    );
    let mut elsewhere = Command::new("unshare")
        .args(["--mount", "sh", "-c", &line])
        .current_dir(bench.path())
        .stdin(std::process::Stdio::piped())
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    std::io::Read::read_exact(elsewhere.stdout.as_mut().unwrap(), &mut [0; 6]).unwrap();
    let itself = Loop::of(bench.path().join("out.iso"), &[]);
    let partition = format!("{}p1", disk.device);
    run("addpart", &[&disk.device, "1", "2048", "4096"]);

    let before = [
        &disk, &small, &locked, &below, &pool, &mounted, &written, &itself,
    ]
    .map(Loop::bytes);
    let assert_refused = |device: &str, more: &[&str], code: i32, wanted: &str| {
        let args = [&["write", "out.iso", device], more].concat();
        let (found, _, errors) = decode(&bench.run(&args));
        assert!(
            found == Some(code) && errors.contains(wanted),
            "{args:?}: {found:?}, {errors}"
        );
    };

    assert_refused(
        &disk.device,
        &["--yes"],
        5,
        &format!("`--fixed-disk {}` takes it", disk.device),
    );
    assert_refused(
        &disk.device,
        &["--fixed-disk", &disk.device],
        5,
        "--yes was not given: nothing was written",
    );
    assert_refused(
        &disk.device,
        &["--fixed-disk", &small.device, "--yes"],
        2,
        "names another disk",
    );

    for (device, wanted) in [
        (partition.as_str(), "is a partition"),
        (&small.device, "too small: it has 1048576 bytes"),
        (&locked.device, "read-only"),
        (&below.device, "is built on it"),
        (&pool.device, "a part of something larger (md RAID member)"),
        (&mounted.device, "is in use, perhaps by a container"),
        (&written.device, "sleep (process"),
        (&itself.device, "out.iso is on it"),
    ] {
        assert_refused(device, &["--fixed-disk", device, "--yes"], 5, wanted);
    }

    assert_refused("no-such-disk", &["--yes"], 3, "can't be looked at");
    assert_refused("out.iso", &["--yes"], 3, "is no disk");
    sleeper.kill().unwrap();
    sleeper.wait().unwrap();
    drop(elsewhere.stdin.take());
    elsewhere.wait().unwrap();
    run("delpart", &[&disk.device, "1"]);
    assert_eq!(
        before,
        [
            &disk, &small, &locked, &below, &pool, &mounted, &written, &itself
        ]
        .map(Loop::bytes)
    );
}

#[test]
fn an_image_that_cannot_boot_is_refused() {
    needs_root!();
    let bench = TestBench::new();
    let disk = Loop::new(&bench, "disk", DISK_BYTES);
    let mut plain = bench.bytes("in.iso");
    plain[..512].fill(0);
    fs::write(bench.path().join("plain.iso"), plain).unwrap();

    for (iso, wanted) in [
        ("plain.iso", "has no boot code"),
        ("site.toml", "site.toml"),
        ("none.iso", "none.iso"),
    ] {
        let (code, _, errors) = decode(&bench.run(&[
            "write",
            iso,
            &disk.device,
            "--fixed-disk",
            &disk.device,
            "--yes",
        ]));
        assert!(
            code == Some(3) && errors.contains(wanted),
            "{iso}: {errors}"
        );
    }
    assert!(disk.bytes().iter().all(|byte| *byte == 7));
}

#[test]
fn the_disks_are_listed_and_the_system_disk_is_refused() {
    let bench = TestBench::new();
    let (code, text, errors) = decode(&bench.run(&["write", "in.iso"]));
    assert_eq!(code, Some(0), "{errors}");
    let (_, json, _) = decode(&bench.run(&["write", "--json", "in.iso"]));
    let list: serde_json::Value = serde_json::from_str(&json).unwrap();
    let root = run("findmnt", &["--noheadings", "--output", "SOURCE", "/"]);
    for disk in list["disks"].as_array().unwrap() {
        let path = disk["path"].as_str().unwrap();
        assert!(text.contains(&format!("{path}, ")), "{path} in {text}");
        if root.starts_with(path) {
            assert_eq!(disk["refused"], "the system is on it");
        }
    }
}

#[test]
fn at_a_terminal_only_a_yes_overwrites_the_disk() {
    needs_root!();
    let bench = TestBench::new();
    bench.built();
    let disk = Loop::new(&bench, "disk", DISK_BYTES);
    let line = format!("write out.iso {0} --fixed-disk {0}", disk.device);

    for (answer, wanted) in [
        ("no\r", "code 5"),
        ("\r", "code 5"),
        ("\u{3}", "code 130"),
        ("yes\r", "code 0"),
    ] {
        assert!(
            disk.bytes().iter().all(|byte| *byte == 7),
            "written without a yes"
        );
        let mut terminal = Terminal::of(Path::new(bench.path()), &line);
        terminal.answer("Write out.iso to it? (yes/no) ", answer);
        let shown = terminal.end();
        assert!(shown.contains(wanted), "{answer:?}: {shown}");
    }
    assert!(disk.bytes().starts_with(&bench.bytes("out.iso")));
}

#[test]
fn a_blank_disk_gets_no_warning_of_lost_data_and_equals_the_iso_afterwards() {
    needs_root!();
    let bench = TestBench::new();
    bench.built();

    // The builder measures a drive that is a little larger than the ISO differently from a large one.
    for (name, bytes) in [("small", DISK_BYTES), ("large", 1 << 30)] {
        let image = bench.path().join(name);
        File::create(&image).unwrap().set_len(bytes).unwrap();
        let disk = Loop::of(image, &[]);
        let device = disk.device.as_str();

        let write = ["write", "out.iso", device, "--fixed-disk", device, "--yes"];
        let (code, _, errors) = decode(&bench.run(&write));
        assert_eq!(code, Some(0), "{errors}");
        assert!(
            errors.contains("it looks blank") && !errors.contains("LOST"),
            "{errors}"
        );

        let (code, out, _) = decode(&bench.run(&["diff", "--exit-code", "out.iso", device]));
        assert_eq!((code, out.as_str()), (Some(0), "same\n"), "{name}");

        let (code, out, _) = decode(&bench.run(&["diff", "--exit-code", "in.iso", device]));
        assert!(
            code == Some(1) && out.contains("length of the image"),
            "{out}"
        );
    }
}

#[test]
fn an_iso_of_proxmox_ve_9_is_written_and_the_disk_serves_as_the_iso() {
    needs_root!();
    let bench = TestBench::with_iso(crate::common::pve9::iso);
    bench.built();
    // So large that what follows the image does not count as its padding.
    let image = bench.path().join("disk");
    File::create(&image).unwrap().set_len(128 << 20).unwrap();
    let disk = Loop::of(image, &[]);
    let device = &*disk.device;

    for args in [
        &["write", "out.iso", device, "--fixed-disk", device, "--yes"][..],
        &["diff", "--exit-code", "out.iso", device],
        &["inspect", "--verify", device],
        &["customize", device, "--site", "site.toml"],
        &["reset", device, "--out", "stock.iso"],
    ] {
        let (code, out, errors) = decode(&bench.run(args));
        assert_eq!(code, Some(0), "{args:?}: {out}{errors}");
    }
    assert!(bench.bytes("stock.iso") == bench.bytes("in.iso"));
}
