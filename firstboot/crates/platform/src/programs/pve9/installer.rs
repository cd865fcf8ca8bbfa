//! The programs of Proxmox VE 9 for the installer and the disks.

use cias_host::runner::table::ProgramSpec;

/// Sorted by name.
pub(super) const ROWS: &[ProgramSpec] = &[
    ProgramSpec {
        program: "chattr",
        package: "e2fsprogs",
        version: "1.47.2",
        options: &["-i"],
        values: &[],
        source: "e2fsprogs' manual since 1.02, inferred; also with `+i`, which is no option",
    },
    ProgramSpec {
        program: "proxmox-low-level-installer",
        package: "proxmox-installer",
        version: "9.2.7",
        options: &["dump-env", "dump-udev"],
        values: &[],
        source: "INS proxmox-low-level-installer, read (facts-pve-9.md 3.1)",
    },
];
