//! Crontabs that hold our lines next to an administrator's. Ours are corrected, and all others stay
//! byte for byte.

use std::io::ErrorKind;

use anyhow::{Context, Result};

use super::files;
use super::system::Sysroot;

/// The first line of a table that we create.
const HEADER_LINE: &str =
    "# cias restores its own line at each boot. Lines that you add are kept.\n";

/// Cron ignores a table that others can write.
const CRONTAB_MODE: u32 = 0o644;

/// A file below `/etc/cron.d` with one line of ours.
pub struct CronEntry {
    pub path: &'static str,
    /// Sets its own `PATH`, so that variables which an administrator sets above it do not matter.
    pub line: &'static str,
    /// The subcommand of `cias-firstboot` that the line runs. It identifies the line even after
    /// edits.
    pub command: &'static str,
}

impl CronEntry {
    /// Whether the line or the file's mode needs correcting.
    pub fn needs_update(&self, root: &Sysroot) -> Result<bool> {
        Ok(self.pending_update(root)?.is_some())
    }

    /// Corrects the line and the mode.
    pub fn write(&self, root: &Sysroot) -> Result<()> {
        match self.pending_update(root)? {
            Some(text) => files::write(&root.path(self.path), text, CRONTAB_MODE),
            None => Ok(()),
        }
    }

    /// Whether the file has our line, even a changed one.
    pub fn is_present(&self, root: &Sysroot) -> Result<bool> {
        Ok(self.without_line(root)?.is_some())
    }

    /// Removes our line and keeps all others.
    pub fn remove(&self, root: &Sysroot) -> Result<()> {
        match self.without_line(root)? {
            Some(text) => files::write(&root.path(self.path), text, CRONTAB_MODE),
            None => Ok(()),
        }
    }

    fn without_line(&self, root: &Sysroot) -> Result<Option<Vec<u8>>> {
        let text = files::read_editable(&root.path(self.path))?.unwrap_or_default();
        Ok(without_lines(&files::encode_lossless(&text), |line| {
            self.compare_line(line) != LineMatch::Unrelated
        }))
    }

    fn pending_update(&self, root: &Sysroot) -> Result<Option<Vec<u8>>> {
        let path = root.path(self.path);
        let found = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => HEADER_LINE.into(),
            found => found.with_context(|| format!("reading {}", self.path))?,
        };

        let text = with_line(&found, self.line, |line| self.compare_line(line));
        Ok((!files::has_content(&path, &text, CRONTAB_MODE)).then_some(text))
    }

    fn compare_line(&self, line: &str) -> LineMatch {
        let words: Vec<&str> = line.split_whitespace().collect();
        let is_ours =
            |pair: &[&str]| pair[0].ends_with("cias-firstboot") && pair[1] == self.command;

        if words == self.line.split_whitespace().collect::<Vec<_>>() {
            LineMatch::Identical
        } else if !line.trim_start().starts_with('#') && words.windows(2).any(is_ours) {
            LineMatch::Changed
        } else {
            LineMatch::Unrelated
        }
    }
}

/// How a line in a crontab compares to a required one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LineMatch {
    Identical,
    /// Has the same purpose but differs: our line after an edit, or an administrator's own.
    Changed,
    Unrelated,
}

/// The crontab with the `wanted` line in it.
///
/// If that line is present, only its duplicates are removed. Otherwise it replaces the first changed
/// line, or else it is appended.
fn with_line(text: &[u8], wanted: &str, compare: impl Fn(&str) -> LineMatch) -> Vec<u8> {
    let line_match = |line: &[u8]| match compare(&String::from_utf8_lossy(line)) {
        // Cron ignores a last line without a newline, and takes a carriage return as part of the
        // command.
        LineMatch::Identical if !line.ends_with(b"\n") || line.ends_with(b"\r\n") => {
            LineMatch::Changed
        }
        line_match => line_match,
    };
    let wanted = format!("{wanted}\n");
    let mut lines: Vec<&[u8]> = text.split_inclusive(|byte| *byte == b'\n').collect();
    let position_of = |kind| lines.iter().position(|line| line_match(line) == kind);

    if let Some(first) = position_of(LineMatch::Identical) {
        let mut later = lines.split_off(first + 1);
        later.retain(|line| line_match(line) != LineMatch::Identical);
        lines.extend(later);
    } else if let Some(first) = position_of(LineMatch::Changed) {
        lines[first] = wanted.as_bytes();
    } else {
        if text.last().is_some_and(|byte| *byte != b'\n') {
            lines.push(b"\n");
        }
        lines.push(wanted.as_bytes());
    }
    lines.concat()
}

