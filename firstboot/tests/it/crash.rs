//! What a crash leaves behind.

use std::path::Path;
use std::process::Command;

use cias_host::testing::Tree;

/// Crashes `program` without an open log file, and with one.
pub fn assert_crash_leaves_backtrace(program: &Path) {
    for (options, log) in [(&[][..], "crash.log"), (&["--logged"], "firstboot.log")] {
        let tree = Tree::from_text("/var/log/cias/\n");
        let output = Command::new(program)
            .env_clear()
            .arg("--root")
            .arg(tree.path())
            .arg("test-crash")
            .args(options)
            .output()
            .unwrap();
        assert!(!output.status.success());
        assert_eq!(tree.root().list_dir("/var/log/cias"), [log]);

        let logged = tree.root().read_text(&format!("/var/log/cias/{log}"));
        for report in [logged.unwrap(), String::from_utf8(output.stderr).unwrap()] {
            for wanted in [
                "panicked at firstboot/src/cli/commands.rs:",
                "this crash is a test",
                // A crate's name is followed by its hash in brackets.
                "- cias_firstboot[",
                "]::cli::commands::test_crash",
                "]::entry::main",
            ] {
                assert!(report.contains(wanted), "{wanted}:\n{report}");
            }
        }
    }
}

#[test]
fn a_crash_leaves_a_backtrace_in_the_log_and_on_standard_error() {
    assert_crash_leaves_backtrace(Path::new(env!("CARGO_BIN_EXE_cias-firstboot")));
}
