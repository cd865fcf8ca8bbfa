//! Explains a TOML syntax error in plain words.

use super::{lookalikes, shown};

/// The fallback advice.
const WANTED_TOML_LINE: &str = "a line of TOML: key = value";

/// Comment markers of other languages.
const FOREIGN_COMMENT_MARKERS: [&str; 5] = ["//", ";", "--", "/*", "<!--"];

/// The beginning of a parser message, and the "found" and "wanted" texts that replace it.
const PARSER_MESSAGES: [(&str, &str, &str); 11] = [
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
    ("key with no value", "a line without =", WANTED_TOML_LINE),
    ("invalid key-value pair", "no key", WANTED_TOML_LINE),
    ("unquoted keys cannot be empty", "no key", WANTED_TOML_LINE),
];

/// Words that mean true or false in other formats.
const BOOLEAN_WORDS: [&str; 6] = ["true", "false", "yes", "no", "on", "off"];

/// The probable cause of a syntax error.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SyntaxProblem {
    pub(crate) offset: usize,
    /// Never includes a value, which may be a secret.
    pub(crate) found: String,
    pub(crate) wanted: String,
}

/// Diagnoses the error that the parser reports with `message` at `offset` of `text`.
pub(super) fn diagnose(text: &str, offset: usize, message: &str) -> SyntaxProblem {
    let start = text[..offset].rfind('\n').map_or(0, |at| at + 1);
    let line = text[start..].lines().next().unwrap_or_default();
    let problem = |offset, found: &str, wanted: &str| SyntaxProblem {
        offset,
        found: found.into(),
        wanted: wanted.into(),
    };

    if ["```", "~~~"]
        .iter()
        .any(|fence| line.trim_start().starts_with(fence))
    {
        return problem(start, "a fence of Markdown", "no such line: delete it");
    }
    if FOREIGN_COMMENT_MARKERS
        .iter()
        .any(|mark| line.trim_start().starts_with(mark))
    {
        return problem(start, "a comment that does not begin with #", "# before it");
    }

    let (statement, open) = mask_strings(line);
    // An unclosed string may end with a lookalike of a quote.
    let in_open_string = open.and_then(|at| {
        lookalikes::find_first(&line[at..])
            .map(|(distance, name, instead)| (at + distance, name, instead))
    });
    if let Some((at, name, instead)) = lookalikes::find_first(&statement).or(in_open_string) {
        return problem(start + at, name, &instead);
    }

    if message.contains("duplicate key") {
        return diagnose_duplicate(text, start, line).unwrap_or_else(|| {
            problem(
                offset,
                "a key or table that stands there already",
                "it once",
            )
        });
    }
    if let Some(at) = unclosed_triple_quote(text)
        && text[offset..].trim().is_empty()
    {
        return problem(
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
            return problem(start, "the header of a table that is not whole", wanted);
        }
        None => return translate_parser_message(offset, message),
    };
    let from_value = line[after_equals..].trim_start_matches([' ', '\t', '[', '{']);
    let value_offset = statement.len() - from_value.len();
    let at = start + value_offset;
    let value = statement[value_offset..].trim_end();

    if from_value.is_empty() {
        problem(at, "no value", WANTED_TOML_LINE)
    } else if BOOLEAN_WORDS.contains(&value.to_lowercase().as_str()) {
        problem(at, value, "true or false, in lower-case letters")
    } else if value.starts_with(|c: char| c.is_alphanumeric() || "./~$+-".contains(c))
        && !value.chars().all(|c| c.is_ascii_digit())
    {
        problem(
            at,
            "a value without quotes that is no number",
            &quoting_advice(&statement),
        )
    } else if let Some(at) = open
        && !line.contains("\"\"\"")
    {
        problem(
            start + at,
            "a quote that nothing closes",
            "the same one at the end of the text",
        )
    } else {
        translate_parser_message(offset, message)
    }
}

/// Translates the parser's `message`, or passes it on if it is unknown.
fn translate_parser_message(offset: usize, message: &str) -> SyntaxProblem {
    let known = PARSER_MESSAGES
        .iter()
        .find(|(prefix, ..)| message.starts_with(prefix));
    let (found, wanted) = known.map_or((message, WANTED_TOML_LINE), |(_, found, wanted)| {
        (*found, *wanted)
    });
    SyntaxProblem {
        offset,
        found: found.into(),
        wanted: wanted.into(),
    }
}

/// The advice for an unquoted value, with the key of its line as the example.
fn quoting_advice(statement: &str) -> String {
    // Show only a plain name: anything else may be a misplaced secret.
    let is_name = |key: &&str| key.split('.').all(|part| shown::describe_key(part) == part);
    let key = statement
        .split_once('=')
        .map(|(key, _)| key.trim())
        .filter(is_name);
    let key = key.map_or_else(String::new, |key| format!("{key} = "));
    format!("quotes around a text, as in {key}\"...\", and of a number its digits alone")
}

/// The offset of an unclosed triple quote.
fn unclosed_triple_quote(text: &str) -> Option<usize> {
    let offsets: Vec<usize> = text.match_indices("\"\"\"").map(|(at, _)| at).collect();
    if offsets.len() % 2 == 1 {
        offsets.last().copied()
    } else {
        None
    }
}

/// Replaces strings and comments with spaces, which keeps all offsets. Also returns the offset of
/// an unclosed quote.
fn mask_strings(line: &str) -> (String, Option<usize>) {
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
fn diagnose_duplicate(text: &str, start: usize, line: &str) -> Option<SyntaxProblem> {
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
        return Some(SyntaxProblem {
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
    Some(SyntaxProblem {
        offset,
        found,
        wanted: "it once: delete one of the two lines".into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_and_comments_are_masked() {
        for (line, shown, open) in [
            ("a = \"b = c\" # d", "a =            ", None),
            ("a = \"b\\\"c\" d", "a =        d", None),
            ("a = 'b\\' c", "a =      c", None),
            ("a = \"b\u{201d}", "a =      ", Some(4)),
            ("a = b", "a = b", None),
        ] {
            assert_eq!(mask_strings(line), (shown.to_owned(), open), "{line}");
        }
    }

    #[test]
    fn a_text_without_an_end_is_named_where_it_begins() {
        let text = "a = \"\"\"b\"\"\"\nc = [\"\"\"\nd\n]\n";
        assert_eq!(
            diagnose(text, text.len(), "").offset,
            text.find('[').unwrap() + 1
        );
        assert_eq!(diagnose("a = \"\"\"b\"\"\"\n", 12, "said").found, "said");
    }

    #[test]
    fn a_list_may_have_lines_of_its_own() {
        let cause = diagnose(
            "a = [\n  10.0.0.1,\n]\n",
            12,
            "invalid float, expected nothing",
        );
        let wanted = "quotes around a text, as in \"...\", and of a number its digits alone";
        assert_eq!((cause.offset, cause.wanted.as_str()), (8, wanted));
    }

    #[test]
    fn a_diagnosis_has_the_location_but_not_the_value() {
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
            let cause = diagnose(&format!("x = 1\n{line}\n"), 9, said);
            assert_eq!(
                (cause.offset - 6, cause.found.as_str()),
                (at, found),
                "{line}"
            );
        }
    }
}
