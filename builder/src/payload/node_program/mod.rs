//! Finds the node program: the static `cias-firstboot` that goes onto the ISO.

mod elf;

use std::borrow::Cow;
use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use elf::{MAX_BYTES, NAME, TARGET};

use crate::io::copy::read_at_most;

/// The node program that `build.rs` embedded. Empty in a debug build.
static EMBEDDED_NODE_PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/cias-firstboot"));

/// Reads the node program at `given`, or else takes the embedded one. Without either, looks for it
/// next to this program.
pub(crate) fn load(given: Option<&Path>) -> Result<Cow<'static, [u8]>> {
    let path = match given {
        Some(path) => path.to_owned(),
        None if !EMBEDDED_NODE_PROGRAM.is_empty() => return Ok(EMBEDDED_NODE_PROGRAM.into()),
        None => find_near_builder()?,
    };

    let shown = path.display();
    let metadata = std::fs::metadata(&path).map_err(|error| {
        ErrorClass::BadInput.error(format!(
            "{shown}: {error}; give the binary with --firstboot"
        ))
    })?;
    if !metadata.is_file() {
        return Err(ErrorClass::BadInput.error(format!(
            "{shown} is no plain file; give the binary with --firstboot"
        )));
    }

    // One byte more than the limit shows that the program is too large.
    let bytes = File::open(&path)
        .and_then(|file| read_at_most(file, MAX_BYTES as u64 + 1))
        .with_context(|| format!("reading {shown}"))?;
    elf::check(&bytes).map_err(|what| {
        ErrorClass::BadInput.error(format!(
            "{shown} {what}; build it with `cargo build --release -p {NAME} --target {TARGET}`"
        ))
    })?;
    Ok(bytes.into())
}

fn find_near_builder() -> Result<PathBuf> {
    let own_path = std::env::current_exe().context("finding this program")?;
    let path = own_path.with_file_name(NAME);
    if !path.exists() {
        return Err(ErrorClass::BadInput.error(format!(
            "found no static {NAME} at {}; build it with `ci/build`, or give it with --firstboot",
            path.display()
        )));
    }
    Ok(path)
}