/// The crontab without the lines that match `is_ours`, or `None` if there are none.
fn without_lines(text: &[u8], is_ours: impl Fn(&str) -> bool) -> Option<Vec<u8>> {
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    let new = lines
        .filter(|line| !is_ours(&String::from_utf8_lossy(line)))
        .collect::<Vec<_>>()
        .concat();
    (new != text).then_some(new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Tree;

    fn correct(text: &[u8]) -> Option<Vec<u8>> {
        let new = with_line(text, "ours a", |line| match line.trim_end() {
            "ours a" => LineMatch::Identical,
            line if line.starts_with("ours ") => LineMatch::Changed,
            _ => LineMatch::Unrelated,
        });
        (new != text).then_some(new)
    }

    #[test]
    fn lines_of_others_stay_byte_for_byte() {
        let others = b"# M\xfcller\r\n\nothers".as_slice();
        assert_eq!(correct(others), Some([others, b"\nours a\n"].concat()));
        assert_eq!(correct(&[b"ours a\n", others].concat()), None);
        assert_eq!(
            correct(&[b"ours b\nours c\n", others].concat()),
            Some([b"ours a\nours c\n", others].concat())
        );
    }

    #[test]
    fn duplicates_are_removed_and_a_missing_newline_is_added() {
        assert_eq!(
            correct(b"ours b\nours a\nours c\nours a\n").unwrap(),
            b"ours b\nours a\nours c\n"
        );
        assert_eq!(correct(b"others\nours a").unwrap(), b"others\nours a\n");
    }

    #[test]
    fn removing_a_line_keeps_the_rest_byte_for_byte() {
        let is_ours = |line: &str| line.trim_end() == "ours";
        assert_eq!(
            without_lines(b"# M\xfcller\nours\n\nothers", is_ours).unwrap(),
            b"# M\xfcller\n\nothers"
        );
        assert_eq!(without_lines(b"others\n", is_ours), None);
    }

    const TABLE: CronEntry = CronEntry {
        path: "/etc/cron.d/cias",
        line: "0 4 * * 1 root test ! -x /x || cias-firstboot backup-gateway >/dev/null",
        command: "backup-gateway",
    };

    /// The file's text after a correction, or nothing if it was right already.
    fn written(text: Option<&str>) -> Option<String> {
        let tree = Tree::from_text("/etc/cron.d/\n");
        let root = tree.root();
        let path = tree.root().path(TABLE.path);
        if let Some(text) = text {
            files::write(&path, text, CRONTAB_MODE).unwrap();
        }
        let is_due = TABLE.needs_update(&root).unwrap();
        TABLE.write(&root).unwrap();
        assert!(!TABLE.needs_update(&root).unwrap());
        is_due.then(|| std::fs::read_to_string(&path).unwrap())
    }

    #[test]
    fn a_file_that_is_missing_is_written_and_one_that_says_the_same_is_not() {
        assert_eq!(
            written(None),
            Some(format!("{HEADER_LINE}{}\n", TABLE.line))
        );
        assert_eq!(
            written(Some(&format!(
                "# mine\n{}\n",
                TABLE.line.replace(' ', "\t ")
            ))),
            None
        );
    }

    #[test]
    fn in_a_file_of_cron_added_lines_stay_and_ours_is_corrected_or_added() {
        let ours = TABLE.line;
        let others = "# mine\nPATH=/opt\n5 5 * * * root cias-firstboot export-vms\n";
        for text in [format!("{others}{ours}\n"), format!("{ours}\n{others}")] {
            assert_eq!(written(Some(&text)), None);
            assert_eq!(written(Some(&text.replace("0 4 *", "0 5 *"))), Some(text));
        }
        let commented = format!("{others}#{ours}\n");
        assert_eq!(
            written(Some(&commented)),
            Some(format!("{commented}{ours}\n"))
        );
    }

    #[test]
    fn a_file_that_others_may_write_gets_its_mode_back() {
        let tree = Tree::from_text("/etc/cron.d/\n");
        let path = tree.root().path(TABLE.path);
        files::write(&path, format!("{}\n", TABLE.line), 0o666).unwrap();
        TABLE.write(&tree.root()).unwrap();
        assert!(files::has_content(
            &path,
            format!("{}\n", TABLE.line),
            CRONTAB_MODE
        ));
    }
}
