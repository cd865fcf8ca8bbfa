//! The patches have the form that `ci/patches` and `ci/check-patches` need (docs/dev/patches.md).

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use cias_host::testing::skip;
use storage_lab::output_of;

const TOP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const PATCHES: &str = "builder/storage/patches";

/// The sources whose patches this crate tests.
const TESTED_SOURCES: [&str; 2] = ["fuse3", "moosefs"];

/// The text of each patch below `top`, by `SOURCE/FILE`.
fn patches_in(top: &Path) -> Result<BTreeMap<PathBuf, String>> {
    let directory = top.join(PATCHES);
    let mut patches = BTreeMap::new();
    for source in directory.read_dir()? {
        for file in source?.path().read_dir()? {
            let path = file?.path();
            let name = path.strip_prefix(&directory)?.to_owned();
            patches.insert(name, fs::read_to_string(path)?);
        }
    }
    Ok(patches)
}

/// The subject, the reason and the trailers, which blank lines separate.
fn paragraphs(patch: &str) -> Vec<&str> {
    let description = patch.split("\ndiff --git ").next().unwrap_or_default();
    description.trim_end().split("\n\n").collect()
}

fn trailers<'a>(patch: &'a str, key: &'a str) -> impl Iterator<Item = &'a str> {
    let lines = paragraphs(patch).pop().unwrap_or_default().lines();
    lines.filter_map(move |line| line.strip_prefix(key)?.strip_prefix(": "))
}

#[test]
fn each_patch_gives_its_reason_and_says_whether_it_suits_upstream() -> Result<()> {
    for (path, patch) in patches_in(TOP.as_ref())? {
        let path = path.display();
        assert!(
            patch.starts_with("Subject: ") && paragraphs(&patch).len() >= 3,
            "{path} needs a subject, a reason and trailers"
        );
        assert!(
            trailers(&patch, "Upstream")
                .next()
                .is_some_and(|verdict| verdict == "suitable" || verdict.starts_with("no, ")),
            "{path} needs a trailer `Upstream: suitable` or `Upstream: no, REASON`"
        );
    }
    Ok(())
}

#[test]
fn each_patch_names_a_test_of_its_own_that_exists() -> Result<()> {
    let tests = output_of(Command::new(std::env::current_exe()?).arg("--list"))?;
    let mut unclaimed: Vec<&str> = tests.lines().collect();

    for (path, patch) in patches_in(TOP.as_ref())? {
        if !TESTED_SOURCES.iter().any(|source| path.starts_with(source)) {
            continue;
        }
        let path = path.display();
        assert!(
            trailers(&patch, "Test").next().is_some(),
            "{path} needs a trailer `Test: NAME`"
        );
        for name in trailers(&patch, "Test") {
            let line = format!("::{name}: test");
            let before = unclaimed.len();
            unclaimed.retain(|test| !test.ends_with(&line));
            assert!(
                unclaimed.len() + 1 == before,
                "{path} names {name}, which must be a test of ci/storage-lab that no other patch names"
            );
        }
    }
    Ok(())
}

#[test]
fn a_round_trip_through_git_changes_no_patch() -> Result<()> {
    let top = Path::new(TOP);
    if !top.join("target/storage").exists() {
        skip("needs the packages in target/storage");
        return Ok(());
    }
    // The script works on the repository that it is in.
    let copy = tempfile::tempdir()?;
    output_of(
        Command::new("cp")
            .args(["-r", "--parents", "ci/patches", PATCHES, "target/storage"])
            .arg(copy.path())
            .current_dir(top),
    )?;
    let run = |action: &str, source: &str| {
        let mut command = Command::new(copy.path().join("ci/patches"));
        output_of(command.args([action, source]).arg(copy.path().join(source)))
    };

    let original = patches_in(top)?;
    for source in top.join(PATCHES).read_dir()? {
        let source = source?.file_name().to_string_lossy().into_owned();
        run("import", &source)?;
        let stale = copy
            .path()
            .join(PATCHES)
            .join(&source)
            .join("0-stale.patch");
        fs::write(stale, "")?;
        run("export", &source)?;
    }

    let exported = patches_in(copy.path())?;
    assert_eq!(
        exported.keys().collect::<Vec<_>>(),
        original.keys().collect::<Vec<_>>()
    );
    for (path, patch) in &exported {
        assert!(
            *patch == original[path],
            "{} was edited by hand: import and export it with ci/patches",
            path.display()
        );
    }
    Ok(())
}
