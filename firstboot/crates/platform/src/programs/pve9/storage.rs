//! The programs for storages and backup jobs on Proxmox VE 9.

use cias_host::runner::table::ProgramSpec;

#[rustfmt::skip]
const PVESM_OPTIONS: &[&str] = &[
    "add", "extractconfig", "free", "list", "set", "status", "-blocksize", "-bwlimit",
    "-comstar_hg", "-comstar_tg", "-content", "-content-dirs", "-create-base-path",
    "-create-subdirs", "-data-pool", "-datastore", "-delete", "-disable", "-domain", "-export",
    "-fingerprint", "-format", "-fs-name", "-fuse", "-is_mountpoint", "-iscsiprovider", "-keyring",
    "-krbd", "-lio_tpg", "-max-protected-backups", "-monhost", "-mountpoint", "-namespace",
    "-nocow", "-nodes", "-nowritecache", "-options", "-password", "-path", "-pool", "-port",
    "-portal", "-preallocation", "-prune-backups", "-saferemove", "-saferemove-stepsize",
    "-saferemove_throughput", "-server", "-share", "-shared", "-skip-cert-verification",
    "-smbversion", "-snapshot-as-volume-chain", "-sparse", "-subdir", "-tagged_only", "-target",
    "-thinpool", "-username", "-vgname", "-zfs-base-path",
    // For the type nvmeof (docs/dev/facts-pve-9.md 1.1).
    "-fast-io-fail-tmo", "-portals", "-subsysnqn",
];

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
            "--prune-backups",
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
        options: PVESM_OPTIONS,
        values: &[],
        source: "run (facts-pve-9.md 6.4); `free` was read",
    },
    ProgramSpec {
        program: "pveum",
        package: "libpve-access-control",
        version: "9.1",
        options: &[
            "acl",
            "role",
            "user",
            "--comment",
            "--privs",
            "--privsep",
            "--roles",
            "--users",
        ],
        values: &[],
        source: "run (facts-pve-9.md 6.4)",
    },
];
