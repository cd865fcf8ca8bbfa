//! `cias gateway list`: the entries of `router.toml` with their notes.

use anyhow::Result;
use cias_gateway::entries::{self, Entry};
use cias_gateway::load;
use cias_host::system::Sysroot;
use cias_host::text;
use serde_json::json;

use super::ReadArgs;
use crate::cli::print::print;

/// One long value, such as a URL, does not widen a column beyond this.
pub(super) const MAX_COLUMN_CHARS: usize = 40;

pub(super) fn print_entries(root: &Sysroot, reading: &ReadArgs) -> Result<()> {
    let path = reading.path(root);
    let contents = load::read_text(&path)?;
    load::load(&path.display().to_string(), &contents)?;

    let entries = entries::list(&contents)?;
    print(reading.output.json, &json!({"entries": entries}), || {
        render(&entries)
    })
}

fn render(entries: &[Entry]) -> String {
    let mut rows = vec![["TABLE", "ENTRY", "TARGET", "STATE", "NAMES"].map(String::from)];
    rows.extend(entries.iter().map(cells));
    let mut lines = text::aligned_lines(&rows, MAX_COLUMN_CHARS).into_iter();

    let mut output: Vec<String> = lines.next().into_iter().collect();
    for (entry, line) in entries.iter().zip(lines) {
        output.push(line);
        for (key, note) in &entry.notes {
            output.push(format!("    {key}: {}", text::line(note)));
        }
    }
    output.join("\n") + "\n"
}

fn cells(entry: &Entry) -> [String; 5] {
    let state = match (entry.enabled, entry.expired) {
        (false, _) => "disabled",
        (true, true) => "expired",
        (true, false) => "active",
    };
    [
        entry.table.to_owned(),
        entry.id.clone(),
        text::line(&entry.target),
        state.to_owned(),
        entry.names.join(" "),
    ]
}
