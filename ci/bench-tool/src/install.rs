//! The CPU time of the README's `cargo install`, for this commit and for the last release.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use crate::loops::run_program;
use crate::measure::{ProcessUsage, measure_command};
use crate::measurement::{Goal, Measurement, Unit};

/// Unpacks the commit `$1` into `$2`, and fetches its crates, so that no download is measured. Today's
/// compiler finds unused results that an earlier one let pass, so they must not be errors.
const PREPARE_SCRIPT: &str = r#"git archive "$1" | tar -x -C "$2" && cd "$2" && sed -i '/^unused_must_use/d' Cargo.toml \
    && RUSTUP_TOOLCHAIN=$3 cargo fetch -q --locked"#;

/// Nothing that was compiled before may be found, and nothing is installed outside of `$1`.
const INSTALL_SCRIPT: &str = r#"cd "$1" && unset CIAS_NODE_BINARY RUSTC_WRAPPER CARGO_INCREMENTAL CARGO_TARGET_DIR \
    && RUSTUP_TOOLCHAIN=$2 CARGO_INSTALL_ROOT=$1/installed exec $3"#;

pub fn measure_install() -> Result<Vec<Measurement>> {
    let releases = fs::read_to_string("ci/releases").context("reading ci/releases")?;
    let last = releases.lines().last().and_then(|it| it.split_once(' '));
    let (version, commit) = last.context("ci/releases names no release")?;

    let ours = install("HEAD")?;
    let earlier = install(commit)?;
    let note = format!(
        "{version} {:.0} s; wall time {:.0} s and {:.0} s",
        earlier.cpu, ours.seconds, earlier.seconds
    );
    let what = "`cargo install`, in CPU time";
    let line = Measurement::new("install", what, ours.cpu, Unit::Seconds)
        .relative_to(version, earlier.cpu)
        .with_goal(Goal::Ratio(0.7));
    Ok(vec![line.with_note(note)])
}

/// Each commit gets today's compiler, whichever it pins.
fn install(commit: &str) -> Result<ProcessUsage> {
    let active = run_program("rustup", &["show", "active-toolchain"])?;
    let toolchain = active.split_whitespace().next().unwrap_or_default();
    // Below the repository, cargo would also read today's .cargo/config.toml.
    let tree = tempfile::tempdir_in("/var/tmp")?;
    let path = tree.path().to_string_lossy();
    run_program(
        "sh",
        &["-c", PREPARE_SCRIPT, "sh", commit, &path, toolchain],
    )?;

    let readme = fs::read_to_string(tree.path().join("README.md"))?;
    let command = readme.lines().find(|it| it.starts_with("cargo install "));
    let command = command.with_context(|| format!("the README of {commit} installs nothing"))?;
    eprintln!("bench: install: `{command}` of {commit}");
    let arguments = ["-c", INSTALL_SCRIPT, "sh", &path, toolchain, command];
    measure_command(Path::new("sh"), &arguments)
}
