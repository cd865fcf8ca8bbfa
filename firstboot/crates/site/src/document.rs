//! Reads other TOML files the way a site file is read: key by key, reporting all findings at once.

use std::path::Path;

use cias_host::outcome::ErrorClass;
use toml_edit::{DocumentMut, TomlError};

use super::findings::{Finding, Findings, Warning};
use super::reader::TableReader;
use super::shown::escape_invisible;
use super::source::{self, MAX_SITE_BYTES, TextFile};

/// Returns what `read` makes of the file at `path`, or all findings, including unknown keys.
/// `content` describes such a file for messages.
pub fn validate_file<T>(
    path: &Path,
    content: &str,
    read: impl FnOnce(&TableReader<'_, '_>) -> T,
) -> anyhow::Result<Result<T, Vec<Finding>>> {
    let source = read_source(path, MAX_SITE_BYTES, content)?;
    let file = path.display().to_string();
    if let Some(finding) = text_finding(&file, &source, content) {
        return Ok(Err(vec![finding]));
    }
    Ok(validate_text(&file, &source.text, read).map(|(value, _warnings)| value))
}

/// Reads a text file of at most `limit` bytes. `content` describes such a file for messages.
pub fn read_text(path: &Path, limit: usize, content: &str) -> anyhow::Result<String> {
    let source = read_source(path, limit, content)?;
    match text_finding(&path.display().to_string(), &source, content) {
        Some(finding) => Err(ErrorClass::BadInput.error(finding.to_string())),
        None => Ok(source.text),
    }
}

/// Reads a file that the user has named. The error asks them to name `content` instead.
pub(super) fn read_source(path: &Path, limit: usize, content: &str) -> anyhow::Result<TextFile> {
    source::read_at_most(path, limit).map_err(|problem| {
        let file = escape_invisible(&path.display().to_string());
        ErrorClass::BadInput.error(format!("{file} {problem}: name {content}"))
    })
}

/// The finding about a file that is empty or not text.
fn text_finding(file: &str, source: &TextFile, content: &str) -> Option<Finding> {
    let findings = Findings::new(file, &source.text);
    source.check_is_text(&findings, content);
    findings.finish().findings.pop()
}

/// As [`validate_file`], for `text` that came from `file`. The value is returned with its warnings.
pub fn validate_text<T>(
    file: &str,
    text: &str,
    read: impl FnOnce(&TableReader<'_, '_>) -> T,
) -> Result<(T, Vec<Warning>), Vec<Finding>> {
    let findings = Findings::new(file, text);
    let value = findings.parse().map(|document| {
        let root = TableReader::root(document.as_table(), &findings);
        let value = read(&root);
        root.finish();
        value
    });

    let report = findings.finish();
    match value {
        Some(value) if report.findings.is_empty() => Ok((value, report.warnings)),
        _ => Err(report.findings),
    }
}

/// The error has only the parser's message: the broken line may hold a secret.
pub(crate) fn parse_for_editing(text: &str) -> anyhow::Result<DocumentMut> {
    text.parse()
        .map_err(|error: TomlError| anyhow::anyhow!("{}", error.message()))
}

/// Whether `root` is the answer file of Proxmox's automated installer.
pub fn is_answer_file(root: &toml_edit::Table) -> bool {
    root.contains_key("global") && root.contains_key("disk-setup")
}

/// Turns `findings` into an error that tells the user to run `retry_command` after fixing them.
pub fn findings_error(path: &Path, retry_command: &str, findings: &[Finding]) -> anyhow::Error {
    let lines: Vec<String> = findings.iter().map(ToString::to_string).collect();
    ErrorClass::BadInput.error(format!(
        "{}: {} finding(s), fix them and run `{retry_command}` again:\n{}",
        escape_invisible(&path.display().to_string()),
        findings.len(),
        lines.join("\n")
    ))
}
