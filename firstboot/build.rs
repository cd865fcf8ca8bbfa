//! Links the released node program without unwind tables, which are a tenth of its size. It aborts
//! on a panic, and has no symbols for a backtrace. `-C force-unwind-tables=no` does not remove them.

use std::env::{self, VarError};

const LINKER_SCRIPT: &str = "no-unwind-tables.ld";

fn main() -> Result<(), VarError> {
    println!("cargo::rerun-if-changed={LINKER_SCRIPT}");

    if env::var("PROFILE")? == "release" && env::var("CARGO_CFG_TARGET_ENV")? == "musl" {
        let directory = env::var("CARGO_MANIFEST_DIR")?;
        println!("cargo::rustc-link-arg-bins=-T{directory}/{LINKER_SCRIPT}");
    }
    Ok(())
}
