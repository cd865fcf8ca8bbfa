//! Programs that are started without the runner.

use cias_host::runner::table::ProgramSpec;

/// What our scripts call on the target, and the shell that an administrator is given. A test of the
/// lab compares the scripts with this list.
pub const SCRIPT_PROGRAMS: &[ProgramSpec] = &[
    ProgramSpec {
        program: "bash",
        package: "bash",
        version: "4.2",
        options: &["-l"],
        values: &[],
        source: "bash's manual since 2.02, inferred",
    },
    ProgramSpec {
        program: "cat",
        package: "coreutils",
        version: "8.13",
        options: &[],
        values: &[],
        source: "POSIX",
    },
    ProgramSpec {
        program: "dpkg",
        package: "dpkg",
        version: "1.16.18",
        options: &["--compare-versions"],
        values: &[],
        source: "dpkg's manual, inferred",
    },
    ProgramSpec {
        program: "grep",
        package: "grep",
        version: "2.12",
        options: &["-q", "-ls", "-qszxE"],
        values: &[],
        source: "POSIX; `-z`: grep's manual since 2.4, inferred",
    },
    ProgramSpec {
        program: "ifup",
        package: "ifupdown",
        version: "0.7",
        options: &["-i"],
        values: &[],
        source: "ifupdown's manual since 0.6, inferred",
    },
    ProgramSpec {
        program: "mkdir",
        package: "coreutils",
        version: "8.13",
        options: &["-p"],
        values: &[],
        source: "POSIX",
    },
    ProgramSpec {
        program: "readlink",
        package: "coreutils",
        version: "8.13",
        options: &[],
        values: &[],
        source: "coreutils' manual, inferred",
    },
    ProgramSpec {
        program: "rm",
        package: "coreutils",
        version: "8.13",
        options: &["-f", "-rf"],
        values: &[],
        source: "POSIX",
    },
    ProgramSpec {
        program: "sed",
        package: "sed",
        version: "4.2.1",
        options: &["-i"],
        values: &[],
        source: "sed's own NEWS: 4.0 brought the option; inferred",
    },
    ProgramSpec {
        program: "tac",
        package: "coreutils",
        version: "8.13",
        options: &[],
        values: &[],
        source: "CU src/tac.c, read",
    },
    ProgramSpec {
        program: "telinit",
        package: "sysvinit",
        version: "2.88dsf",
        options: &["q"],
        values: &[],
        source: "sysvinit's manual since 2.4, inferred",
    },
    ProgramSpec {
        program: "update-rc.d",
        package: "sysv-rc",
        version: "2.88dsf",
        options: &["defaults", "disable", "enable", "remove"],
        values: &[],
        source: "SV debian/src/sysv-rc/sbin/update-rc.d, read in a public copy",
    },
];
