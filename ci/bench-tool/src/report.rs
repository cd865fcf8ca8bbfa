//! The results as text, as JSON and as Markdown, with the machine that they are from.

use std::fmt::Write;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use cias_builder::io::progress::mebibytes;
use cias_host::files;
use serde::Serialize;

use crate::loops::run_program;
use crate::measurement::Measurement;

/// The tables of docs/dev/benchmark-results.md: the part that each shows, and its heading.
const SECTIONS: [(&str, &str); 11] = [
    ("build", "Building an ISO"),
    ("pve9", "Building an ISO of Proxmox VE 9"),
    ("size", "Size of the ISO"),
    ("quick", "Checking and inspecting"),
    ("memory", "Peak memory"),
    ("mkfs", "Bytes written to format a disk"),
    ("parallel", "Formatting disks in parallel"),
    ("scale", "Ten times the usual size"),
    ("gateway", "Gateway"),
    ("status-page", "Status page"),
    ("storage", "Storage"),
];

/// Begins the generated part of the page. The text before it is written by hand.
const INTRODUCTION: &str = "\
## Benchmarks

`ci/bench --write-docs` writes the rest of this page, by [this method](benchmarks.md). A time with a range is the median of its runs.

Each ratio names its baseline. For a build that is its bottleneck, the slower of a plain copy and SHA-256. A reflink copies nothing, so
there the limit is the hash.
";

#[derive(Debug, Serialize)]
pub struct BenchReport {
    /// Facts about the machine: name and value.
    pub machine: Vec<(&'static str, String)>,
    pub lines: Vec<Measurement>,
}

/// What the results depend on.
pub fn describe_machine(work: &Path) -> Result<Vec<(&'static str, String)>> {
    let cpu = read_file("/proc/cpuinfo")?;
    let memory = read_file("/proc/meminfo")?;

    let cores = cpu
        .lines()
        .filter(|line| line.starts_with("processor"))
        .count();
    let sha = if has_sha_extensions()? {
        "with"
    } else {
        "without"
    };
    let kib: u64 = proc_value(&memory, "MemTotal")
        .split(' ')
        .next()
        .unwrap_or_default()
        .parse()
        .unwrap_or_default();
    let kind = run_program(
        "stat",
        &["--file-system", "--format", "%T", &work.to_string_lossy()],
    )?;
    let version = |package: &str| run_program("dpkg-query", &["-W", "-f", "${Version}", package]);

    Ok(vec![
        (
            "date",
            run_program("date", &["--utc", "+%Y-%m-%d"])?
                .trim()
                .to_owned(),
        ),
        (
            "processor",
            format!(
                "{}, {cores} cores, {sha} SHA extensions",
                proc_value(&cpu, "model name")
            ),
        ),
        (
            "memory",
            format!("{:.1} GiB", mebibytes(kib * 1024) / 1024.0),
        ),
        (
            "load average before (1, 5 and 15 minutes)",
            load_averages()?,
        ),
        (
            "kernel",
            read_file("/proc/sys/kernel/osrelease")?.trim().to_owned(),
        ),
        ("file system of the work directory", kind.trim().to_owned()),
        ("xorriso", version("xorriso")?),
        ("e2fsprogs", version("e2fsprogs")?),
    ])
}

/// Whether the processor has instructions for SHA-256.
pub fn has_sha_extensions() -> Result<bool> {
    Ok(proc_value(&read_file("/proc/cpuinfo")?, "flags")
        .split(' ')
        .any(|flag| flag == "sha_ni"))
}

fn read_file(path: &str) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("reading {path}"))
}

/// The value of the first line `key : value`.
fn proc_value(text: &str, key: &str) -> String {
    let mut lines = text.lines().filter_map(|line| line.split_once(':'));
    lines
        .find(|(name, _)| name.trim() == key)
        .map(|(_, value)| value.trim().to_owned())
        .unwrap_or_default()
}

/// The load averages of the last 1, 5 and 15 minutes.
pub fn load_averages() -> Result<String> {
    let text = read_file("/proc/loadavg")?;
    Ok(text.split(' ').take(3).collect::<Vec<_>>().join(", "))
}

