//! The results as JSON and as a table of tab-separated values, with the machine that they are from.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use cias_builder::io::progress::mebibytes;
use cias_host::files;
use serde::Serialize;

use crate::loops::run_program;
use crate::measurement::Measurement;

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
        .map_or_default(|(_, value)| value.trim().to_owned())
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

    /// Replaces the rows of the parts that were measured, and keeps all others.
    pub fn update_file(&self, path: &Path) -> Result<()> {
        let earlier = read_file(&path.to_string_lossy())?;
        files::write(path, self.update_rows(&earlier), 0o644)
    }

    fn update_rows(&self, earlier: &str) -> String {
        let parts: BTreeSet<&str> = self.lines.iter().map(|line| line.part).collect();
        let is_measured = |row: &str| row.split('\t').next().is_some_and(|it| parts.contains(it));
        let mut rows: Vec<String> = earlier
            .lines()
            .filter(|row| !is_measured(row))
            .map(str::to_owned)
            .collect();

        let facts: Vec<String> = self
            .machine
            .iter()
            .map(|(name, value)| format!("{name}: {value}"))
            .collect();
        for part in parts {
            for line in self.lines.iter().filter(|line| line.part == part) {
                let [figure, ratio] = line.cells();
                rows.push([part, &line.what, &figure, &ratio, &line.note].join("\t"));
            }
            rows.push(format!("{part}\tmachine\t\t\t{}", facts.join("; ")));
        }
        rows.join("\n") + "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measurement::Unit;

    #[test]
    fn a_partial_run_keeps_the_other_parts_and_their_machine() {
        let report = |name: &str, parts: &[&'static str]| BenchReport {
            machine: vec![("kernel", name.to_owned())],
            lines: parts
                .iter()
                .map(|part| Measurement::new(part, format!("{name} {part}"), 1.0, Unit::Seconds))
                .collect(),
        };
        let old = report("old", &["build", "storage"]).update_rows("part\tmeasurement\n");
        assert_eq!(report("new", &[]).update_rows(&old), old);

        let new = report("new", &["storage"]).update_rows(&old);
        for text in [
            "part\tmeasurement\n",
            "build\told build\t",
            "build\tmachine\t\t\tkernel: old\n",
            "storage\tnew storage\t",
            "storage\tmachine\t\t\tkernel: new\n",
        ] {
            assert!(new.contains(text), "{text}");
        }
        assert!(!new.contains("old storage"));
    }
}
