//! The installer's media check accepts a built ISO, and refuses one on which a file differs.

use std::fs;
use std::io::copy;

use cias_builder::formats::iso9660::EntryKind;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use cias_machine::install::preinstall::media_check::verify;
use cias_site::region;

use crate::bench::{TestBench, read};

#[test]
fn whatever_the_installer_starts_or_installs_is_compared_before_a_disk_is_touched() {
    let bench = TestBench::new();
    let image = bench.built();
    let root = Sysroot::new(bench.path().join("mounted"));
    for entry in image
        .entries()
        .filter(|entry| entry.kind == EntryKind::File)
    {
        let path = root.path(&entry.path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        copy(
            &mut image.reader(entry).unwrap(),
            &mut fs::File::create(path).unwrap(),
        )
        .unwrap();
    }

    let payload = region::decode(&read(&image, region::REGION_PATH)).unwrap();
    let mut percentages = Vec::new();
    let count = verify(&root, &payload, |percent| percentages.push(percent)).unwrap();
    assert!(
        count > 20 && percentages.last() == Some(&100),
        "{count} files, {percentages:?}"
    );

    for path in [
        "/cias/cias-firstboot",
        "/cias/perl/Gtk3.pm",
        "/cias/manifest.json",
        "/etc/network/interfaces",
        "/proxmox/pve-base.tar",
        "/proxmox/packages/pve-manager_3.2-1_amd64.deb",
        // Stored compressed, so the installer sees other bytes than the ISO has.
        "/usr/bin/proxinstall",
        "/sbin/unconfigured.sh",
    ] {
        let bytes = fs::read(root.path(path)).unwrap();
        let mut changed = bytes.clone();
        changed[bytes.len() / 2] ^= 1;
        fs::write(root.path(path), changed).unwrap();
        let error = verify(&root, &payload, |_| ()).expect_err(path);
        assert_eq!(ErrorClass::of(&error), ErrorClass::Refused);
        assert!(
            error
                .to_string()
                .starts_with(&format!("{path} on the medium ")),
            "{error}"
        );
        fs::write(root.path(path), bytes).unwrap();
    }
}
