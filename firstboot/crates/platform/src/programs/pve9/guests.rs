//! The programs of Proxmox VE 9 for guests and ha-manager.

use cias_host::runner::table::ProgramSpec;

/// Sorted by name.
pub(super) const ROWS: &[ProgramSpec] = &[
    ProgramSpec {
        program: "ha-manager",
        package: "pve-ha-manager",
        version: "5.2",
        options: &[
            "add",
            "remove",
            "migrate",
            "crm-command",
            "-comment",
            "-max_restart",
        ],
        values: &[],
        source: "pve-ha-manager src/PVE/CLI/ha_manager.pm, read",
    },
    ProgramSpec {
        program: "lvrename",
        package: "lvm2",
        version: "2.03.31",
        options: &[],
        values: &[],
        source: "lvrename(8)",
    },
    ProgramSpec {
        program: "lvs",
        package: "lvm2",
        version: "2.03.31",
        options: &["--noheadings", "-o"],
        values: &[("-o", &["lv_full_name"])],
        source: "lvs(8)",
    },
    ProgramSpec {
        program: "lxc-stop",
        package: "lxc-pve",
        version: "6.0",
        options: &["-n"],
        values: &[],
        source: "LXC's manual, inferred",
    },
    ProgramSpec {
        program: "pct",
        package: "pve-container",
        version: "6.1",
        options: &[
            "list",
            "start",
            "unlock",
            "shutdown",
            "migrate",
            "restore",
            "-timeout",
            "-forceStop",
            "-storage",
        ],
        values: &[],
        source: "pve-container src/PVE/CLI/pct.pm, inferred",
    },
    ProgramSpec {
        program: "qm",
        package: "qemu-server",
        version: "9.2",
        options: &[
            "list",
            "start",
            "set",
            "unlock",
            "shutdown",
            "migrate",
            "-onboot",
            "-online",
            "-timeout",
            "-forceStop",
            "-with-local-disks",
        ],
        values: &[],
        source: "qemu-server src/PVE/API2/Qemu.pm, read",
    },
];
