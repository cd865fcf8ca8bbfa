//! Results go to standard output, as text or as JSON.

use std::io::Write;

use anyhow::{Context, Result};
use cias_host::colour::Palette;
use cias_host::{outcome, text};
use serde::Serialize;

/// Prints `value` as JSON, or else the text that `render` makes.
pub(super) fn print(json: bool, value: &impl Serialize, render: impl Fn() -> String) -> Result<()> {
    print_coloured(json, value, render, |_, line| line.to_owned())
}

/// Like [`print`], and has `paint` colour each line of the text on a terminal.
pub(super) fn print_coloured(
    json: bool,
    value: &impl Serialize,
    render: impl Fn() -> String,
    paint: impl Fn(Palette, &str) -> String,
) -> Result<()> {
    if json {
        let document = serde_json::to_string_pretty(value).context("writing JSON")?;
        outcome::mark_json_printed();
        return write_stdout(&format!("{document}\n"));
    }

    // Control characters are escaped first, because the text may quote another machine.
    let palette = Palette::stdout();
    let lines: Vec<String> = text::lines(&render())
        .split('\n')
        .map(|line| {
            if line.is_empty() {
                String::new()
            } else {
                paint(palette, line)
            }
        })
        .collect();
    write_stdout(&lines.join("\n"))
}

pub(super) fn print_line(message: &str) -> Result<()> {
    write_stdout(&format!("{}\n", text::lines(message)))
}

pub(super) fn write_stdout(text: &str) -> Result<()> {
    std::io::stdout()
        .write_all(text.as_bytes())
        .context("writing to standard output")
}
