//! Explains a TOML syntax error in plain words.

use super::{lookalikes, shown};

/// The fallback advice.
const LINE: &str = "a line of TOML: key = value";

/// Comment markers of other languages.
const COMMENTS: [&str; 5] = ["//", ";", "--", "/*", "<!--"];

/// The beginning of a parser message, and the "found" and "wanted" texts that replace it.
const SAID: [(&str, &str, &str); 11] = [
    (
        "unexpected leading zero",
        "a number that begins with 0",
        "it without the 0",
    ),
    ("extra `=`", "a second =", "one alone"),
    (
        "missing comma between array elements",
        "two entries of a list without a comma between them",
        "one there",
    ),
    (
        "unclosed array",
        "a list that nothing closes",
        "] at its end",
    ),
    (
        "missing escaped value",
        "a single backslash",
        "two of them, or the text in single quotes",
    ),
    (
        "unexpected key or value",
        "more behind the value",
        "the line to end there: several values stand in [ ], a comment behind #",
    ),
    (
        "invalid basic string",
        "a character that no text has",
        "the text without it",
    ),
    (
        "invalid literal string",
        "a character that no text has",
        "the text without it",
    ),
    ("key with no value", "a line without =", LINE),
    ("invalid key-value pair", "no key", LINE),
    ("unquoted keys cannot be empty", "no key", LINE),
];

/// Words that mean true or false in other formats.
const FLAGS: [&str; 6] = ["true", "false", "yes", "no", "on", "off"];

/// The probable cause of a syntax error.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Cause {
    pub offset: usize,
    /// Never includes a value, which may be a secret.
    pub found: String,
    pub wanted: String,
}

/// Diagnoses the error that the parser reports with `message` at `offset` of `text`.
pub(super) fn cause(text: &str, offset: usize, message: &str) -> Cause {
    let start = text[..offset].rfind('\n').map_or(0, |at| at + 1);
    let line = text[start..].lines().next().unwrap_or_default();
    let cause = |offset, found: &str, wanted: &str| Cause {
        offset,
        found: found.into(),
        wanted: wanted.into(),
    };

    if ["```", "~~~"]
        .iter()
        .any(|fence| line.trim_start().starts_with(fence))
    {
        return cause(start, "a fence of Markdown", "no such line: delete it");
    }
    if COMMENTS
        .iter()
        .any(|mark| line.trim_start().starts_with(mark))
    {
        return cause(start, "a comment that does not begin with #", "# before it");
    }

    let (statement, open) = outside_quotes(line);
    // An unclosed string may end with a lookalike of a quote.
    let inside = open.and_then(|at| {
        lookalikes::first(&line[at..]).map(|(behind, name, instead)| (at + behind, name, instead))
    });
    if let Some((at, name, instead)) = lookalikes::first(&statement).or(inside) {
        return cause(start + at, name, &instead);
    }

    if message.contains("duplicate key") {
        return twice(text, start, line).unwrap_or_else(|| {
            cause(
                offset,
                "a key or table that stands there already",
                "it once",
            )
        });
    }
    if let Some(at) = open_text(text)
        && text[offset..].trim().is_empty()
    {
        return cause(
            at,
            "three quotes that nothing closes",
            "three more at the end of the text",
        );
    }

    let after_equals = match statement.find('=') {
        Some(at) => at + 1,
        // A line of a multi-line list has no key.
        None if ["invalid", "string values"]
            .iter()
            .any(|about| message.starts_with(about)) =>
        {
            0
        }
        None if line.trim_start().starts_with('[') => {
            let wanted = "the name of a table in brackets, alone in its line: [network], or [[nas]] for one of several";
            return cause(start, "the header of a table that is not whole", wanted);
        }
        None => return said(offset, message),
    };
    let from_value = line[after_equals..].trim_start_matches([' ', '\t', '[', '{']);
    let value_offset = statement.len() - from_value.len();
    let at = start + value_offset;
    let value = statement[value_offset..].trim_end();

    if from_value.is_empty() {
        cause(at, "no value", LINE)
    } else if FLAGS.contains(&value.to_lowercase().as_str()) {
        cause(at, value, "true or false, in lower-case letters")
    } else if value.starts_with(|c: char| c.is_alphanumeric() || "./~$+-".contains(c))
        && !value.chars().all(|c| c.is_ascii_digit())
    {
        cause(
            at,
            "a value without quotes that is no number",
            &quotes(&statement),
        )
    } else if let Some(at) = open
        && !line.contains("\"\"\"")
    {
        cause(
            start + at,
            "a quote that nothing closes",
            "the same one at the end of the text",
        )
    } else {
        said(offset, message)
    }
}

/// Translates the parser's `message`, or passes it on if it is unknown.
fn said(offset: usize, message: &str) -> Cause {
    let known = SAID.iter().find(|(said, ..)| message.starts_with(said));
    let (found, wanted) = known.map_or((message, LINE), |(_, found, wanted)| (*found, *wanted));
    Cause {
        offset,
        found: found.into(),
        wanted: wanted.into(),
    }
}

/// The advice for an unquoted value, with the key of its line as the example.
fn quotes(statement: &str) -> String {
    // Show only a plain name: anything else may be a misplaced secret.
    let is_name = |key: &&str| key.split('.').all(|part| shown::name(part) == part);
    let key = statement
        .split_once('=')
        .map(|(key, _)| key.trim())
        .filter(is_name);
    let key = key.map_or_else(String::new, |key| format!("{key} = "));
    format!("quotes around a text, as in {key}\"...\", and of a number its digits alone")
}

