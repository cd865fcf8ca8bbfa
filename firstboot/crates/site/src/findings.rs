//! Collects the errors and warnings in a TOML file, each with its line and column.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use serde::Serialize;
use toml_edit::Document;

use super::shown::visible;
use super::syntax;

/// After this many syntax errors, the file is assumed not to be TOML at all.
const SYNTAX_LIMIT: usize = 20;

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
    /// What the file has.
    pub found: String,
    /// What it should have, and how to get there.
    pub wanted: String,
    /// The known key that an unknown one resembles most.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nearest: Option<String>,
}

impl Finding {
    /// Escapes terminal control characters in every field that may hold untrusted text.
    #[must_use]
    pub(super) fn escaped(self) -> Self {
        Self {
            file: visible(&self.file),
            key: visible(&self.key),
            found: visible(&self.found),
            wanted: visible(&self.wanted),
            ..self
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            file,
            line,
            column,
            key,
            found,
            wanted,
            nearest,
        } = self;
        if !file.is_empty() {
            write!(out, "{file}:")?;
        }
        write!(
            out,
            "{line}:{column}: {key}: found {found}, wanted {wanted}"
        )?;
        if let Some(name) = nearest {
            write!(out, "; did you mean {name}?")?;
        }
        Ok(())
    }
}

/// Line and column, both from 1.
pub type Place = (usize, usize);

/// The location of each key in a file. Array tables carry their index: `nodes.machine[0].mac`.
#[derive(Clone, Debug, Default)]
pub struct Places(BTreeMap<String, Place>);

impl Places {
    /// The location of `path`, or of the nearest enclosing table if the file does not set it.
    pub fn of(&self, path: &str) -> Place {
        let mut path = path;
        loop {
            if let Some(location) = self.0.get(path) {
                return *location;
            }
            match path.rfind(['.', '[']) {
                Some(end) => path = &path[..end],
                None => return (1, 1),
            }
        }
    }
}

