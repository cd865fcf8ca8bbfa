//! The specifications of `MooseFS`'s programs.

use cias_host::runner::table::ProgramSpec;

pub(super) const MFSCHECKFILE: ProgramSpec = ProgramSpec {
    program: "mfscheckfile",
    package: "cias-moosefs",
    version: "4.57.5",
    options: &[],
    values: &[],
    source: "run with 4.57.5",
};

pub(super) const MFSCHUNKSERVER: ProgramSpec = ProgramSpec {
    program: "mfschunkserver",
    package: "mfs-chunkserver",
    version: "1.6.27",
    options: &["start", "stop", "reload", "test"],
    values: &[],
    source: "MF mfscommon/main.c, read (facts.md 18)",
};

pub(super) const MFSCREATESCLASS: ProgramSpec = ProgramSpec {
    program: "mfscreatesclass",
    package: "cias-moosefs",
    version: "4.57.5",
    options: &["-M", "-K"],
    values: &[],
    source: "run; only version 4 is given this call (facts.md 18)",
};

pub(super) const MFSFILEINFO: ProgramSpec = ProgramSpec {
    program: "mfsfileinfo",
    package: "cias-moosefs",
    version: "4.57.5",
    options: &["-c"],
    values: &[],
    source: "run with 4.57.5; 1.6.27 is not given this call",
};

pub(super) const MFSGETGOAL: ProgramSpec = ProgramSpec {
    program: "mfsgetgoal",
    package: "mfs-client",
    version: "1.6.27",
    options: &[],
    values: &[],
    source: "MF mfsmount/mfstools.c, read (facts.md 18)",
};

pub(super) const MFSGETSCLASS: ProgramSpec = ProgramSpec {
    program: "mfsgetsclass",
    package: "cias-moosefs",
    version: "4.57.5",
    options: &[],
    values: &[],
    source: "run; only version 4 is given this call (facts.md 18)",
};

pub(super) const MFSGETTRASHTIME: ProgramSpec = ProgramSpec {
    program: "mfsgettrashtime",
    package: "mfs-client",
    version: "1.6.27",
    options: &["-r"],
    values: &[],
    source: "MF mfsmount/mfstools.c, read (facts.md 18)",
};

pub(super) const MFSLISTSCLASS: ProgramSpec = ProgramSpec {
    program: "mfslistsclass",
    package: "cias-moosefs",
    version: "4.57.5",
    options: &["-M"],
    values: &[],
    source: "run; only version 4 is given this call (facts.md 18)",
};

pub(super) const MFSMAKESNAPSHOT: ProgramSpec = ProgramSpec {
    program: "mfsmakesnapshot",
    package: "cias-moosefs",
    version: "4.57.5",
    options: &[],
    values: &[],
    source: "run with 4.57.5; 1.6.27 is not given this call",
};

pub(super) const MFSMASTER: ProgramSpec = ProgramSpec {
    program: "mfsmaster",
    package: "mfs-master",
    version: "1.6.27",
    options: &[
        "start", "stop", "reload", "test", "-c", "-a", "-x", "restore",
    ],
    values: &[],
    source: "MF mfscommon/main.c, read; `-a`, `-x` and restore: 3.0 and 4 (facts.md 18)",
};

pub(super) const MFSMETALOGGER: ProgramSpec = ProgramSpec {
    program: "mfsmetalogger",
    package: "mfs-metalogger",
    version: "1.6.27",
    options: &["start", "stop", "restart", "reload", "test"],
    values: &[],
    source: "MF mfscommon/main.c, read (facts.md 18)",
};

pub(super) const MFSMETARESTORE: ProgramSpec = ProgramSpec {
    program: "mfsmetarestore",
    package: "mfs-master",
    version: "1.6.27",
    options: &["-f", "-x", "-m", "-o"],
    values: &[],
    source: "MF mfsmetarestore/main.c, read (facts.md 18)",
};

pub(super) const MFSMOUNT: ProgramSpec = ProgramSpec {
    program: "mfsmount",
    package: "mfs-client",
    version: "1.6.27",
    options: &["-o"],
    values: &[(
        "-o",
        &[
            "mfsmaster",
            "mfsport",
            "mfsbind",
            "mfsioretries",
            "mfswritecachesize",
            "mfsfsyncmintime",
            "mfspreflabels",
            "direct_enable",
            "noexec",
        ],
    )],
    source: "MF mfsmount/main.c, read; `mfsfsyncmintime`: 3.0 and 4; `mfspreflabels`, `direct_enable`: the shipped 4 (facts.md 18)",
};

pub(super) const MFSSETGOAL: ProgramSpec = ProgramSpec {
    program: "mfssetgoal",
    package: "mfs-client",
    version: "1.6.27",
    options: &["-r"],
    values: &[],
    source: "MF mfsmount/mfstools.c, read (facts.md 18)",
};

pub(super) const MFSSETTRASHTIME: ProgramSpec = ProgramSpec {
    program: "mfssettrashtime",
    package: "mfs-client",
    version: "1.6.27",
    options: &["-r"],
    values: &[],
    source: "MF mfsmount/mfstools.c, read (facts.md 18)",
};

pub(super) const MFSXCHGSCLASS: ProgramSpec = ProgramSpec {
    program: "mfsxchgsclass",
    package: "cias-moosefs",
    version: "4.57.5",
    options: &["-r"],
    values: &[],
    source: "run; only version 4 is given this call (facts.md 18)",
};
