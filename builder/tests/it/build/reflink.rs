//! On a file system with reflinks the build gives the same ISO, and still detects a wrong checksum.

use std::fs;
use std::process::Command;

use cias_host::{needs, needs_program, needs_root};

use super::leftovers::in_namespace;
use crate::bench::TestBench;

/// Whether btrfs is in the running kernel, or is a module that `mount` will load.
fn kernel_has_btrfs() -> bool {
    let is_loaded = fs::read_to_string("/proc/filesystems")
        .unwrap()
        .contains("\tbtrfs\n");
    is_loaded
        || Command::new("modprobe")
            .args(["--dry-run", "--quiet", "btrfs"])
            .status()
            .is_ok_and(|status| status.success())
}

#[test]
fn a_reflinked_copy_gives_the_same_iso_and_a_wrong_checksum_leaves_nothing() {
    needs_root!();
    needs_program!("mkfs.btrfs");
    needs!(kernel_has_btrfs(), "needs a kernel with btrfs");
    let bench = TestBench::new();
    bench.built();
    let right = cias_builder::io::copy::hash_bytes(&bench.bytes("in.iso"));
    let wrong = format!(
        "{}{}",
        if right.starts_with('0') { "1" } else { "0" },
        &right[1..]
    );
    let text = in_namespace(
        &bench,
        &format!(
            "truncate -s 256M disk.img\nmkfs.btrfs -q disk.img >/dev/null\nmkdir disk\nmount -o loop disk.img disk\n\
             cp in.iso SHA256SUMS site.toml cias-firstboot disk\ncd disk\nsync\ncode=0\n\
             builder --out out.iso --sha256 {wrong} 2>errors || code=$?\n\
             echo $code\ntail -n 1 errors\nrm errors\nLC_ALL=C ls -A\n\
             builder --out known.iso --sha256 {} >/dev/null 2>&1\nbuilder --out unknown.iso >/dev/null 2>&1\n\
             sync\nfor made in known unknown; do\ncmp $made.iso ../out.iso\n\
             filefrag -v $made.iso | grep -c shared | sed 's/^[1-9].*/shared/'\ndone\n",
            right.to_uppercase()
        ),
    );
    let refusal =
        format!("error: in.iso has the SHA-256 {right}, wanted {wrong}; get the image again");

    assert_eq!(
        text,
        format!("3\n{refusal}\nSHA256SUMS\ncias-firstboot\nin.iso\nsite.toml\nshared\nshared\n")
    );
}