/// The offset of an unclosed triple quote.
fn open_text(text: &str) -> Option<usize> {
    let marks: Vec<usize> = text.match_indices("\"\"\"").map(|(at, _)| at).collect();
    marks.last().copied().filter(|_| marks.len() % 2 == 1)
}

/// Replaces strings and comments with spaces, which keeps all offsets. Also returns the offset of an
/// unclosed quote.
fn outside_quotes(line: &str) -> (String, Option<usize>) {
    let mut masked = String::new();
    let mut open: Option<(usize, char)> = None;
    let mut is_escaped = false;
    for (at, c) in line.char_indices() {
        match open {
            None if c == '#' => {
                masked.extend(std::iter::repeat_n(' ', line.len() - at));
                break;
            }
            None if c == '"' || c == '\'' => open = Some((at, c)),
            None => {
                masked.push(c);
                continue;
            }
            Some((_, quote)) if quote == c && !is_escaped => open = None,
            Some((_, quote)) => is_escaped = c == '\\' && quote == '"' && !is_escaped,
        }
        masked.extend(std::iter::repeat_n(' ', c.len_utf8()));
    }
    (masked, open.map(|(at, _)| at))
}

/// Explains a key or header at `start` that an earlier line already has.
fn twice(text: &str, start: usize, line: &str) -> Option<Cause> {
    let offset = start + (line.len() - line.trim_start().len());
    let before: Vec<&str> = text[..start].lines().collect();
    let header = |line: &str| {
        let line = line.trim_start().strip_prefix('[')?;
        Some(
            line.split(']')
                .next()?
                .split_whitespace()
                .collect::<String>(),
        )
    };

    if let Some(name) = header(line) {
        let first = before
            .iter()
            .position(|line| header(line).as_ref() == Some(&name))?
            + 1;
        let found = format!("the header of a table that line {first} begins already");
        return Some(Cause {
            offset,
            found,
            wanted: "all keys of a table below one header".into(),
        });
    }

    let key = |line: &str| Some(line.split_once('=')?.0.trim().to_owned());
    let table = before
        .iter()
        .rposition(|line| header(line).is_some())
        .map_or(0, |at| at + 1);
    let name = key(line)?;
    let first = before[table..]
        .iter()
        .position(|line| key(line).as_ref() == Some(&name))?
        + table
        + 1;
    let found = format!("a key that line {first} sets already");
    Some(Cause {
        offset,
        found,
        wanted: "it once: delete one of the two lines".into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_stands_in_quotes_is_left_out() {
        for (line, shown, open) in [
            ("a = \"b = c\" # d", "a =            ", None),
            ("a = \"b\\\"c\" d", "a =        d", None),
            ("a = 'b\\' c", "a =      c", None),
            ("a = \"b\u{201d}", "a =      ", Some(4)),
            ("a = b", "a = b", None),
        ] {
            assert_eq!(outside_quotes(line), (shown.to_owned(), open), "{line}");
        }
    }

    #[test]
    fn a_text_without_an_end_is_named_where_it_begins() {
        let text = "a = \"\"\"b\"\"\"\nc = [\"\"\"\nd\n]\n";
        assert_eq!(
            cause(text, text.len(), "").offset,
            text.find('[').unwrap() + 1
        );
        assert_eq!(cause("a = \"\"\"b\"\"\"\n", 12, "said").found, "said");
    }

    #[test]
    fn a_list_may_have_lines_of_its_own() {
        let cause = cause(
            "a = [\n  10.0.0.1,\n]\n",
            12,
            "invalid float, expected nothing",
        );
        let wanted = "quotes around a text, as in \"...\", and of a number its digits alone";
        assert_eq!((cause.offset, cause.wanted.as_str()), (8, wanted));
    }

    #[test]
    fn the_cause_is_told_with_its_place_and_without_the_value() {
        let said = "what the parser says";
        for (line, at, found) in [
            ("a = b.c", 4, "a value without quotes that is no number"),
            (
                "a = [10.0.0.1, 10.0.0.2]",
                5,
                "a value without quotes that is no number",
            ),
            ("a = \u{201c}b\u{201d}", 4, "a curly quote"),
            ("a = \"b\u{201d}", 6, "a curly quote"),
            ("a =\u{a0}1", 3, "a no-break space"),
            ("a = Yes", 4, "Yes"),
            ("a = \"b", 4, "a quote that nothing closes"),
            ("a = 'b\"", 4, "a quote that nothing closes"),
            ("a = b\"", 4, "a value without quotes that is no number"),
            ("  // b", 0, "a comment that does not begin with #"),
            ("[ab c", 0, "the header of a table that is not whole"),
            ("a = \"b\" c = 1", 3, said),
            ("a =", 3, "no value"),
            ("a = 99999999999999999999", 3, said),
            ("a: b", 3, said),
            ("  ```", 0, "a fence of Markdown"),
        ] {
            // The parser stops at the fourth character of the second line.
            let cause = cause(&format!("x = 1\n{line}\n"), 9, said);
            assert_eq!(
                (cause.offset - 6, cause.found.as_str()),
                (at, found),
                "{line}"
            );
        }
    }
}
