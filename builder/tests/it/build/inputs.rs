//! The forms in which users give an ISO and its checksum.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::process::Command;

use cias_builder::formats::iso9660::{EntryKind, IsoImage};
use cias_host::{needs_program, needs_root};
use serde_json::Value;

use super::leftovers::in_namespace;
use crate::bench::{ARGS, TestBench, assert_refused};

#[test]
fn a_checksum_is_accepted_as_sha256sum_prints_it_and_anything_else_is_refused() {
    let bench = TestBench::new();
    let checksum = cias_builder::io::copy::hash_bytes(&bench.bytes("in.iso"));
    for given in [
        format!("{checksum}  in.iso"),
        checksum.to_uppercase(),
        format!("SHA256 (in.iso) = {checksum}\n"),
    ] {
        let output = bench.build("out.iso", &["--force", "--sha256", &given]);
        assert!(
            output.status.success(),
            "{given}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        assert_eq!(
            bench
                .run(&["inspect", "--sha256", &given, "in.iso"])
                .status
                .code(),
            Some(0),
            "{given}"
        );
    }

    fs::remove_file(bench.path().join("out.iso")).unwrap();
    let before = bench.names();
    for (given, wanted) in [
        ("", "found nothing, as of a variable that is not set"),
        (&checksum[..32], "as of an MD5"),
    ] {
        assert_refused(
            &bench,
            &bench.build("out.iso", &["--sha256", given]),
            2,
            wanted,
            &before,
        );
        assert_refused(
            &bench,
            &bench.run(&["inspect", "--sha256", given, "in.iso"]),
            2,
            wanted,
            &before,
        );
    }
}

#[test]
fn a_pipe_or_a_directory_as_input_is_refused_with_a_message() {
    let bench = TestBench::new();
    for name in ["in.iso", "cias-firstboot"] {
        let bytes = bench.bytes(name);
        fs::remove_file(bench.path().join(name)).unwrap();
        assert!(
            Command::new("mkfifo")
                .arg(bench.path().join(name))
                .status()
                .unwrap()
                .success()
        );

        let before = bench.names();
        assert_refused(
            &bench,
            &bench.build("out.iso", &[]),
            3,
            &format!("{name} is "),
            &before,
        );
        fs::remove_file(bench.path().join(name)).unwrap();
        fs::write(bench.path().join(name), bytes).unwrap();
    }

    for (input, wanted) in [
        ("tree", "tree is a directory: name an ISO image"),
        ("/dev/null", "neither a file nor a drive"),
    ] {
        let before = bench.names();
        assert_refused(&bench, &bench.run(&["inspect", input]), 3, wanted, &before);
        assert_refused(
            &bench,
            &bench.run(&["inspect", "--verify", input]),
            3,
            wanted,
            &before,
        );
    }
}

#[test]
fn an_iso_can_be_read_from_a_drive() {
    needs_root!();
    let bench = TestBench::new();
    bench.built();
    let builder = env!("CARGO_BIN_EXE_cias-builder");

    // A USB drive is larger than the ISO on it.
    let text = in_namespace(
        &bench,
        &format!(
            "cp in.iso usb.img\ntruncate -s 100M usb.img\n\
             for file in in.iso usb.img; do\ndrive=$(losetup --find --show --read-only $file)\n\
             trap 'losetup --detach \"$drive\"' EXIT\n\
             sum=$({builder} inspect --json \"$drive\" | grep -m 1 -oP '\"sha256\": \"\\K\\w+')\n\
             {builder} inspect --sha256 $sum \"$drive\" | tail -n 1\n\
             {builder} build --iso \"$drive\" --sha256 $sum --site site.toml --firstboot cias-firstboot --without=keepalived --out $file.made >report\n\
             {builder} inspect --verify $file.made >report && echo intact\n\
             losetup --detach \"$drive\"\ntrap - EXIT\ndone\ncmp out.iso in.iso.made && echo same\n"
        ),
    );
    assert_eq!(text, "usable\nintact\nusable\nintact\nsame\n");
}

#[test]
fn file_names_on_an_iso_cannot_forge_lines_or_control_a_terminal() {
    let bench = TestBench::new();
    let tree = bench.path().join("tree");
    let menu = crate::common::ISOLINUX_CFG.replace("label debug", "label \u{1b}[2Jdebug");
    crate::common::put(&tree, "boot/isolinux/isolinux.cfg", 0o644, menu.as_bytes());
    let named = |dir: &str| {
        crate::common::put(&bench.path().join(dir), "a\nerror: b\u{1b}[2J", 0o644, b"x");
        fs::remove_file(bench.path().join("in.iso")).unwrap();
        crate::common::master(bench.path(), &bench.path().join(dir));
        let inspected = bench.run(&["inspect", "in.iso"]);
        let built = bench.build("out.iso", &[]);
        let text = [
            inspected.stdout,
            inspected.stderr,
            built.stdout,
            built.stderr,
        ]
        .concat();
        let text = String::from_utf8(text).unwrap();
        assert!(
            !text.contains(|c: char| c.is_control() && c != '\n') && !text.contains("\nerror: b"),
            "{text}"
        );
        text
    };

    assert!(named("tree").contains("\\u{1b}[2Jdebug"));
    // For an ISO that is not Proxmox's, the message lists the names at its root.
    assert!(named("other").contains("error: b"));
}

