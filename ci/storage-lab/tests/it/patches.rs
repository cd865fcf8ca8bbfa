//! `ci/check-patches` finds a test for each patch.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use storage_lab::output_of;

const PATCHES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../builder/storage/patches");

#[test]
fn each_patch_names_a_test_that_exists() -> Result<()> {
    let tests = output_of(Command::new(std::env::current_exe()?).arg("--list"))?;
    for source in ["fuse3", "moosefs"] {
        for entry in Path::new(PATCHES).join(source).read_dir()? {
            let path = entry?.path();
            let text = fs::read_to_string(&path)?;
            let name = text.lines().find_map(|line| line.strip_prefix("Test: "));
            assert!(
                name.is_some_and(|name| tests.contains(&format!("::{name}: test"))),
                "{} needs a line `Test: NAME` with a test of ci/storage-lab",
                path.display()
            );
        }
    }
    Ok(())
}
