//! The node program as a second binary of this package, so that `cargo install` compiles the crates
//! that both programs use only once. `build.rs` decides whether the builder relies on it.

#[cfg(target_env = "musl")]
use cias_firstboot::entry::main;

/// Cargo cannot leave a binary out for one target.
#[cfg(not(target_env = "musl"))]
fn main() -> std::process::ExitCode {
    eprintln!("error: this file is unused, because this cias-builder contains the node program");
    std::process::ExitCode::FAILURE
}
