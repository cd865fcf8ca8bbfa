//! Sanitises untrusted text: serial numbers, hardware names, and what other machines and programs
//! report.
//!
//! The filter is applied where text leaves the program (log, mail, console, command output and
//! templates), so callers need not think about it. It is idempotent. JSON has its own escapes.

use std::fmt;

use unicode_normalization::char::is_combining_mark;

/// Longer than any message of ours.
pub(crate) const MAX_LINE_CHARS: usize = 8000;

/// Escapes line ends, control characters, invisible characters and direction overrides.
pub fn escape_invisible(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        // `escape_debug` would also escape these. Scripts such as Hindi and Thai need the marks.
        if matches!(character, '"' | '\'' | '\\') || is_combining_mark(character) {
            shown.push(character);
        } else {
            shown.extend(character.escape_debug());
        }
    }
    shown
}

/// `text` on one line of at most [`MAX_LINE_CHARS`] characters.
pub fn line(text: &str) -> String {
    truncate(escape_invisible(text), MAX_LINE_CHARS)
}

/// Applies [`line()`] to each line of a text whose line ends are trusted.
pub fn lines(text: &str) -> String {
    text.split('\n').map(line).collect::<Vec<_>>().join("\n")
}

/// As [`lines`], but indents the continuation lines, so that none looks like a message of its own.
pub fn message(text: &str) -> String {
    let mut shown = String::new();
    for (index, line) in lines(text.trim_end_matches('\n')).split('\n').enumerate() {
        if index > 0 {
            shown.push_str(if line.starts_with("  ") { "\n" } else { "\n  " });
        }
        shown.push_str(line);
    }
    shown
}

/// Truncates `text` to `max_chars` characters, ending with a note of its full length.
pub fn truncate(text: String, max_chars: usize) -> String {
    let count = text.chars().count();
    if count <= max_chars {
        return text;
    }

    let note = format!("... ({count} characters)");
    text.chars()
        .take(max_chars.saturating_sub(note.len()))
        .chain(note.chars())
        .collect()
}

/// One line for each row, with its cells in columns. A longer cell does not widen its column beyond
/// `max_width` characters.
pub fn aligned_lines(rows: &[impl AsRef<[String]>], max_width: usize) -> Vec<String> {
    let mut widths = vec![0; rows.first().map_or(0, |row| row.as_ref().len())];
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row.as_ref()) {
            *width = cell.chars().count().clamp(*width, max_width);
        }
    }

    let mut lines = Vec::new();
    for row in rows {
        let cells = row.as_ref().iter().zip(&widths);
        let padded = Vec::from_iter(cells.map(|(cell, width)| format!("{cell:width$}")));
        lines.push(padded.join("  ").trim_end().to_owned());
    }
    lines
}

/// Writes `args` as one sanitised line.
pub fn write_line(out: &mut impl fmt::Write, args: fmt::Arguments) -> fmt::Result {
    writeln!(out, "{}", line(&args.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_text_stays_as_it_is() {
        for text in [
            "",
            "\"K\u{f6}ln\" it's C:\\x",
            "Mu\u{308}ller & Söhne, 東京, हिन्दी",
            "LAB-1  (2 \u{b5}s)",
        ] {
            assert_eq!(line(text), text);
        }
    }

    #[test]
    fn control_characters_are_escaped_once() {
        for (text, wanted) in [
            (
                "S1\n2026-12-19T10:00:00Z n has joined",
                "S1\\n2026-12-19T10:00:00Z n has joined",
            ),
            ("a\r\n\u{85}\u{2028}", "a\\r\\n\\u{85}\\u{2028}"),
            (
                "\u{1b}]0;x\u{7}\u{9b}2J\u{7f}\0",
                "\\u{1b}]0;x\\u{7}\\u{9b}2J\\u{7f}\\0",
            ),
            (
                "a\u{202e}b\u{2066}\u{200b}",
                "a\\u{202e}b\\u{2066}\\u{200b}",
            ),
        ] {
            assert_eq!(line(text), wanted);
            assert_eq!(line(wanted), wanted);
        }
    }

    #[test]
    fn a_long_line_is_cut_and_says_so() {
        let whole = "ü".repeat(MAX_LINE_CHARS);
        assert_eq!(line(&whole), whole);
        let cut = line(&format!("{whole}ü"));
        assert_eq!(cut.chars().count(), MAX_LINE_CHARS);
        assert!(
            cut.ends_with("ü... (8001 characters)"),
            "{}",
            &cut[cut.len() - 40..]
        );
        assert_eq!(line(&cut), cut);
    }

    #[test]
    fn continuation_lines_are_indented() {
        for (text, wanted) in [
            ("one\u{7}", "one\\u{7}"),
            ("2 findings:\na: b\n\n  c\n", "2 findings:\n  a: b\n  \n  c"),
        ] {
            assert_eq!(message(text), wanted);
            assert_eq!(message(wanted), wanted);
        }
    }

    #[test]
    fn line_ends_of_ours_stay() {
        assert_eq!(lines("a\n b\u{1b}\n"), "a\n b\\u{1b}\n");
        let mut out = String::new();
        write_line(&mut out, format_args!("reason: {}", "x\nway out: y")).unwrap();
        assert_eq!(out, "reason: x\\nway out: y\n");
    }
}
