//! The scripts for the target must run in its shells: dash 0.5.7, and bash 4.2 where an
//! administrator made that /bin/sh. preseed/t/syntax.t checks the Perl code against 5.14.
//!
//! Neither shell is available today. So a script must parse as POSIX shell, use only what dash
//! supports, and avoid the features that either shell gained later.

use crate::drift;
use crate::shell::{self, run_with_stdin};

/// Syntax that an older shell rejects or misreads, each with the version that introduced it.
const NEWER_SYNTAX: [(&str, &str); 28] = [
    ("LINENO", "dash 0.5.11"),
    ("pipefail", "dash 0.5.13"),
    ("local -", "bash 4.4"),
    ("declare -n", "bash 4.3"),
    ("typeset -n", "bash 4.3"),
    ("wait -n", "bash 4.3"),
    ("[-1]", "bash 4.3 in assignments"),
    ("globasciiranges", "bash 4.3"),
    ("EXECIGNORE", "bash 4.4"),
    ("inherit_errexit", "bash 4.4"),
    ("mapfile -d", "bash 4.4"),
    ("readarray -d", "bash 4.4"),
    ("@Q}", "bash 4.4"),
    ("@E}", "bash 4.4"),
    ("@P}", "bash 4.4"),
    ("@A}", "bash 4.4"),
    ("@a}", "bash 4.4"),
    ("EPOCHSECONDS", "bash 5.0"),
    ("EPOCHREALTIME", "bash 5.0"),
    ("BASH_ARGV0", "bash 5.0"),
    ("wait -f", "bash 5.0"),
    ("localvar_inherit", "bash 5.0"),
    ("SRANDOM", "bash 5.1"),
    ("wait -p", "bash 5.1"),
    ("@U}", "bash 5.1"),
    ("@L}", "bash 5.1"),
    ("@K}", "bash 5.1"),
    ("${ ", "bash 5.3"),
];

/// The first reason why a script would not run on the target.
fn incompatibility(text: &str) -> Option<String> {
    if text.lines().next() != Some("#!/bin/sh") {
        return Some("its first line is not #!/bin/sh".into());
    }

    let checks: [(&str, &[&str]); 4] = [
        ("shfmt", &["-ln", "posix", "--to-json"]),
        ("dash", &["-n"]),
        ("bash", &["--posix", "-n"]),
        (
            "shellcheck",
            &["--shell=dash", "--severity=style", "--exclude=SC2317", "-"],
        ),
    ];
    for (program, args) in checks {
        let output = run_with_stdin(program, args, text);
        if !output.status.success() {
            let report = [output.stdout, output.stderr].concat();
            return Some(format!("{program}: {}", String::from_utf8_lossy(&report)));
        }
    }

    let code = text
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'));
    for line in code {
        for (syntax, since) in NEWER_SYNTAX {
            if line.contains(syntax) {
                return Some(format!("{syntax:?} came with {since}: {line}"));
            }
        }
    }
    None
}

#[test]
fn every_script_suits_the_shells_of_the_target() {
    for script in shell::target_scripts() {
        let text = std::fs::read_to_string(drift::root().join(&script)).unwrap();
        if let Some(reason) = incompatibility(&text) {
            panic!("{script}: {reason}");
        }
    }
}

#[test]
fn unsupported_syntax_is_detected() {
    for (line, rejected_by) in [
        ("words=(one two)", "shfmt"),
        ("[[ -e /etc ]] || exit 1", "shellcheck"),
        ("cat <<<\"text\"", "shfmt"),
        ("cat <(ls)", "shfmt"),
        ("cat /etc/hostname |& cat", "shfmt"),
        ("if true; then echo one", "shfmt"),
        ("echo $'a\\tb'", "shellcheck"),
        ("cat /etc/hostname &>/dev/null", "shellcheck"),
        ("echo \"${HOME:1:2}\"", "shfmt"),
        ("echo \"${HOME//a/b}\"", "shfmt"),
        ("[ \"$HOME\" == /root ]", "shellcheck"),
        ("source /etc/profile", "shellcheck"),
        ("read -r -t 5 answer; echo \"$answer\"", "shellcheck"),
        ("echo \"$RANDOM\"", "shellcheck"),
        ("set -o pipefail", "\"pipefail\""),
        ("echo $HOME", "shellcheck"),
        ("echo \"$LINENO\"", "\"LINENO\""),
        ("wait -f 1", "shellcheck"),
    ] {
        let reason = incompatibility(&format!("#!/bin/sh\n{line}\n")).unwrap_or_default();
        assert!(
            reason.starts_with(rejected_by),
            "{line}: wanted {rejected_by}, found {reason:?}"
        );
    }

    assert!(incompatibility("#!/bin/bash\ntrue\n").is_some());
    assert_eq!(
        incompatibility("#!/bin/sh\nset -eu\n# wait -f is newer\ntrue\n"),
        None
    );
}
