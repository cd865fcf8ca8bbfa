//! `--quiet`, `--verbose`, the levels in the log file, and colour.

use std::process::Command;

use crate::support::node::{Node, PINNED_FOUNDER};

const LOG: &str = "var/log/cias/firstboot.log";
const FIRST_STEP: &str = "step 1 of 10: ";

/// Runs the first boot of a new founder, and returns its standard error and its log.
fn first_boot(options: &[&str]) -> (String, String) {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    let (_, stderr) = node.assert_exit(0, &[&["run"], options].concat());
    (stderr, node.read(LOG))
}

/// Runs a shell command through `script`, which gives it a terminal, and returns what that shows.
fn on_terminal(line: &str) -> String {
    let output = Command::new("script")
        .args(["-q", "-c", line, "/dev/null"])
        .env("SHELL", "/bin/sh")
        .env("TERM", "xterm")
        .env_remove("NO_COLOR")
        .output()
        .unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn by_default_progress_is_printed_and_details_are_only_logged() {
    let (stderr, log) = first_boot(&[]);
    assert!(stderr.contains(&format!("cias: {FIRST_STEP}")), "{stderr}");
    assert!(!stderr.contains("debug: "), "{stderr}");
    assert!(log.contains("Z debug: to do: "), "{log}");

    for line in log.lines() {
        let level = line.split(' ').nth(1).unwrap();
        assert!(
            ["debug:", "info:", "warning:", "error:"].contains(&level),
            "{line}"
        );
    }
}

#[test]
fn quiet_hides_progress_but_still_logs_it() {
    let (stderr, log) = first_boot(&["--quiet"]);
    assert!(
        stderr
            .lines()
            .all(|line| line.starts_with("cias: warning: ")),
        "{stderr}"
    );
    assert!(log.contains(&format!("Z info: {FIRST_STEP}")), "{log}");
}

#[test]
fn quiet_hides_neither_results_nor_errors() {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    let (plan, _) = node.assert_exit(0, &["--quiet", "plan"]);
    assert_eq!(plan, node.assert_exit(0, &["plan"]).0);

    std::fs::remove_file(node.path("etc/cias/site.toml")).unwrap();
    let (_, stderr) = node.assert_exit(3, &["--quiet", "run"]);
    assert!(
        stderr.contains("error: /etc/cias/site.toml is missing"),
        "{stderr}"
    );
}

#[test]
fn verbose_also_prints_the_commands_that_are_run() {
    let (stderr, _) = first_boot(&["--verbose"]);
    assert!(stderr.contains(&format!("cias: {FIRST_STEP}")), "{stderr}");
    assert!(
        stderr
            .lines()
            .any(|line| line.starts_with("cias: debug: ") && line.contains("hostname -F")),
        "{stderr}"
    );
}

#[test]
fn a_terminal_gets_colour_but_a_pipe_and_no_color_do_not() {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    std::fs::remove_file(node.path("etc/cias/site.toml")).unwrap();
    let failing_run = node.line(&["run"]);

    let shown = on_terminal(&failing_run);
    assert!(shown.contains("\u{1b}[31merror:\u{1b}[0m"), "{shown:?}");

    for line in [
        format!("NO_COLOR=1 {failing_run}"),
        format!("{failing_run} 2>&1 | /bin/cat"),
    ] {
        let shown = on_terminal(&line);
        assert!(
            shown.contains("error:") && !shown.contains('\u{1b}'),
            "{line}: {shown:?}"
        );
    }
    assert!(!node.read(LOG).contains('\u{1b}'));
}
