//! The lab's stand-ins refuse what the target refuses, and hand over everything else (docs/target.md).

use std::process::Command;

use crate::{drift, program};

/// The exit code of the stand-in `name`, and all that it and the program behind it said. That one says its arguments and ends with 7.
fn ended(name: &str, line: &str) -> (i32, String) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join(name);
    program::write(
        &path,
        std::fs::read_to_string(drift::root().join("ci/lab/standins").join(name)).unwrap(),
    );
    program::write(
        &path.with_extension("real"),
        "#!/bin/sh\necho \"real: $*\"\nexit 7\n",
    );
    let output = Command::new(&path).args(line.split(' ')).output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    (
        output.status.code().unwrap(),
        String::from_utf8(said).unwrap(),
    )
}

#[test]
fn services_know_the_actions_and_exit_codes_of_the_target() {
    for (name, line, code, said) in [
        (
            "service",
            "keepalived status",
            1,
            "Usage: /etc/init.d/keepalived {start|",
        ),
        ("service", "keepalived start", 0, "real: keepalived start\n"),
        (
            "service",
            "keepalived reload",
            0,
            "real: keepalived reload\n",
        ),
        (
            "service",
            "pve-cluster status",
            7,
            "real: pve-cluster status\n",
        ),
        ("pve-manager.init", "status", 1, "Usage: "),
        ("pve-manager.init", "restart", 0, ""),
    ] {
        let found = ended(name, line);
        assert!(
            found.0 == code && found.1.starts_with(said),
            "{name} {line}: {found:?}"
        );
    }
}

#[test]
fn ext3_is_not_mounted_without_its_journal() {
    let refused = "mount: wrong fs type, bad option,";
    for (line, is_refused) in [
        ("-n -t ext3 -o ro,noload,nodev /dev/sda1 /mnt", true),
        ("-o noload -t ext3 /dev/sda1 /mnt", true),
        ("/dev/sda1 /mnt -t ext3 -o ro,noload", true),
        ("-n -t ext4 -o ro,noload /dev/sda1 /mnt", false),
        ("-t ext3 -o noatime /dev/sda1 /data/noload", false),
        ("-t ext3 -o ro,noloadx /dev/sda1 /mnt", false),
        ("-a", false),
    ] {
        let wanted = if is_refused {
            (32, refused.to_owned())
        } else {
            (7, format!("real: {line}\n"))
        };
        let found = ended("mount", line);
        assert!(
            found.0 == wanted.0 && found.1.starts_with(&wanted.1),
            "{line}: {found:?}"
        );
    }
}
