//! The programs with which Proxmox VE 9 is updated.

use cias_host::runner::table::ProgramSpec;

/// Sorted by name.
pub(super) const ROWS: &[ProgramSpec] = &[
    ProgramSpec {
        program: "apt-get",
        package: "apt",
        version: "3.0.3",
        options: &[
            "update",
            "full-upgrade",
            "install",
            "--no-remove",
            "--error-on",
            "--simulate",
            "--download-only",
            "--fix-broken",
            "--yes",
            "-o",
        ],
        values: &[],
        source: "apt-get(8)",
    },
    ProgramSpec {
        program: "setsid",
        package: "util-linux",
        version: "2.41",
        options: &["--wait"],
        values: &[],
        source: "setsid(1)",
    },
    ProgramSpec {
        program: "sh",
        package: "dash",
        version: "0.5.12",
        options: &["-c"],
        values: &[],
        source: "dash(1)",
    },
];
