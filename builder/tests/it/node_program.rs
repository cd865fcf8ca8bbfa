//! A builder that embeds no node program takes the one in its own directory.

use std::path::Path;
use std::process::{Command, Output};

/// Runs `script` in `directory`. A file that this process had written could not be started while
/// another test's child has inherited it.
fn shell(directory: &Path, script: &str) -> Output {
    Command::new("sh")
        .args(["-ec", script])
        .env("BUILDER", env!("CARGO_BIN_EXE_cias-builder"))
        .env("NODE_PROGRAM", env!("CARGO_BIN_EXE_cias-node-program"))
        .current_dir(directory)
        .output()
        .unwrap()
}

fn assert_refused(output: &Output, cause: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(3), "{stderr}");
    assert!(stderr.contains(cause), "{stderr}");
    assert!(stderr.contains("install both again"), "{stderr}");
}

#[test]
fn the_node_program_beside_the_builder_must_exist_and_have_its_version() {
    let directory = tempfile::tempdir().unwrap();
    let run = |script| shell(directory.path(), script);

    let alone = run("mkdir bin; cp \"$BUILDER\" bin; bin/cias-builder node-program out");
    assert_refused(&alone, "/bin/cias-node-program is missing");

    let older = run("printf '#!/bin/sh\\necho cias 0.5.0' >bin/cias-node-program
        chmod +x bin/cias-node-program; bin/cias-builder node-program out");
    assert_refused(&older, "found \"cias 0.5.0\", wanted \"cias ");

    // Without its symbols, an unoptimised program is within the limit of size.
    let through_link = run(
        "strip -o bin/cias-node-program \"$NODE_PROGRAM\"; ln -s bin/cias-builder link
        ./link node-program out; cmp out bin/cias-node-program",
    );
    assert!(through_link.status.success(), "{through_link:?}");
}
