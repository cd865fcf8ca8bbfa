//! The programs for storages and backup jobs on Proxmox VE 9.

use cias_host::runner::table::ProgramSpec;

pub(super) const ROWS: &[ProgramSpec] = &[
    ProgramSpec {
        program: "ceph",
        package: "ceph-common",
        version: "19.2",
        options: &["ls", "ok-to-stop", "--conf", "--format"],
        values: &[("--format", &["json"])],
        source: "run with Ceph 16.2; `ok-to-stop`: MGR PVE/API2/Ceph.pm, read",
    },
    ProgramSpec {
        program: "pvesh",
        package: "pve-manager",
        version: "9.2",
        options: &[
            "create",
            "delete",
            "set",
            "--all",
            "--compress",
            "--delete",
            "--exclude",
            "--id",
            "--mailto",
            "--mode",
            "--quiet",
            "--schedule",
            "--storage",
            "--vmid",
        ],
        values: &[("--compress", &["0", "zstd"]), ("--mode", &["snapshot"])],
        source: "MGR PVE/API2/Backup.pm, read; `create` was run (facts-pve-9.md 6.4)",
    },
    ProgramSpec {
        program: "pvesm",
        package: "libpve-storage-perl",
        version: "9.1",
        options: &[
            "add",
            "free",
            "set",
            "status",
            "-content",
            "-disable",
            "-export",
            "-is_mountpoint",
            "-path",
            "-prune-backups",
            "-server",
            "-shared",
        ],
        values: &[("-prune-backups", &["keep-last"])],
        source: "run (facts-pve-9.md 6.4); `free` was read",
    },
];
