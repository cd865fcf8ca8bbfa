//! Collects the errors and warnings in a TOML file, each with its line and column.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use serde::Serialize;
use toml_edit::Document;
use toml_parser::lexer::TokenKind;

use super::shown::escape_invisible;
use super::syntax;

/// After this many syntax errors, the file is assumed not to be TOML at all.
const MAX_SYNTAX_ERRORS: usize = 20;

/// The parser takes about 400 bytes for each value, and three times as much for a table. A
/// `router.toml` with every possible guest stays below this limit.
const MAX_VALUES: usize = 1_500_000;

/// Each value can have a finding, which takes more memory than the value. Further ones are dropped.
const MAX_FINDINGS: usize = 10_000;

/// About how many values `text` has, counting each table and list as three.
fn count_values(text: &str) -> usize {
    let tokens = toml_parser::Source::new(text).lex();
    let weights = tokens.map(|token| match token.kind() {
        TokenKind::Comma | TokenKind::Equals => 1,
        TokenKind::Dot | TokenKind::LeftCurlyBracket | TokenKind::LeftSquareBracket => 3,
        _ => 0,
    });
    weights.sum()
}

/// How a finding's `found` and `wanted` become a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wording {
    /// They are a value and the values that are allowed.
    Comparison,
    /// They are two clauses: the problem and its fix.
    Problem,
    MissingKey,
    UnknownKey,
}

/// One error in a site file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The file as it was named; empty for text that came from no file.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub file: String,
    /// Line in the file, from 1.
    pub line: usize,
    /// Column in characters, from 1.
    pub column: usize,
    /// The key with its path, as `network.vip`.
    pub key: String,
    /// What the file has, or what is wrong with it.
    pub found: String,
    /// What it should have, or how to get there.
    pub wanted: String,
    /// The known key that an unknown one resembles most.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nearest: Option<String>,
    #[serde(skip)]
    pub(super) wording: Wording,
}

impl Finding {
    /// The cause and the fix, without the location and the key.
    pub fn message(&self) -> String {
        let Self { found, wanted, .. } = self;
        let message = match self.wording {
            Wording::Comparison => format!("found {found}, wanted {wanted}"),
            Wording::Problem => format!("{found}: {wanted}"),
            Wording::MissingKey => format!("not set: specify {wanted}"),
            Wording::UnknownKey if self.nearest.is_some() => "unknown key".to_owned(),
            Wording::UnknownKey => format!("unknown key; use {wanted}"),
        };
        match &self.nearest {
            Some(name) => format!("{message}; did you mean {name}?"),
            None => message,
        }
    }

    /// The [`Self::message`] as a sentence. A problem may begin with a name or a value, which keeps
    /// its spelling.
    pub fn sentence(&self) -> String {
        let mut sentence = self.message() + ".";
        if self.wording != Wording::Problem {
            sentence[..1].make_ascii_uppercase();
        }
        sentence
    }

    /// Escapes terminal control characters in every field that may hold untrusted text.
    #[must_use]
    pub(super) fn escaped(self) -> Self {
        Self {
            file: escape_invisible(&self.file),
            key: escape_invisible(&self.key),
            found: escape_invisible(&self.found),
            wanted: escape_invisible(&self.wanted),
            ..self
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = describe_place(&self.file, (self.line, self.column));
        write!(out, "{place}: {}: {}", self.key, self.message())
    }
}

/// A remark on a value that is allowed, but may not be intended.
#[derive(Clone, Debug)]
pub struct Warning {
    place: String,
    /// The key and what its value leads to, without the location.
    pub text: String,
}

impl fmt::Display for Warning {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: {}", self.place, self.text)
    }
}

/// Line and column, both from 1.
pub type LineColumn = (usize, usize);

/// `FILE:LINE:COLUMN`, without the first for text that came from no file.
fn describe_place(file: &str, (line, column): LineColumn) -> String {
    let separator = if file.is_empty() { "" } else { ":" };
    format!("{file}{separator}{line}:{column}")
}

/// The location of each key in a file. Array tables carry their index: `nodes.machine[0].mac`.
#[derive(Clone, Debug, Default)]
pub struct KeyLocations(BTreeMap<String, LineColumn>);

