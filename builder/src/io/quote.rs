//! Quotes for the shell, for commands that messages suggest: `path` for a file, `word` for the
//! rest.

use std::path::Path;

pub use cias_host::quote::{argument, path};

/// This program as it was called, because it may not be in the shell's search path.
pub(crate) fn own_command() -> String {
    match std::env::args_os().next() {
        Some(name) => path(Path::new(&name)),
        None => "cias-builder".to_owned(),
    }
}
