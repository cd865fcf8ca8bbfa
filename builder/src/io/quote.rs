//! Paths and words for messages. `path` and `argument` quote for the shell, in a suggested command.

use std::path::Path;

pub use cias_host::quote::{argument, path};

/// This program as it was called, because it may not be in the shell's search path.
pub(crate) fn own_command() -> String {
    match std::env::args_os().next() {
        Some(name) => path(Path::new(&name)),
        None => "cias-builder".to_owned(),
    }
}

/// The path as a message shows it, with its invisible characters escaped.
pub(crate) fn shown(path: &Path) -> String {
    cias_host::text::escape_invisible(&path.display().to_string())
}