impl KeyLocations {
    /// Whether the file sets `path`.
    pub fn is_set(&self, path: &str) -> bool {
        self.0.contains_key(path)
    }

    /// The location of `path`, or of the nearest enclosing table if the file does not set it.
    pub fn of(&self, path: &str) -> LineColumn {
        match (self.0.get(path), path.rfind(['.', '['])) {
            (Some(location), _) => *location,
            (None, Some(end)) => self.of(&path[..end]),
            (None, None) => (1, 1),
        }
    }
}

/// `path` without array indexes, as a user writes it.
pub fn display_path(path: &str) -> String {
    let part = |part: &str| match part.split_once(']') {
        Some((index, rest)) if index.bytes().all(|byte| byte.is_ascii_digit()) => rest.to_owned(),
        _ => format!("[{part}"),
    };
    let (first, rest) = path.split_at(path.find('[').unwrap_or(path.len()));
    std::iter::once(first.to_owned())
        .chain(rest.split('[').skip(1).map(part))
        .collect()
}

/// The result of the checks of one file.
#[derive(Debug, Default)]
pub(super) struct ValidationReport {
    /// In the order of the file.
    pub(crate) findings: Vec<Finding>,
    /// Lines about values that are allowed but may not be intended, in the order of the file.
    pub(crate) warnings: Vec<Warning>,
    pub(crate) locations: KeyLocations,
}

/// What the checks of one file have found so far.
pub struct Findings {
    file: String,
    line_starts: Vec<usize>,
    text: String,
    locations: RefCell<KeyLocations>,
    /// The paths that have a finding.
    failed_paths: RefCell<BTreeSet<String>>,
    errors: RefCell<Vec<Finding>>,
    warnings: RefCell<Vec<(LineColumn, Warning)>>,
    has_syntax_error: Cell<bool>,
}

impl Findings {
    /// `file` is the name to report, and empty if `text` came from no file.
    pub fn new(file: &str, text: &str) -> Self {
        let line_starts = std::iter::once(0)
            .chain(text.match_indices('\n').map(|(at, _)| at + 1))
            .collect();
        Self {
            file: file.to_owned(),
            line_starts,
            text: text.to_owned(),
            locations: RefCell::default(),
            failed_paths: RefCell::default(),
            errors: RefCell::default(),
            warnings: RefCell::default(),
            has_syntax_error: Cell::default(),
        }
    }

    /// Remembers that `path` is at byte `offset`.
    pub(super) fn record_location(&self, path: &str, offset: usize) {
        let location = self.location_at(offset);
        let mut locations = self.locations.borrow_mut();
        locations.0.entry(path.to_owned()).or_insert(location);
    }

    /// Reports that the value of `path` is not among the allowed ones.
    pub fn report(&self, path: &str, found: impl fmt::Display, wanted: impl Into<String>) {
        self.report_as(Wording::Comparison, path, found.to_string(), wanted.into());
    }

    /// Reports any other error at `path`. `problem` and `fix` are whole clauses.
    pub fn report_problem(&self, path: &str, problem: impl Into<String>, fix: impl Into<String>) {
        self.report_as(Wording::Problem, path, problem.into(), fix.into());
    }

    fn report_as(&self, wording: Wording, path: &str, found: String, wanted: String) {
        let location = self.locations.borrow().of(path);
        self.push(location, path, wording, found, wanted, None);
    }

    /// Reports a problem of the whole file, at byte `offset`.
    pub(super) fn report_file(&self, offset: usize, problem: &str, fix: &str) {
        let location = self.location_at(offset);
        let (problem, fix) = (problem.to_owned(), fix.to_owned());
        self.push(location, "(file)", Wording::Problem, problem, fix, None);
    }

    /// Reports that `path` is missing, unless a line with a syntax error may have held it.
    pub(super) fn report_missing(&self, path: &str, wanted: &str) {
        if self.has_syntax_error() {
            self.failed_paths.borrow_mut().insert(path.to_owned());
        } else {
            self.report_unset(path, wanted);
        }
    }

