//! Visible skips, for tests that need root, a program or a kernel feature.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Reports that the calling test is skipped; the caller then returns.
///
/// The report bypasses the test harness's capture, and is appended to the file that `CIAS_SKIP_LOG`
/// names. If `CIAS_FORBID_SKIPS` is set, as in CI, the test fails instead.
#[track_caller]
pub fn skip(reason: &str) {
    static COUNT: AtomicUsize = AtomicUsize::new(0);

    let count = COUNT.fetch_add(1, Ordering::Relaxed) + 1;
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    let line = format!("SKIPPED ({count} so far) {test}: {reason}\n");

    // The harness captures only the `print!` family of macros.
    std::io::stderr().write_all(line.as_bytes()).unwrap();
    if let Some(path) = std::env::var_os("CIAS_SKIP_LOG") {
        let mut file = OpenOptions::new()
            .create(true)
            .append(true)
            .open(path)
            .unwrap();
        file.write_all(line.as_bytes()).unwrap();
    }
    assert!(
        std::env::var_os("CIAS_FORBID_SKIPS").is_none(),
        "CIAS_FORBID_SKIPS is set, and this test would be skipped: {reason}"
    );
}

pub fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

/// Whether `program`, a name or an absolute path, is found through `PATH`.
pub fn has_program(program: impl AsRef<Path>) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(&program).is_file())
}

/// Skips the test unless the condition holds. A third argument is the value to return.
#[macro_export]
macro_rules! needs {
    ($condition:expr, $reason:expr $(, $value:expr)? $(,)?) => {
        let is_met: bool = $condition;
        if !is_met {
            $crate::testing::skip($reason);
            return $($value)?;
        }
    };
}

/// Skips the test unless root runs it. An argument is the value to return.
#[macro_export]
macro_rules! needs_root {
    ($($value:expr)?) => {
        $crate::needs!($crate::testing::is_root(), "needs root" $(, $value)?);
    };
}

/// Skips the test unless the program is installed. A second argument is the value to return.
#[macro_export]
macro_rules! needs_program {
    ($program:expr $(, $value:expr)?) => {
        $crate::needs!(
            $crate::testing::has_program($program),
            &format!("needs the program {}", $program)
            $(, $value)?
        );
    };
}