#[test]
fn file_names_that_are_not_utf_8_are_distinguished() {
    let bench = TestBench::new();
    let tree = bench.path().join("tree");
    // "Köln" and "Kæln" in Latin-1, and the lossy form of both.
    let names = [&b"K\xf6ln"[..], b"K\xe6ln", "K\u{fffd}ln".as_bytes()];

    for name in names {
        fs::write(tree.join(OsStr::from_bytes(name)), name.repeat(1000)).unwrap();
    }

    fs::remove_file(bench.path().join("in.iso")).unwrap();
    crate::common::master(bench.path(), &tree);
    let before = fs::read(bench.path().join("in.iso")).unwrap();
    bench.built();
    assert_eq!(
        bench.run(&["inspect", "--verify", "out.iso"]).status.code(),
        Some(0)
    );

    for name in names {
        let content = name.repeat(1000);
        let at = before
            .windows(content.len())
            .position(|window| window == content)
            .unwrap();
        let file = fs::File::options()
            .write(true)
            .open(bench.path().join("out.iso"))
            .unwrap();
        file.write_all_at(b"x", at as u64).unwrap();
        let found = bench.run(&["inspect", "--verify", "out.iso"]);
        let text = String::from_utf8(found.stderr).unwrap();

        assert!(
            found.status.code() == Some(3) && text.matches("was changed after").count() == 1,
            "{text}"
        );
        file.write_all_at(&content[..1], at as u64).unwrap();
    }
}

/// NTFS has no file modes, and renames an open file instead of removing it.
#[test]
fn a_drive_without_file_modes_gets_a_site_only_if_it_is_mounted_for_one_user() {
    needs_root!();
    needs_program!("mkntfs");
    needs_program!("ntfs-3g");
    let bench = TestBench::new();
    let builder = env!("CARGO_BIN_EXE_cias-builder");
    let text = in_namespace(
        &bench,
        &format!(
            "mkdir usb\ntruncate -s 60M usb.img\nmkntfs -F -Q usb.img >report 2>&1\n\
             ntfs-3g -o umask=077 usb.img usb\ntrap 'umount usb' EXIT\n\
             builder --out usb/out.iso >report 2>&1\numount usb\nntfs-3g usb.img usb\n\
             builder --out usb/other.iso 2>&1 || echo $?\n\
             {builder} customize usb/out.iso --site site.toml 2>&1 || echo $?\nls -A usb\n"
        ),
    );

    for name in ["out.iso", "other.iso"] {
        let refusal =
            format!("error: usb/{name}: it holds secrets, and others could read it: FUSE");
        assert!(text.contains(&refusal), "{text}");
    }
    assert_eq!(text.matches("(umask=077)\n5\n").count(), 2, "{text}");
    assert!(text.ends_with("\n5\nout.iso\n"), "{text}");
}

#[test]
fn errors_are_json_with_the_json_option() {
    let bench = TestBench::new();
    for (args, class, code) in [
        (
            &[
                "build",
                "--json",
                "--firstboot",
                "cias-firstboot",
                "--iso",
                "none.iso",
                "--site",
                "site.toml",
                "--out",
                "out.iso",
            ][..],
            "bad-input",
            3,
        ),
        (&["build", "--json", "--iso", "in.iso"], "usage", 2),
        (&["inspect", "--json", "none.iso"], "bad-input", 3),
        (
            &[&ARGS[..], &["--out", "site.toml", "--json"]].concat(),
            "refused",
            5,
        ),
    ] {
        let output = bench.run(args);
        assert_eq!(output.status.code(), Some(code), "{args:?}");
        let printed: Value = serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|error| panic!("{args:?}: {error}"));
        assert_eq!(
            (&printed["error"]["class"], &printed["error"]["code"]),
            (&class.into(), &code.into()),
            "{printed}"
        );

        let message = printed["error"]["message"].as_str().unwrap();
        assert!(
            message.len() > 10 && !message.contains("error: "),
            "{message}"
        );
    }

    // A control character is escaped for the terminal, but JSON has its own escapes.
    let output = bench.run(&["inspect", "--json", "no\u{7}ne.iso"]);
    let printed: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(
        printed["error"]["message"]
            .as_str()
            .unwrap()
            .contains("no\u{7}ne.iso"),
        "{printed}"
    );
    assert!(String::from_utf8_lossy(&output.stderr).contains("no\\u{7}ne.iso"));

    // A report stays the only JSON document, even if an error follows it.
    fs::write(bench.path().join("tree/usr/bin/proxinstall"), "").unwrap();
    fs::remove_file(bench.path().join("in.iso")).unwrap();
    crate::common::master(bench.path(), &bench.path().join("tree"));
    let output = bench.run(&["inspect", "--json", "in.iso"]);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(
        (output.status.code(), &report["usable"]),
        (Some(3), &false.into())
    );
}

#[test]
fn verify_reports_the_number_of_stock_files() {
    let bench = TestBench::new();
    bench.built();
    let source = IsoImage::open(&bench.path().join("in.iso")).unwrap();
    let files = source
        .entries()
        .filter(|entry| entry.kind == EntryKind::File)
        .count();
    let text = String::from_utf8(bench.run(&["inspect", "--verify", "out.iso"]).stdout).unwrap();
    assert!(
        text.contains(&format!(" added to {files} of the stock ISO\n")),
        "{text}"
    );
}
