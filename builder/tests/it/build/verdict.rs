//! `inspect`, `check --iso` and `build` agree on whether an ISO is usable.

use std::fs::{self, File};
use std::io::{Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use cias_builder::formats::iso9660::{BLOCK_BYTES, IsoImage};

use crate::bench::{TestBench, assert_refused};
use crate::common;

/// The offset of a file's first stored byte.
fn offset_of(bench: &TestBench, path: &str) -> u64 {
    let image = IsoImage::open(&bench.path().join("in.iso")).unwrap();
    u64::from(
        image
            .get(path)
            .unwrap_or_else(|| panic!("no {path}"))
            .extents[0]
            .block,
    ) * BLOCK_BYTES
}

fn image(bench: &TestBench) -> File {
    File::options()
        .read(true)
        .write(true)
        .open(bench.path().join("in.iso"))
        .unwrap()
}

/// Rebuilds `in.iso` after `change` to its files.
fn remastered(bench: &TestBench, change: impl Fn(&Path)) {
    let tree = bench.path().join("tree");
    change(&tree);
    fs::remove_file(bench.path().join("in.iso")).unwrap();
    common::master(bench.path(), &tree);
}

/// Makes the ISO unusable.
type Spoil = fn(&TestBench);

/// Rebuilds `in.iso` with these bytes at `path`.
fn replaced(bench: &TestBench, path: &str, bytes: &[u8]) {
    remastered(bench, |tree| common::put(tree, path, 0o755, bytes));
}

/// Rebuilds `in.iso` without the file at `path`.
fn without(bench: &TestBench, path: &str) {
    remastered(bench, |tree| fs::remove_file(tree.join(path)).unwrap());
}

#[test]
fn an_unusable_iso_is_refused_by_every_command_for_the_same_reason() {
    let cases: [(&str, Spoil); 9] = [
        ("cias-firstboot needs pve-manager", |bench| {
            without(bench, "proxmox/packages/pve-manager_3.2-1_amd64.deb");
        }),
        (
            "/boot/isolinux/isolinux.bin does not know its own place",
            |bench| {
                let loader = offset_of(bench, "/boot/isolinux/isolinux.bin");
                image(bench).write_all_at(&[0; 56], loader + 8).unwrap();
            },
        ),
        ("found no /proxmox/country.dat", |bench| {
            without(bench, "proxmox/country.dat");
        }),
        ("/usr/bin/proxinstall is empty", |bench| {
            replaced(bench, "usr/bin/proxinstall", b"");
        }),
        ("/sbin/unconfigured.sh is empty", |bench| {
            replaced(bench, "sbin/unconfigured.sh", b"");
        }),
        (
            "/usr/bin/perl is not on the image, or it is empty",
            |bench| replaced(bench, "usr/bin/perl", b""),
        ),
        ("is no installer of Proxmox's", |bench| {
            replaced(bench, "usr/bin/proxinstall", b"#!/bin/sh\n");
        }),
        (
            "a copy of a whole USB drive or disk; cut the image out with `dd if=in.iso ",
            |bench| {
                // The drive's earlier content follows the ISO.
                let mut file = image(bench);
                file.seek(SeekFrom::End(70 << 20)).unwrap();
                file.write_all(b"x").unwrap();
            },
        ),
        (
            "a copy of a whole USB drive or disk, and no partition of it holds an ISO image",
            |bench| {
                let mut table = vec![0; 1 << 20];
                (table[450], table[455], table[459]) = (0x83, 8, 8);
                table[510..512].copy_from_slice(&[0x55, 0xaa]);
                fs::write(bench.path().join("in.iso"), table).unwrap();
            },
        ),
    ];

    for (wanted, spoil) in cases {
        let bench = TestBench::new();
        spoil(&bench);
        let before = bench.names();
        assert_refused(&bench, &bench.build("out.iso", &[]), 3, wanted, &before);
        assert_refused(
            &bench,
            &bench.run(&["check", "site.toml", "--iso", "in.iso"]),
            3,
            wanted,
            &before,
        );

        let inspected = bench.run(&["inspect", "in.iso"]);
        let text = [inspected.stdout, inspected.stderr]
            .map(|text| String::from_utf8(text).unwrap())
            .concat();
        assert_eq!(inspected.status.code(), Some(3), "{text}");
        assert!(text.contains(wanted), "wanted {wanted:?} in {text}");
    }
}

#[test]
fn the_suggested_command_extracts_the_iso_from_a_copy_of_a_usb_drive() {
    let bench = TestBench::new();
    let source = bench.bytes("in.iso");
    fs::write(
        bench.path().join("it's a drive.img"),
        [&source[..], &vec![7; 66 << 20]].concat(),
    )
    .unwrap();
    let output = bench.run(&["inspect", "it's a drive.img"]);
    let error = String::from_utf8(output.stderr).unwrap();
    let command = error
        .split('`')
        .nth(1)
        .unwrap_or_else(|| panic!("no command in {error}"));
    let cut = std::process::Command::new("sh")
        .args(["-c", command])
        .current_dir(bench.path())
        .output()
        .unwrap();

    assert!(
        cut.status.success(),
        "{command}: {}",
        String::from_utf8_lossy(&cut.stderr)
    );

    // Only trailing padding, which no table records, may be missing.
    assert!(source.starts_with(&bench.bytes("proxmox.iso")), "{command}");
    common::publish_checksum(&bench.path().join("proxmox.iso"));
    assert_eq!(
        bench.run(&["inspect", "proxmox.iso"]).status.code(),
        Some(0)
    );
}

#[test]
fn a_built_iso_can_replace_the_stock_iso_as_input_unless_it_was_changed() {
    let bench = TestBench::new();
    bench.built();
    let made = bench.bytes("out.iso");
    fs::rename(bench.path().join("out.iso"), bench.path().join("in.iso")).unwrap();
    assert_eq!(bench.run(&["inspect", "in.iso"]).status.code(), Some(0));
    assert_eq!(
        bench
            .run(&["check", "site.toml", "--iso", "in.iso"])
            .status
            .code(),
        Some(0)
    );

    bench.built();
    assert!(
        bench.bytes("out.iso") == made,
        "the result differs from a build from the stock ISO"
    );

    // With one stock byte changed, the stock ISO can no longer be recovered.
    let at = offset_of(&bench, "/usr/share/large") + 200;
    let byte = made[usize::try_from(at).unwrap()];
    image(&bench).write_all_at(&[byte ^ 1], at).unwrap();
    fs::remove_file(bench.path().join("out.iso")).unwrap();
    let before = bench.names();
    assert_refused(
        &bench,
        &bench.build("out.iso", &[]),
        3,
        "in.iso was changed after it was built",
        &before,
    );
}