    /// Reports that `path` has no value.
    pub(super) fn report_unset(&self, path: &str, wanted: &str) {
        self.report_as(Wording::MissingKey, path, "nothing".into(), wanted.into());
    }

    /// Whether a syntax error has hidden part of the file.
    pub(super) fn has_syntax_error(&self) -> bool {
        self.has_syntax_error.get()
    }

    /// Reports an unknown key at byte `offset`.
    pub(super) fn report_unknown(
        &self,
        offset: usize,
        path: &str,
        wanted: String,
        nearest: Option<String>,
    ) {
        let location = self.location_at(offset);
        let found = "an unknown key".to_owned();
        self.push(location, path, Wording::UnknownKey, found, wanted, nearest);
    }

    /// Reports an error in a part of the value of `path`, at byte `offset`.
    pub(super) fn report_at(&self, offset: usize, path: &str, found: String, wanted: String) {
        let location = self.location_at(offset);
        self.push(location, path, Wording::Comparison, found, wanted, None);
    }

    /// Whether `path`, a table around it or a key below it has a finding.
    pub fn has_error(&self, path: &str) -> bool {
        let encloses = |outer: &str, inner: &str| {
            inner
                .strip_prefix(outer)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        };
        self.failed_paths
            .borrow()
            .iter()
            .any(|bad| encloses(bad, path) || encloses(path, bad))
    }

    /// Whether [`Self::has_error`] holds for one of `paths`.
    pub fn has_any_error(&self, paths: &[&str]) -> bool {
        paths.iter().any(|path| self.has_error(path))
    }

    /// Whether the file sets `path`.
    pub(super) fn is_set(&self, path: &str) -> bool {
        self.locations.borrow().is_set(path)
    }

    pub fn line_of(&self, path: &str) -> usize {
        self.locations.borrow().of(path).0
    }

    /// Warns about an allowed value; `consequence` says what it leads to.
    pub fn warn(&self, path: &str, consequence: &str) {
        let location = self.locations.borrow().of(path);
        let warning = Warning {
            place: escape_invisible(&describe_place(&self.file, location)),
            text: escape_invisible(&format!("{}: {consequence}", display_path(path))),
        };
        self.warnings.borrow_mut().push((location, warning));
    }

    /// Returns everything in the order of the file.
    pub(super) fn finish(self) -> ValidationReport {
        let mut findings = self.errors.into_inner();
        let mut warnings = self.warnings.into_inner();
        findings.sort_by_key(|finding| (finding.line, finding.column));
        warnings.sort_by_key(|(location, _)| *location);
        let warnings = warnings.into_iter().map(|(_, warning)| warning).collect();
        ValidationReport {
            findings,
            warnings,
            locations: self.locations.into_inner(),
        }
    }

    /// Parses the text as TOML. A line with a syntax error is reported and blanked out, and the
    /// rest is parsed again, so that one run finds as much as possible.
    pub(super) fn parse(&self) -> Option<Document<String>> {
        if count_values(&self.text) > MAX_VALUES {
            let problem = "it has too many values and tables to fit into memory";
            self.report_file(0, problem, "remove entries");
            return None;
        }

        let mut text = self.text.clone();
        for _ in 0..MAX_SYNTAX_ERRORS {
            let error = match Document::parse(text.clone()) {
                Ok(document) => return Some(document),
                Err(error) => error,
            };

            let offset = error.span().map_or(0, |span| span.start).min(text.len());
            let message = error.message().trim().replace('\n', ", ");
            let cause = syntax::diagnose(&text, offset, &message);
            self.push(
                self.location_at(cause.offset),
                "(syntax)",
                Wording::Problem,
                cause.problem,
                cause.fix,
                None,
            );
            self.has_syntax_error.set(true);

            let range = broken_range(&text, offset)?;
            // Spaces keep the offsets of everything that follows.
            let blank: String = text[range.clone()]
                .bytes()
                .map(|byte| if byte == b'\n' { '\n' } else { ' ' })
                .collect();
            text.replace_range(range, &blank);
        }
        None
    }

