//! `--quiet`, `--verbose`, colour and progress bars.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::Command;

use crate::bench::{ARGS, TestBench};
use crate::mirror_bench::{assert_success, text};
use crate::site_questions::Terminal;

const GREEN_VERDICT: &str = "\u{1b}[32musable\u{1b}[0m";
const RED_ERROR: &str = "\u{1b}[31merror:\u{1b}[0m";

/// Runs a command line through `script`, which gives it a terminal, and returns what that shows.
fn on_terminal(bench: &TestBench, line: &str, variables: &[(&str, &str)]) -> String {
    let output = Command::new("script")
        .args(["-q", "-c", &format!("\"$BUILDER\" {line}"), "/dev/null"])
        .current_dir(bench.path())
        .env("SHELL", "/bin/sh")
        .env("BUILDER", env!("CARGO_BIN_EXE_cias-builder"))
        .env("TERM", "xterm")
        .env_remove("NO_COLOR")
        .envs(variables.iter().copied())
        .output()
        .unwrap();
    text(&output.stdout)
}

#[test]
fn quiet_hides_progress_but_not_the_result_or_warnings() {
    let bench = TestBench::new();
    let normal = text(&bench.build("normal.iso", &[]).stderr);
    assert!(normal.contains("copy: "), "{normal}");

    let quiet = bench.build("quiet.iso", &["--quiet"]);
    assert!(
        assert_success(&quiet).starts_with("quiet.iso: "),
        "{quiet:?}"
    );

    let stderr = text(&quiet.stderr);
    assert!(stderr.contains("warning: without keepalived"), "{stderr}");
    assert!(
        stderr
            .lines()
            .all(|line| line.starts_with("warning: ") || line.starts_with("note: ")),
        "{stderr}"
    );
}

#[test]
fn quiet_does_not_hide_an_error() {
    let output = TestBench::new().run(&["--quiet", "inspect", "none.iso"]);
    assert_eq!(output.status.code(), Some(3));
    assert!(text(&output.stderr).starts_with("error: "), "{output:?}");
}

#[test]
fn verbose_adds_details_and_builds_the_same_iso() {
    let bench = TestBench::new();
    let normal = bench.build("normal.iso", &[]);
    assert_success(&normal);
    assert!(!text(&normal.stderr).contains("debug: "), "{normal:?}");

    let verbose = bench.build("verbose.iso", &["--verbose"]);
    assert_success(&verbose);
    assert!(text(&verbose.stderr).contains("debug: "), "{verbose:?}");
    assert!(bench.bytes("verbose.iso") == bench.bytes("normal.iso"));
}

#[test]
fn quiet_and_verbose_exclude_each_other() {
    let args = [&ARGS[..], &["--out", "out.iso", "--quiet", "--verbose"]].concat();
    assert_eq!(TestBench::new().run(&args).status.code(), Some(2));
}

#[test]
fn a_terminal_gets_colour_but_a_pipe_and_no_color_do_not() {
    let bench = TestBench::new();
    for (line, coloured, plain) in [
        ("inspect in.iso", GREEN_VERDICT, "usable"),
        ("inspect none.iso", RED_ERROR, "error:"),
    ] {
        let shown = on_terminal(&bench, line, &[]);
        assert!(shown.contains(coloured), "{shown:?}");

        // A progress bar has escape codes of its own, so this looks for the colours only.
        let shown = on_terminal(&bench, line, &[("NO_COLOR", "1")]);
        assert!(
            shown.contains(plain) && !shown.contains("\u{1b}[3"),
            "{shown:?}"
        );

        let shown = on_terminal(&bench, &format!("{line} 2>&1 | cat"), &[]);
        assert!(
            shown.contains(plain) && !shown.contains('\u{1b}'),
            "{shown:?}"
        );
    }
}

#[test]
fn an_error_is_not_printed_on_the_line_of_a_progress_bar() {
    const ERASE_LINE: &str = "\u{1b}[2K";
    const VOLUME_SIZE_OFFSET: u64 = 16 * 2048 + 80;
    const BLOCKS: u32 = 1 << 25;

    // A sparse ISO of 64 GiB keeps the bar on the screen until Ctrl-C.
    let bench = TestBench::new();
    let iso = File::options()
        .write(true)
        .open(bench.path().join("in.iso"))
        .unwrap();
    let both_orders = [BLOCKS.to_le_bytes(), BLOCKS.to_be_bytes()].concat();
    iso.write_all_at(&both_orders, VOLUME_SIZE_OFFSET).unwrap();
    iso.set_len(u64::from(BLOCKS) * 2048).unwrap();

    let mut terminal = Terminal::of(bench.path(), "inspect in.iso");
    terminal.answer("hash [", "\u{3}");
    let seen = terminal.end();

    let (before, after) = seen.split_once("error: interrupted").unwrap();
    let start_of_line = before.rsplit(ERASE_LINE).next().unwrap();
    assert!(!start_of_line.contains("hash ["), "{start_of_line:?}");
    assert!(
        after.contains("code 130") && !after.contains("hash ["),
        "{after:?}"
    );
}
