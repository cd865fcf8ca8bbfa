//! Writes results to standard output, as text or JSON, and notes to standard error.

use std::io::{ErrorKind, Write};

use anyhow::{Context, Result};
use cias_host::colour::Palette;
use cias_host::{logging, outcome};
use serde::Serialize;

/// Writes text to standard output. A closed pipe is not an error: its reader has read enough.
pub(crate) fn print_text(text: &str) -> Result<()> {
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => written.context("writing to standard output"),
    }
}

/// Writes a value as JSON. An error after that prints no second document.
pub(crate) fn print_json(value: &impl Serialize) -> Result<()> {
    outcome::mark_json_printed();
    print_text(&(serde_json::to_string_pretty(value).context("writing JSON")? + "\n"))
}

/// Writes a command's result: `report` if JSON is wanted, and otherwise `text`.
pub(crate) fn print_result(json: bool, report: &impl Serialize, text: &str) -> Result<()> {
    if json {
        print_json(report)
    } else {
        print_text(text)
    }
}

/// Prints a note. `--quiet` does not hide notes, because some say that secrets are exposed.
pub(crate) fn note(message: &str) {
    let label = Palette::stderr().warning("note:");
    logging::write_stderr(log::Level::Warn, &format!("{label} {message}\n"));
}

/// The `items` with commas between them, or `if_empty` if there are none.
pub(crate) fn list_or(items: &[&str], if_empty: &str) -> String {
    if items.is_empty() {
        if_empty.to_owned()
    } else {
        items.join(", ")
    }
}
