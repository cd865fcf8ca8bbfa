//! A stand-in for Proxmox VE on nodes in namespaces. `/etc/pve` has directories that all nodes
//! share, also when they are cut off, and the lab says who is online.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Context, Result};
use cias_host::files;

use crate::backends::container::WATCHDOG_SCRIPT;
use crate::base::write_file;

/// `qm` and the other programs of the lab's images, as `ci/build standins` makes them.
const STANDINS_PROGRAM: &str = "target/x86_64-unknown-linux-musl/release/pve-standins";

const STORAGE_CFG: &str = "dir: local\n\tpath /var/lib/vz\n\tcontent images\n\ndir: a_mfs\n\tpath /mnt/mfs/a\n\tshared\n\tcontent images,backup\n";

/// Stubs for programs that must not affect the host, or that have no server to talk to here.
const STUB_SCRIPTS: [(&str, &str); 6] = [
    ("sendmail", "cat >>/var/log/mails"),
    ("reboot", ": >/run/reset"),
    ("modprobe", "exit 1"),
    ("pvecm", "[ \"$*\" = 'expected 1' ] && : >/run/expects-one"),
    // The only command here reads paths, and prints those that the other node has.
    (
        "ssh",
        "while [ $# -gt 2 ]; do shift; done; other=/mnt/all/${1#root@}\n\
         sed \"s,^,$other,\" | sh -c \"$2\" | sed \"s,$other,,\"",
    ),
    (
        "rsync",
        "to=${3#root@}; cp --parents \"$2\" \"/mnt/all/${to%:/}\"",
    ),
];

/// Installs the stand-in in the `directory` of a node, which sees that directory's parent as
/// `/mnt/all`.
pub(crate) fn install(directory: &Path, name: &str, address: &str) -> Result<()> {
    let guest_configs = format!("../pve/nodes/{name}/qemu-server");
    for path in [
        &guest_configs,
        "etc/pve/nodes",
        "etc/pve/priv",
        "mnt/all",
        "var/lib/vz/dump",
    ] {
        fs::create_dir_all(directory.join(path))?;
    }
    symlink(format!("nodes/{name}"), directory.join("etc/pve/local"))?;
    symlink(directory, directory.join("..").join(address))?;
    write_file(directory, "/etc/pve/storage.cfg", 0o644, STORAGE_CFG)?;
    write_file(directory, "/var/lib/pve-cluster/config.db", 0o600, "")?;

    // The file that is there may be a link to a program of this machine.
    let clear_program = |name: &str| {
        files::remove(&directory.join("usr/sbin").join(name)).map(|()| format!("usr/sbin/{name}"))
    };
    write_file(
        directory,
        &clear_program("watchdog")?,
        0o755,
        WATCHDOG_SCRIPT,
    )?;
    for (name, line) in STUB_SCRIPTS {
        write_file(
            directory,
            &clear_program(name)?,
            0o755,
            format!("#!/bin/sh\n# A stand-in for {name}.\n{line}\n"),
        )?;
    }

    let standins = fs::canonicalize(STANDINS_PROGRAM)
        .with_context(|| format!("finding {STANDINS_PROGRAM}: run `ci/build standins`"))?;
    for name in ["qm", "qmrestore", "vma"] {
        symlink(&standins, directory.join(clear_program(name)?))?;
    }
    Ok(())
}
