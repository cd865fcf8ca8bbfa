//! The release binary. `ci/check-release` builds it, and runs these tests.

use std::path::PathBuf;
use std::process::Command;

use crate::support::program;

const MAX_BINARY_SIZE: usize = 32 << 20;

/// Kinds of program headers (`p_type` in the ELF specification).
const DYNAMIC: u32 = 2;
const INTERPRETER: u32 = 3;

fn binary() -> PathBuf {
    let path = std::env::var_os("CIAS_SHIPPED");
    path.expect("CIAS_SHIPPED names the release binary").into()
}

#[test]
#[ignore = "needs the release binary"]
fn the_binary_is_small_and_needs_no_loader() {
    let bytes = std::fs::read(binary()).unwrap();
    assert!(
        bytes.len() <= MAX_BINARY_SIZE,
        "{} bytes, wanted at most {MAX_BINARY_SIZE}",
        bytes.len()
    );

    let number = |at: usize, width: usize| {
        bytes[at..at + width]
            .iter()
            .rev()
            .fold(0, |sum, byte| sum << 8 | usize::from(*byte))
    };
    let start = number(32, 8);
    let size = number(54, 2);
    let count = number(56, 2);

    for index in 0..count {
        let kind = u32::try_from(number(start + index * size, 4)).unwrap();
        assert!(
            kind != DYNAMIC && kind != INTERPRETER,
            "program header {index} is of kind {kind}"
        );
    }
}

#[test]
#[ignore = "needs the release binary, and root to change the root directory"]
fn without_proc_null_and_urandom_the_binary_says_what_is_missing() {
    let dir = tempfile::tempdir().unwrap();
    program::write(&dir.path().join("cias"), std::fs::read(binary()).unwrap());
    // Plain files are enough, because the program only checks that they exist.
    for (missing, present) in [
        ("/proc/self", None),
        ("/dev/null", Some("proc/self")),
        ("/dev/urandom", Some("dev/null")),
    ] {
        if let Some(present) = present {
            let path = dir.path().join(present);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }
        let output = Command::new("chroot")
            .arg(dir.path())
            .args(["/cias", "status"])
            .output()
            .unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(
            error.starts_with(&format!("error: {missing} is missing")),
            "{error}"
        );
        assert_eq!(error.lines().count(), 1, "{error}");
        assert_eq!(output.status.code(), Some(1));
    }
}

#[test]
#[ignore = "needs the release binary"]
fn a_crash_of_the_binary_leaves_a_backtrace() {
    crate::crash::assert_crash_leaves_backtrace(&binary());
}
