//! The specifications of the programs of Proxmox VE.

use cias_host::runner::table::ProgramSpec;

pub(super) const CREATE_PMXCFS_DB: ProgramSpec = ProgramSpec {
    program: "create_pmxcfs_db",
    package: "pve-cluster",
    version: "3.0-12",
    options: &[],
    values: &[],
    source: "PC data/src/create_pmxcfs_db.c, read",
};

pub(super) const PVECM: ProgramSpec = ProgramSpec {
    program: "pvecm",
    package: "pve-cluster",
    version: "3.0",
    options: &["create", "add", "updatecerts", "delnode", "expected"],
    values: &[],
    source: "PC data/PVE/pvecm, read (facts.md 16)",
};

pub(super) const PVECTL: ProgramSpec = ProgramSpec {
    program: "pvectl",
    package: "pve-manager",
    version: "3.2",
    options: &[
        "list",
        "start",
        "shutdown",
        "migrate",
        "-timeout",
        "-forceStop",
    ],
    values: &[],
    source: "PM bin/pvectl, read (facts.md 8)",
};

#[rustfmt::skip]
const PVESM_OPTIONS: &[&str] = &[
    "add", "set", "status", "-blocksize", "-content", "-disable", "-export", "-format",
    "-iscsiprovider", "-maxfiles", "-monhost", "-nodes", "-options", "-path", "-pool", "-portal",
    "-saferemove", "-server", "-shared", "-target", "-type", "-username", "-vgname", "-volume",
];

pub(super) const PVESM: ProgramSpec = ProgramSpec {
    program: "pvesm",
    package: "libpve-storage-perl",
    version: "3.0",
    options: PVESM_OPTIONS,
    values: &[],
    source: "PS pvesm and PVE/API2/Storage/Config.pm, read (facts.md 19)",
};

pub(super) const QM: ProgramSpec = ProgramSpec {
    program: "qm",
    package: "qemu-server",
    version: "3.1",
    options: &[
        "list",
        "start",
        "set",
        "unlock",
        "shutdown",
        "migrate",
        "--args",
        "-onboot",
        "-online",
        "-timeout",
        "-forceStop",
    ],
    values: &[],
    source: "QS qm, read (facts.md 8)",
};

pub(super) const QMRESTORE: ProgramSpec = ProgramSpec {
    program: "qmrestore",
    package: "qemu-server",
    version: "3.1",
    options: &["-force", "-storage", "-unique"],
    values: &[],
    source: "QS qmrestore, read (facts.md 8)",
};

pub(super) const VMA: ProgramSpec = ProgramSpec {
    program: "vma",
    package: "pve-qemu-kvm",
    version: "1.7",
    options: &["config", "verify", "-v"],
    values: &[],
    source: "Proxmox's patch vma.c for QEMU 1.7, run (facts.md 19)",
};

pub(super) const VZDUMP: ProgramSpec = ProgramSpec {
    program: "vzdump",
    package: "pve-manager",
    version: "3.2",
    options: &["-mode", "-compress", "-storage"],
    values: &[],
    source: "PM bin/vzdump, read (facts.md 19)",
};

pub(super) const VZCTL: ProgramSpec = ProgramSpec {
    program: "vzctl",
    package: "vzctl",
    version: "4.0",
    options: &["stop"],
    values: &[],
    source: "PM PVE/VZDump/OpenVZ.pm calls it so, read",
};

pub(super) const VZRESTORE: ProgramSpec = ProgramSpec {
    program: "vzrestore",
    package: "pve-manager",
    version: "3.2",
    options: &["-storage"],
    values: &[],
    source: "PM bin/vzrestore and PVE/API2/OpenVZ.pm, read",
};
