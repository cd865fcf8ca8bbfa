//! The same inputs give the same bytes, whoever builds, wherever and whenever.

use std::fs::{self, File, FileTimes, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use cias_builder::formats::iso9660::{BLOCK_BYTES, EntryKind, IsoImage};
use cias_host::testing;

use crate::bench::TestBench;
use crate::common;

/// The day on which Proxmox VE 3.2 came out, in seconds since 1970.
const RELEASE: u64 = 1_394_409_600;
/// The user and group id of `nobody`.
const NOBODY: u32 = 65534;

/// Circumstances of a build that must not affect its result.
struct BuildEnvironment {
    name: &'static str,
    umask: &'static str,
    variables: &'static [(&'static str, &'static str)],
    /// Reverses the order in which the packages are created and their directories are named.
    backwards: bool,
    /// The modification time of all inputs, in seconds since 1970.
    written: u64,
    /// Builds as another user, which needs root.
    nobody: bool,
}

const ENVIRONMENTS: [BuildEnvironment; 3] = [
    BuildEnvironment {
        name: "one",
        umask: "022",
        variables: &[("TZ", "UTC"), ("LC_ALL", "C")],
        backwards: false,
        written: RELEASE,
        nobody: false,
    },
    BuildEnvironment {
        name: "two/with a blank",
        umask: "077",
        variables: &[
            ("TZ", "Asia/Tokyo"),
            ("LC_ALL", "C.UTF-8"),
            ("HOME", "/nonexistent"),
            ("USER", "somebody"),
            ("SOURCE_DATE_EPOCH", "1"),
            ("TMPDIR", "."),
        ],
        backwards: true,
        written: RELEASE + 400 * 86_400,
        nobody: false,
    },
    BuildEnvironment {
        name: "three",
        umask: "000",
        variables: &[
            ("TZ", "America/New_York"),
            ("USER", "nobody"),
            ("LOGNAME", "nobody"),
        ],
        backwards: true,
        written: 1,
        nobody: true,
    },
];

fn set_date(path: &Path, seconds: u64) {
    let date = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
    let times = FileTimes::new().set_accessed(date).set_modified(date);
    File::open(path).unwrap().set_times(times).unwrap();
}

/// Copies the inputs to a new directory, adds packages, and builds there.
fn build(bench: &TestBench, environment: &BuildEnvironment) -> Vec<u8> {
    let dir = bench.path().join(environment.name);
    let mut packages: Vec<(&str, String)> = ["b", "c", "a"]
        .iter()
        .zip(["x", "y", "x"])
        .map(|(name, subdir)| (subdir, (*name).to_owned()))
        .collect();
    if environment.backwards {
        packages.reverse();
    }

    for (subdir, name) in &packages {
        common::put(
            &dir,
            &format!("{subdir}/{name}_1_amd64.deb"),
            0o644,
            &common::deb(name, "1"),
        );
    }

    for (name, mode) in [
        ("in.iso", 0o444),
        ("SHA256SUMS", 0o444),
        ("site.toml", 0o600),
        ("cias-firstboot", 0o644),
    ] {
        common::put(&dir, name, mode, &bench.bytes(name));
    }

    // Copy the program, because other users may be unable to reach the target directory. `cp` does
    // it, since a child forked by another test would inherit our open file and cause "Text file
    // busy".
    let copied = Command::new("cp")
        .arg(env!("CARGO_BIN_EXE_cias-builder"))
        .arg(dir.join("builder"))
        .status();
    assert!(copied.unwrap().success());

    for entry in walkdir::WalkDir::new(&dir).contents_first(true) {
        let path = entry.unwrap().into_path();
        if environment.nobody {
            chown(&path, Some(NOBODY), Some(NOBODY)).unwrap();
        }
        set_date(&path, environment.written);
    }

    let dirs = if environment.backwards {
        ["y", "x"]
    } else {
        ["x", "y"]
    };
    let line = format!(
        "umask {}; exec ./builder build --iso in.iso --site site.toml --firstboot cias-firstboot \
         --packages {} --packages {} --without keepalived --out out.iso",
        environment.umask, dirs[0], dirs[1]
    );
    let mut command = Command::new("sh");
    command
        .args(["-c", &line])
        .current_dir(&dir)
        .envs(environment.variables.iter().copied());
    if environment.nobody {
        command.uid(NOBODY).gid(NOBODY);
    }
    let output = command.output().unwrap();

    assert!(
        output.status.success(),
        "{}: {}",
        environment.name,
        String::from_utf8_lossy(&output.stderr)
    );

    let made = dir.join("out.iso");
    assert_eq!(
        fs::metadata(&made).unwrap().mode() & 0o777,
        0o600,
        "{}",
        environment.name
    );
    fs::read(made).unwrap()
}

#[test]
fn builds_at_other_times_by_other_users_in_other_directories_give_the_same_bytes() {
    let bench = TestBench::new();
    fs::set_permissions(bench.path(), Permissions::from_mode(0o755)).unwrap();
    let mut first: Option<Vec<u8>> = None;
    for environment in &ENVIRONMENTS {
        if environment.nobody && !testing::is_root() {
            testing::skip("building as another user needs root");
            continue;
        }

        // Wait for the next second, so that a timestamp from the clock would show.
        let start = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap()
            .as_secs();

        while SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap()
            .as_secs()
            == start
        {
            std::thread::yield_now();
        }

        let made = build(&bench, environment);
        match &first {
            None => first = Some(made),
            Some(first) => assert!(*first == made, "{} differs", environment.name),
        }
    }
}

/// Today as on an image: eight digits, and the three bytes of a directory record (ECMA-119,
/// 8.4.26.1 and 9.1.5).
fn today() -> (String, [u8; 3]) {
    let output = Command::new("date")
        .args(["-u", "+%Y%m%d"])
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap().trim().to_owned();
    let number = |from: usize, to: usize| text[from..to].parse::<u16>().unwrap();
    let bytes =
        [number(0, 4) - 1900, number(4, 6), number(6, 8)].map(|part| u8::try_from(part).unwrap());
    (text, bytes)
}

#[test]
fn no_date_on_the_iso_is_the_day_of_the_build() {
    let bench = TestBench::new();
    let tree = bench.path().join("tree");
    fs::remove_file(bench.path().join("in.iso")).unwrap();
    common::master_at(bench.path(), &tree, Some(RELEASE));
    let day = today();
    let image = bench.built();
    let mut bytes = bench.bytes("out.iso");

    // Blank the files' content, which the test above shows to be independent of the time.
    // The source's isolinux.bin is still there, and its code has the bytes of some days.
    let source = IsoImage::open(&bench.path().join("in.iso")).unwrap();
    for entry in image
        .entries()
        .chain(source.entries())
        .filter(|entry| entry.kind == EntryKind::File)
    {
        for extent in &entry.extents {
            let start = usize::try_from(u64::from(extent.block) * BLOCK_BYTES).unwrap();
            bytes[start..start + usize::try_from(extent.bytes).unwrap()].fill(0);
        }
    }

    for (text, short) in [day, today()] {
        let found = bytes
            .windows(8)
            .position(|window| window == text.as_bytes());
        assert_eq!(found, None, "{text} in a descriptor");
        let found = bytes.windows(3).position(|window| window == short);
        assert_eq!(found, None, "{short:?} in a directory");
    }

    let release = [114, 3, 10];
    assert!(
        bytes.windows(3).filter(|window| *window == release).count() > 100,
        "no dates at all"
    );
}
