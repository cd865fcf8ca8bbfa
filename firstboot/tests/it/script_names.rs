//! The script names of the original plan, which are links to the program.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Output};

use cias_master::management_files::aliases::COMMAND_ALIASES;

/// Runs the program through a link called `name`, with `dir` as its root.
fn run(dir: &Path, name: &str, words: &[&str]) -> Output {
    let link = dir.join(name);
    if !link.exists() {
        symlink(env!("CARGO_BIN_EXE_cias-firstboot"), &link).unwrap();
    }
    Command::new(link)
        .args(["--root", dir.to_str().unwrap()])
        .args(words)
        .output()
        .unwrap()
}

#[test]
fn each_script_name_runs_its_command() {
    assert_eq!(COMMAND_ALIASES.len(), 4);
    for (name, command) in COMMAND_ALIASES {
        let dir = tempfile::tempdir().unwrap();
        let help = run(dir.path(), name, &["--help"]);
        let text = String::from_utf8(help.stdout).unwrap();
        assert!(
            help.status.success() && text.contains(&format!("Usage: cias {command}")),
            "{name}: {text}"
        );

        // Without a site file each name fails as its command does.
        let result = run(dir.path(), name, &[]);
        let printed = String::from_utf8(result.stderr).unwrap();
        assert_eq!(result.status.code(), Some(3), "{name}: {printed}");
        assert!(printed.contains("site.toml"), "{name}: {printed}");
    }
}