impl BenchReport {
    pub fn to_json(&self) -> Result<String> {
        Ok(serde_json::to_string_pretty(self).context("writing JSON")? + "\n")
    }

    /// Replaces the generated part of the page. A run of some parts replaces only the tables that
    /// it has figures for.
    pub fn write_docs(&self, path: &Path, is_partial: bool) -> Result<()> {
        let page = read_file(&path.to_string_lossy())?;
        let updated = self
            .update_page(&page, is_partial)
            .with_context(|| format!("updating {}", path.display()))?;
        files::write(path, updated, 0o644)
    }

    fn update_page(&self, page: &str, is_partial: bool) -> Result<String> {
        let (by_hand, tables) = page
            .split_once(INTRODUCTION)
            .context("the section \"Benchmarks\" was edited or removed: restore it from Git")?;
        let generated = self.to_markdown(is_partial.then_some(tables));
        Ok(format!("{by_hand}{generated}"))
    }

    fn to_markdown(&self, earlier: Option<&str>) -> String {
        let kept = |heading| section_of(earlier?, heading);
        let mut text = INTRODUCTION.to_owned();
        // Writing to a string cannot fail.
        for (part, heading) in SECTIONS {
            let lines: Vec<&Measurement> =
                self.lines.iter().filter(|line| line.part == part).collect();
            if lines.is_empty() {
                text.push_str(kept(heading).unwrap_or_default());
                continue;
            }
            let _ = writeln!(text, "\n## {heading}\n");
            text.push_str("| measurement | result | ratio | notes |\n|---|--:|---|---|\n");
            for line in lines {
                let [figure, ratio] = line.cells();
                let _ = writeln!(
                    text,
                    "| {} | {figure} | {ratio} | {} |",
                    line.what, line.note
                );
            }
            if earlier.is_some() {
                let facts: Vec<String> = self
                    .machine
                    .iter()
                    .map(|(name, value)| format!("{name}: {value}"))
                    .collect();
                let _ = writeln!(
                    text,
                    "\nThis table is from a separate run ({}).",
                    facts.join("; ")
                );
            }
        }

        if let Some(machine) = kept("Machine") {
            text.push_str(machine);
        } else {
            text.push_str("\n## Machine\n\n| | |\n|---|---|\n");
            for (name, value) in &self.machine {
                let _ = writeln!(text, "| {name} | {value} |");
            }
        }

        text
    }
}

/// The section `heading` of `page`, from the blank line before it to that before the next section.
fn section_of<'a>(page: &'a str, heading: &str) -> Option<&'a str> {
    let rest = &page[page.find(&format!("\n## {heading}\n"))?..];
    Some(rest.find("\n\n## ").map_or(rest, |end| &rest[..=end]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measurement::Unit;

    #[test]
    fn a_partial_run_keeps_the_other_tables_and_their_machine() {
        let report = |name: &str, parts: &[&'static str]| BenchReport {
            machine: vec![("kernel", name.to_owned())],
            lines: parts
                .iter()
                .map(|part| Measurement::new(part, format!("{name} {part}"), 1.0, Unit::Seconds))
                .collect(),
        };
        let old = report("old", &["build", "storage"]).to_markdown(None);
        assert_eq!(report("new", &[]).to_markdown(Some(&old)), old);

        let new = report("new", &["storage"]).to_markdown(Some(&old));
        for text in [
            "old build",
            "| kernel | old |",
            "new storage",
            "(kernel: new)",
        ] {
            assert!(new.contains(text), "{text}");
        }
        assert!(!new.contains("old storage"));
    }

    #[test]
    fn a_run_keeps_the_hand_written_part_of_the_page() {
        let page = include_str!("../../../docs/dev/benchmark-results.md");
        let empty = BenchReport {
            machine: Vec::new(),
            lines: Vec::new(),
        };
        assert_eq!(empty.update_page(page, true).unwrap(), page);

        let rewritten = empty.update_page(page, false).unwrap();
        assert!(rewritten.starts_with("# Benchmark results\n"));
        assert!(!rewritten.contains("\n## Storage\n"));
        assert!(empty.update_page("# Figures\n", false).is_err());
    }
}
