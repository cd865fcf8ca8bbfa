//! The one filter for untrusted text: serial numbers and names of hardware, and what other machines and
//! programs report.
//!
//! It is applied where text leaves the program: in the log, mails, the console, the commands' output and the
//! templates of files, so that callers need not think of it. Filtering a text twice changes nothing more.
//! JSON has escapes of its own and needs none of these.

use std::fmt;

/// The most characters of a line that are shown: more than any message of ours has.
pub const LONGEST: usize = 8000;

/// `text` with escapes for line ends, control characters, invisible characters and those that change the
/// direction of writing.
pub fn visible(text: &str) -> String {
    let quotes = ['"', '\'', '\\'];
    let mut shown = String::with_capacity(text.len());
    for part in text.split_inclusive(quotes) {
        let plain = part.strip_suffix(quotes).unwrap_or(part);
        shown.extend(plain.escape_debug());
        shown.push_str(&part[plain.len()..]);
    }
    shown
}

/// `text` on one line of at most [`LONGEST`] characters.
pub fn line(text: &str) -> String {
    at_most(visible(text), LONGEST)
}

/// Applies [`line()`] to each line of a text whose line ends are ours.
pub fn lines(text: &str) -> String {
    text.split('\n').map(line).collect::<Vec<_>>().join("\n")
}

/// As [`lines`], but indents all lines except the first, so that none of them looks like a message of its
/// own.
pub fn message(text: &str) -> String {
    let mut shown = String::new();
    for (at, line) in lines(text.trim_end_matches('\n')).split('\n').enumerate() {
        if at > 0 {
            shown.push_str(if line.starts_with("  ") { "\n" } else { "\n  " });
        }
        shown.push_str(line);
    }
    shown
}

/// Cuts `text` to `most` characters if it is longer, and says at its end how many it had.
pub fn at_most(text: String, most: usize) -> String {
    let count = text.chars().count();
    if count <= most {
        return text;
    }
    let note = format!("... ({count} characters)");
    text.chars()
        .take(most.saturating_sub(note.len()))
        .chain(note.chars())
        .collect()
}

/// Writes `words` as one line, with escaped line ends.
pub fn write_line(out: &mut impl fmt::Write, words: fmt::Arguments) -> fmt::Result {
    writeln!(out, "{}", line(&words.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_text_stays_as_it_is() {
        for text in [
            "",
            "\"K\u{f6}ln\" it's C:\\x",
            "Mu\u{308}ller & Söhne, 東京",
            "LAB-1  (2 \u{b5}s)",
        ] {
            assert_eq!(line(text), text);
        }
    }

    #[test]
    fn what_ends_a_line_or_a_terminal_would_obey_is_escaped_once() {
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
        let whole = "ü".repeat(LONGEST);
        assert_eq!(line(&whole), whole);
        let cut = line(&format!("{whole}ü"));
        assert_eq!(cut.chars().count(), LONGEST);
        assert!(
            cut.ends_with("ü... (8001 characters)"),
            "{}",
            &cut[cut.len() - 40..]
        );
        assert_eq!(line(&cut), cut);
    }

    #[test]
    fn a_message_has_one_first_line() {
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
