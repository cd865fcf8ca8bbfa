//! The builder on Fedora, RHEL and SUSE.
//!
//! Stand-in: Debian's programs and files, moved to the names and paths of those distributions in a
//! mount namespace.

use cias_host::needs_root;

use crate::bench::TestBench;
use crate::build::leftovers::in_namespace;
use crate::mirror_bench::assert_success;
use crate::program;

#[test]
fn grub_is_found_under_the_names_and_paths_of_suse() {
    needs_root!();
    let bench = TestBench::new();
    assert_success(&bench.build("debian.iso", &[]));

    // Through a link, GRUB would report another name with its version, which the ISO records.
    let wrapper = b"#!/bin/sh\nexec /usr/bin/grub-mkimage \"$@\"\n";
    program::write(&bench.path().join("bin/grub2-mkimage"), wrapper);
    in_namespace(
        &bench,
        "ln -s /usr/bin/xorriso bin\n\
         mount -t tmpfs none /usr/share\nmkdir /usr/share/grub2\n\
         cp -r /usr/lib/grub/i386-pc /usr/share/grub2\nmount -t tmpfs none /usr/lib/grub\n\
         PATH=$PWD/bin\nbuilder --out suse.iso\n",
    );

    assert_success(&bench.run(&["inspect", "--verify", "suse.iso"]));
    assert!(bench.bytes("suse.iso") == bench.bytes("debian.iso"));
}

#[test]
fn an_error_names_the_packages_of_the_hosts_distribution() {
    needs_root!();
    let bench = TestBench::new();

    for (os_release, command) in [
        (
            "ID=ubuntu",
            "apt-get install xorriso grub-common grub-pc-bin",
        ),
        (
            "ID=fedora",
            "dnf install xorriso grub2-tools grub2-pc-modules",
        ),
        (
            "ID=rhel",
            "dnf install xorriso grub2-tools grub2-pc-modules",
        ),
        ("ID=sles", "zypper install xorriso grub2 grub2-i386-pc"),
    ] {
        let printed = in_namespace(
            &bench,
            &format!(
                "echo {os_release} >os-release\nmount --bind os-release /etc/os-release\n\
                 mount -t tmpfs none /usr/lib/grub\nPATH=/nowhere\n\
                 builder --out out.iso 2>&1 || echo code $?\n"
            ),
        );

        assert!(
            printed.ends_with(&format!("`{command}`\ncode 4\n")),
            "{printed}"
        );
    }
}
