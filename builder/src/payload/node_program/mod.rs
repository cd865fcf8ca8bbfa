//! Finds the node program: the static `cias-firstboot` that goes onto the ISO.

mod elf;

use std::borrow::Cow;
use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, HostRunner, Runner};
use elf::{MAX_BYTES, NAME, TARGET};

use crate::io::copy::read_at_most;

/// The name under which `cargo install` puts the node program beside the builder.
const INSTALLED_NAME: &str = "cias-node-program";

/// The node program that `build.rs` embedded. Empty if it is a file of its own.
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

/// The node program in this program's directory, which must be of the same version.
fn find_near_builder() -> Result<PathBuf> {
    let own_path = std::env::current_exe().context("finding this program")?;
    let refusal = |cause: String| {
        ErrorClass::BadInput.error(format!(
            "{cause}; `cargo install` makes cias-builder and {INSTALLED_NAME}, so keep them in one \
             directory, or install both again"
        ))
    };
    let paths = [INSTALLED_NAME, NAME].map(|name| own_path.with_file_name(name));
    let Some(path) = paths.iter().find(|path| path.exists()) else {
        return Err(refusal(format!("{} is missing", paths[0].display())));
    };

    let shown = path.display().to_string();
    let reported = HostRunner::unrestricted()
        .run(&Command::new(&shown).arg("--version"))
        .map_err(|error| refusal(format!("{error:#}")))?;
    let found = reported.stdout.trim();
    let wanted = concat!("cias ", env!("CARGO_PKG_VERSION"));
    if found != wanted {
        return Err(refusal(format!(
            "{shown}: found {found:?}, wanted {wanted:?}"
        )));
    }
    Ok(path.clone())
}