/// `path` without array indexes, as a user writes it.
pub fn shown(path: &str) -> String {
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
pub(super) struct Judged {
    /// In the order of the file.
    pub findings: Vec<Finding>,
    /// Lines about values that are allowed but may not be intended, in the order of the file.
    pub warnings: Vec<String>,
    pub places: Places,
}

/// What the checks of one file have found so far.
pub struct Findings {
    file: String,
    line_starts: Vec<usize>,
    text: String,
    places: RefCell<Places>,
    /// The paths that have a finding.
    bad: RefCell<BTreeSet<String>>,
    list: RefCell<Vec<Finding>>,
    warnings: RefCell<Vec<(Place, String)>>,
    broken: Cell<bool>,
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
            places: RefCell::default(),
            bad: RefCell::default(),
            list: RefCell::default(),
            warnings: RefCell::default(),
            broken: Cell::default(),
        }
    }

    /// Remembers that `path` is at byte `offset`.
    pub(super) fn place(&self, path: &str, offset: usize) {
        let location = self.place_at(offset);
        self.places
            .borrow_mut()
            .0
            .entry(path.to_owned())
            .or_insert(location);
    }

    /// Reports an error at the location of `path`.
    pub fn note(&self, path: &str, found: impl Into<String>, wanted: impl Into<String>) {
        let location = self.places.borrow().of(path);
        self.push(location, path, found.into(), wanted.into(), None);
    }

    /// Reports that `path` is missing, unless a line with a syntax error may have held it.
    pub(super) fn note_missing(&self, path: &str, wanted: &str) {
        if self.is_broken() {
            self.bad.borrow_mut().insert(path.to_owned());
        } else {
            self.note(path, "nothing", wanted);
        }
    }

    /// Whether a syntax error has hidden part of the file.
    pub(super) fn is_broken(&self) -> bool {
        self.broken.get()
    }

    /// Reports an unknown key at byte `offset`.
    pub(super) fn note_unknown(
        &self,
        offset: usize,
        path: &str,
        wanted: String,
        nearest: Option<String>,
    ) {
        self.push(
            self.place_at(offset),
            path,
            "an unknown key".into(),
            wanted,
            nearest,
        );
    }

    /// Reports an error in a part of the value of `path`, at byte `offset`.
    pub(super) fn note_at(&self, offset: usize, path: &str, found: &str, wanted: String) {
        self.push(self.place_at(offset), path, found.to_owned(), wanted, None);
    }

    /// Whether `path`, a table around it or a key below it has a finding.
    pub fn is_bad(&self, path: &str) -> bool {
        let encloses = |outer: &str, inner: &str| {
            inner
                .strip_prefix(outer)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        };
        self.bad
            .borrow()
            .iter()
            .any(|bad| encloses(bad, path) || encloses(path, bad))
    }

    /// Whether the file sets `path`.
    pub(super) fn is_set(&self, path: &str) -> bool {
        self.places.borrow().0.contains_key(path)
    }

    pub fn line_of(&self, path: &str) -> usize {
        self.places.borrow().of(path).0
    }

    /// Warns about an allowed value; `consequence` says what it leads to.
    pub fn warn(&self, path: &str, consequence: &str) {
        let location = self.places.borrow().of(path);
        let file = if self.file.is_empty() {
            String::new()
        } else {
            format!("{}:", self.file)
        };
        let line = format!(
            "{file}{}:{}: {}: {consequence}",
            location.0,
            location.1,
            shown(path)
        );
        self.warnings.borrow_mut().push((location, visible(&line)));
    }

    /// Returns everything in the order of the file.
    pub(super) fn finish(self) -> Judged {
        let mut findings = self.list.into_inner();
        let mut warnings = self.warnings.into_inner();
        findings.sort_by_key(|finding| (finding.line, finding.column));
        warnings.sort_by_key(|(location, _)| *location);
        let warnings = warnings.into_iter().map(|(_, line)| line).collect();
        Judged {
            findings,
            warnings,
            places: self.places.into_inner(),
        }
    }

    /// Parses the text as TOML. A line with a syntax error is reported and blanked out, and the rest is
    /// parsed again, so that one run finds as much as possible.
    pub(super) fn parse(&self) -> Option<Document<String>> {
        let mut text = self.text.clone();
        for _ in 0..SYNTAX_LIMIT {
            let error = match Document::parse(text.clone()) {
                Ok(document) => return Some(document),
                Err(error) => error,
            };

            let offset = error.span().map_or(0, |span| span.start).min(text.len());
            let message = error.message().trim().replace('\n', ", ");
            let cause = syntax::cause(&text, offset, &message);
            self.push(
                self.place_at(cause.offset),
                "(syntax)",
                cause.found,
                cause.wanted,
                None,
            );
            self.broken.set(true);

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

    fn place_at(&self, offset: usize) -> Place {
        let line = self.line_starts.partition_point(|start| *start <= offset);
        let start = self.line_starts[line - 1];
        let column = self
            .text
            .get(start..offset)
            .unwrap_or_default()
            .chars()
            .count()
            + 1;
        (line, column)
    }

    fn push(
        &self,
        (line, column): Place,
        path: &str,
        found: String,
        wanted: String,
        nearest: Option<String>,
    ) {
        self.bad.borrow_mut().insert(path.to_owned());
        let finding = Finding {
            file: self.file.clone(),
            line,
            column,
            key: shown(path),
            found,
            wanted,
            nearest,
        };
        self.list.borrow_mut().push(finding.escaped());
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
    use super::*;

    #[test]
    fn a_key_that_the_file_does_not_set_stands_where_its_table_stands() {
        let findings = Findings::new("", "a = 1\n[b]\nc = 2\n[[d]]\n");
        for (path, offset) in [("b", 6), ("b.c", 14), ("d[0]", 16)] {
            findings.place(path, offset);
        }
        let places = findings.finish().places;
        for (path, place) in [
            ("b.c", (3, 5)),
            ("b.x", (2, 1)),
            ("d[0].mac", (4, 1)),
            ("x.y", (1, 1)),
            ("", (1, 1)),
        ] {
            assert_eq!(places.of(path), place, "{path}");
        }
    }

    #[test]
    fn indexes_are_not_shown() {
        assert_eq!(
            shown("nodes.machine[12].install.disk"),
            "nodes.machine.install.disk"
        );
        assert_eq!(shown("schema"), "schema");
        assert_eq!(shown("site.\"a[b]c[\""), "site.\"a[b]c[\"");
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
    fn what_is_no_toml_at_all_is_given_up_on() {
        let findings = Findings::new("", &"<p>\n".repeat(100));
        assert!(findings.parse().is_none());
        assert_eq!(findings.finish().findings.len(), SYNTAX_LIMIT);
    }
}
