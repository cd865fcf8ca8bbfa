//! Reads another TOML file of ours as a site is read: key by key, with every finding in one run.

use std::path::Path;

use super::findings::{Finding, Findings};
use super::load::{is_text, plain_file};
use super::reader::Section;
use super::shown::visible;
use super::source;
use cias_host::outcome::Class;

/// Returns what `read` makes of the file at `path`, or all findings, including unknown keys. `way_out` says
/// how to get such a file.
pub fn examine<T>(
    path: &Path,
    way_out: &str,
    read: impl FnOnce(&Section<'_, '_>) -> T,
) -> anyhow::Result<Result<T, Vec<Finding>>> {
    let file = path.display().to_string();
    let source = source::read(path).map_err(|found| {
        Class::BadInput.error(format!(
            "{}: found {found}, wanted {}: {way_out}",
            visible(&file),
            plain_file()
        ))
    })?;
    let findings = Findings::new(&file, &source.text);
    let document = if is_text(&source, &findings, way_out) {
        findings.parse()
    } else {
        None
    };
    let value = document.map(|document| {
        let root = Section::root(document.as_table(), &findings);
        let value = read(&root);
        root.finish();
        value
    });
    let list = findings.finish().findings;
    Ok(match value {
        Some(value) if list.is_empty() => Ok(value),
        _ => Err(list),
    })
}

/// The text of the file at `path`, which has at most `limit` bytes. `way_out` says how to get such a file.
pub fn text(path: &Path, limit: usize, way_out: &str) -> anyhow::Result<String> {
    let file = path.display().to_string();
    let source = source::read_at_most(path, limit).map_err(|found| {
        let wanted = format!("a plain file of at most {limit} bytes");
        Class::BadInput.error(format!(
            "{}: found {found}, wanted {wanted}: {way_out}",
            visible(&file)
        ))
    })?;
    let findings = Findings::new(&file, &source.text);
    is_text(&source, &findings, way_out);
    match findings.finish().findings.first() {
        Some(finding) => Err(Class::BadInput.error(finding.to_string())),
        None => Ok(source.text),
    }
}

/// As [`examine`] for a `text` that came from `file`. Warnings come with the value.
pub fn examine_text<T>(
    file: &str,
    text: &str,
    read: impl FnOnce(&Section<'_, '_>) -> T,
) -> Result<(T, Vec<String>), Vec<Finding>> {
    let findings = Findings::new(file, text);
    let value = findings.parse().map(|document| {
        let root = Section::root(document.as_table(), &findings);
        let value = read(&root);
        root.finish();
        value
    });
    let judged = findings.finish();
    match value {
        Some(value) if judged.findings.is_empty() => Ok((value, judged.warnings)),
        _ => Err(judged.findings),
    }
}

/// The error that carries `findings` of the file at `path`; `again` is the command to run once they are
/// mended.
pub fn refusal(path: &Path, again: &str, findings: &[Finding]) -> anyhow::Error {
    let lines: Vec<String> = findings.iter().map(ToString::to_string).collect();
    Class::BadInput.error(format!(
        "{}: {} finding(s), mend them and run `{again}` again:\n{}",
        visible(&path.display().to_string()),
        findings.len(),
        lines.join("\n")
    ))
}
