//! `cias-builder init` and `check`, as a user runs them.

mod access;
mod advice;
mod automatic;
mod check;
mod home;
mod import;
mod init;
mod plan;
mod platform;
mod values;
mod zfs;

use std::path::Path;
use std::process::{Command, Output};

const HASH: &str = "$6$saltsalt$qFmFH.bQmmtXzyBY0s9v7Oicd2z4XSIecDzlB5KiA2/jctKu9YterLp8wwnSq.qc.eoxqOmSuNp2xS0ktL3nh/";

/// The values of `init` that have no default.
const REQUIRED_OPTIONS: [&str; 5] = [
    "--mail",
    "a@example.com",
    "--password-hash",
    HASH,
    "--accept-eula",
];

fn builder(dir: &Path, args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_cias-builder"))
        .args(args)
        .current_dir(dir)
        .output()
        .unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn init(dir: &Path) -> Output {
    init_with(dir, "--proxmox-version 3.2")
}

/// Runs `check` with these options on a fresh site after `change` to its text.
fn check_changed(dir: &Path, change: impl FnOnce(String) -> String, options: &[&str]) -> Output {
    init(dir);
    let path = dir.join("site.toml");
    std::fs::write(&path, change(std::fs::read_to_string(&path).unwrap())).unwrap();
    builder(dir, &[&["check", "site.toml"], options].concat())
}

/// Runs `init` without a terminal, with the values that have no default and with `options`.
fn init_with(dir: &Path, options: &str) -> Output {
    let mut args = vec!["init"];
    args.extend(REQUIRED_OPTIONS);
    args.extend(options.split_whitespace());
    builder(dir, &args)
}