    fn location_at(&self, offset: usize) -> LineColumn {
        let line = self.line_starts.partition_point(|start| *start <= offset);
        let start = self.line_starts[line - 1];
        let before = self.text.get(start..offset).unwrap_or_default();
        (line, before.chars().count() + 1)
    }

    fn push(
        &self,
        (line, column): LineColumn,
        path: &str,
        wording: Wording,
        found: String,
        wanted: String,
        nearest: Option<String>,
    ) {
        self.failed_paths.borrow_mut().insert(path.to_owned());
        if self.errors.borrow().len() >= MAX_FINDINGS {
            return;
        }
        let finding = Finding {
            file: self.file.clone(),
            line,
            column,
            key: display_path(path),
            found,
            wanted,
            nearest,
            wording,
        };
        self.errors.borrow_mut().push(finding.escaped());
    }
}

/// The part of `text` to skip because of a syntax error at `offset`; `None` if that line is blank.
fn broken_range(text: &str, offset: usize) -> Option<Range<usize>> {
    let start = text[..offset].rfind('\n').map_or(0, |at| at + 1);
    let end = text[offset..]
        .find('\n')
        .map_or(text.len(), |at| offset + at);
    let line = text[start..end].trim();
    if line.is_empty() {
        return None;
    }

    // Without their header, a table's keys would belong to the previous table, so skip them too.
    if line.starts_with('[') {
        let next_header = text[end..].find("\n[").map_or(text.len(), |at| end + at);
        return Some(start..next_header);
    }
    Some(start..end)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_unset_key_has_the_location_of_its_table() {
        let findings = Findings::new("", "a = 1\n[b]\nc = 2\n[[d]]\n");
        for (path, offset) in [("b", 6), ("b.c", 14), ("d[0]", 16)] {
            findings.record_location(path, offset);
        }
        let locations = findings.finish().locations;
        for (path, location) in [
            ("b.c", (3, 5)),
            ("b.x", (2, 1)),
            ("d[0].mac", (4, 1)),
            ("x.y", (1, 1)),
            ("", (1, 1)),
        ] {
            assert_eq!(locations.of(path), location, "{path}");
        }
    }

    #[test]
    fn every_wording_has_the_same_fields_in_json() {
        let findings = Findings::new("", "");
        findings.report("a", "0", "1");
        findings.report_problem("a", "it needs b", "set both");
        findings.report_missing("a", "a name");
        findings.report_unknown(0, "a", "one of: b".into(), None);
        let findings = findings.finish().findings;

        let expected = [
            ("found 0, wanted 1", "0", "1"),
            ("it needs b: set both", "it needs b", "set both"),
            ("not set: specify a name", "nothing", "a name"),
            ("unknown key; use one of: b", "an unknown key", "one of: b"),
        ];
        for (index, (message, found, wanted)) in expected.into_iter().enumerate() {
            assert_eq!(findings[index].to_string(), format!("1:1: a: {message}"));
            assert_eq!(
                json!(findings[index]),
                json!({"line": 1, "column": 1, "key": "a", "found": found, "wanted": wanted})
            );
        }
    }

    #[test]
    fn indexes_are_not_shown() {
        assert_eq!(
            display_path("nodes.machine[12].install.disk"),
            "nodes.machine.install.disk"
        );
        assert_eq!(display_path("schema"), "schema");
        assert_eq!(display_path("site.\"a[b]c[\""), "site.\"a[b]c[\"");
    }

    #[test]
    fn two_broken_lines_give_two_findings() {
        let findings = Findings::new("", "a = \nb = 1\nc = x\n");
        assert_eq!(findings.parse().unwrap().as_table().len(), 1);
        let lines: Vec<usize> = findings
            .finish()
            .findings
            .iter()
            .map(|finding| finding.line)
            .collect();
        assert_eq!(lines, [1, 3]);
    }

    #[test]
    fn parsing_gives_up_after_too_many_syntax_errors() {
        let findings = Findings::new("", &"<p>\n".repeat(100));
        assert!(findings.parse().is_none());
        assert_eq!(findings.finish().findings.len(), MAX_SYNTAX_ERRORS);
    }
}
