//! `cias-builder completions`, as a shell uses them.

use std::io::Write;
use std::process::{Command, Stdio};

const SHELLS: [&str; 3] = ["bash", "zsh", "fish"];

/// Prints what bash offers for the last of the given words.
const COMPLETE: &str = "\
    source /dev/stdin\n\
    function=$(complete -p \"$1\" | grep -o '_[^ ]*')\n\
    COMP_WORDS=(\"$@\") COMP_CWORD=$(($# - 1))\n\
    \"$function\" \"$1\" \"${!#}\" \"${COMP_WORDS[-2]}\"\n\
    echo \"${COMPREPLY[*]}\"\n";

fn script(shell: &str) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_cias-builder"))
        .args(["completions", shell])
        .output()
        .unwrap();
    assert!(
        output.status.success() && output.stderr.is_empty(),
        "{shell}: {output:?}"
    );
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn bash_completes_commands_options_and_values() {
    let script = script("bash");
    for (typed, wanted) in [
        (&["ins"][..], "inspect"),
        (&["build", "--firstb"], "--firstboot"),
        (&["packages", "res"], "resolve"),
        (&["completions", "z"], "zsh"),
        (&["no-such"], ""),
    ] {
        let mut bash = Command::new("bash")
            .args(["-euc", COMPLETE, "bash", "cias-builder"])
            .args(typed)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        bash.stdin
            .take()
            .unwrap()
            .write_all(script.as_bytes())
            .unwrap();
        let output = bash.wait_with_output().unwrap();

        assert_eq!(
            String::from_utf8_lossy(&output.stdout).trim(),
            wanted,
            "{typed:?}"
        );
    }
}

#[test]
fn every_shell_knows_every_command() {
    let help = Command::new(env!("CARGO_BIN_EXE_cias-builder"))
        .arg("--help")
        .output()
        .unwrap();
    let help = String::from_utf8(help.stdout).unwrap();
    let commands = help.lines().skip_while(|line| *line != "Commands:").skip(1);
    let commands: Vec<&str> = commands
        .take_while(|line| !line.is_empty())
        .filter(|line| line.starts_with("  ") && !line.starts_with("   "))
        .filter_map(|line| line.split_whitespace().next())
        .collect();

    assert!(commands.contains(&"build"), "{help}");
    for shell in SHELLS {
        let script = script(shell);
        for command in &commands {
            assert!(script.contains(command), "{shell} does not know {command}");
        }
    }
}

#[test]
fn an_unknown_shell_is_refused_and_the_known_ones_are_listed() {
    let output = Command::new(env!("CARGO_BIN_EXE_cias-builder"))
        .args(["completions", "tcsh"])
        .output()
        .unwrap();
    let printed = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "{printed}");
    assert!(
        SHELLS.iter().all(|shell| printed.contains(shell)),
        "{printed}"
    );
}
