//! The programs of Proxmox VE 9 for systemd, the network and the clock.

use cias_host::runner::table::ProgramSpec;

/// Sorted by name.
pub(super) const ROWS: &[ProgramSpec] = &[
    ProgramSpec {
        program: "iptables-legacy-restore",
        package: "iptables",
        version: "1.8.11",
        options: &["--noflush", "--wait"],
        values: &[],
        source: "facts-pve-9.md 6.3; iptables-restore(8)",
    },
    ProgramSpec {
        program: "iptables-legacy-save",
        package: "iptables",
        version: "1.8.11",
        options: &["-t"],
        values: &[("-t", &["filter"])],
        source: "iptables-save(8)",
    },
    ProgramSpec {
        program: "systemctl",
        package: "systemd",
        version: "257",
        options: &[
            "start",
            "stop",
            "restart",
            "try-restart",
            "reload",
            "enable",
            "disable",
            "mask",
            "reset-failed",
            "is-active",
            "is-failed",
            "list-units",
            "--no-block",
            "--state",
            "--type",
            "--plain",
            "--no-legend",
        ],
        values: &[],
        source: "facts-pve-9.md 6.1; systemctl(1)",
    },
    ProgramSpec {
        program: "systemd-run",
        package: "systemd",
        version: "257",
        options: &[
            "--scope",
            "--unit",
            "--quiet",
            "--collect",
            "--expand-environment",
            "--property",
            "--service-type",
        ],
        values: &[],
        source: "systemd-run(1)",
    },
];
