//! Explains a TOML syntax error in plain words.

use super::{lookalikes, shown};

/// The fallback advice.
const TOML_LINE_ADVICE: &str = "write the line as key = value";

/// Comment markers of other languages.
const FOREIGN_COMMENT_MARKERS: [&str; 5] = ["//", ";", "--", "/*", "<!--"];

/// The beginning of a parser message, and the problem and the fix that replace it.
const PARSER_MESSAGES: [(&str, &str, &str); 11] = [
    (
        "unexpected leading zero",
        "the number begins with 0",
        "remove the 0",
    ),
    ("extra `=`", "the line has a second =", "remove it"),
    (
        "missing comma between array elements",
        "two entries of the list are not separated",
        "put a comma between them",
    ),
    (
        "unclosed array",
        "the list is not closed",
        "add ] at its end",
    ),
    (
        "missing escaped value",
        "the string has a single backslash",
        "double it, or use single quotes",
    ),
    (
        "unexpected key or value",
        "text follows the value",
        "put several values in [ ], and begin a comment with #",
    ),
    (
        "invalid basic string",
        "the string has an invalid character",
        "remove it",
    ),
    (
        "invalid literal string",
        "the string has an invalid character",
        "remove it",
    ),
    ("key with no value", "the line has no =", TOML_LINE_ADVICE),
    (
        "invalid key-value pair",
        "the key is missing",
        TOML_LINE_ADVICE,
    ),
    (
        "unquoted keys cannot be empty",
        "the key is missing",
        TOML_LINE_ADVICE,
    ),
];

/// Words that mean true or false in other formats.
const BOOLEAN_WORDS: [&str; 6] = ["true", "false", "yes", "no", "on", "off"];

/// The probable cause of a syntax error.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SyntaxProblem {
    pub(crate) offset: usize,
    /// Never includes a value, which may be a secret.
    pub(crate) problem: String,
    pub(crate) fix: String,
}

impl SyntaxProblem {
    fn new(offset: usize, problem: &str, fix: &str) -> Self {
        Self {
            offset,
            problem: problem.into(),
            fix: fix.into(),
        }
    }
}

/// Diagnoses the error that the parser reports with `message` at `offset` of `text`.
pub(super) fn diagnose(text: &str, offset: usize, message: &str) -> SyntaxProblem {
    let start = text[..offset].rfind('\n').map_or(0, |at| at + 1);
    let line = text[start..].lines().next().unwrap_or_default();
    let cause = SyntaxProblem::new;
    let begins_with = |marks: &[&str]| marks.iter().any(|mark| line.trim_start().starts_with(mark));

    if begins_with(&["```", "~~~"]) {
        return cause(start, "this is a Markdown code fence", "delete the line");
    }
    if begins_with(&FOREIGN_COMMENT_MARKERS) {
        return cause(start, "this is not a TOML comment", "begin it with #");
    }

    let (statement, open) = mask_strings(line);
    // An unclosed string may end with a lookalike of a quote.
    let in_open_string = open.and_then(|at| {
        lookalikes::find_first(&line[at..])
            .map(|(distance, name, instead)| (at + distance, name, instead))
    });
    if let Some((at, name, instead)) = lookalikes::find_first(&statement).or(in_open_string) {
        return cause(
            start + at,
            &format!("this is {name}"),
            &format!("type {instead}"),
        );
    }

    if message.contains("duplicate key") {
        return diagnose_duplicate(text, start, line).unwrap_or_else(|| {
            cause(
                offset,
                "this key or table is defined twice",
                "remove one of them",
            )
        });
    }
    if let Some(at) = unclosed_triple_quote(text)
        && text[offset..].trim().is_empty()
    {
        return cause(
            at,
            "the multi-line string is not closed",
            "add three quotes at its end",
        );
    }

    let after_equals = match statement.find('=') {
        Some(at) => at + 1,
        // A line of a multi-line list has no key.
        None if message.starts_with("invalid") || message.starts_with("string values") => 0,
        None if line.trim_start().starts_with('[') => {
            let fix = "write it on a line of its own, like [network] or [[nas]]";
            return cause(start, "the table header is malformed", fix);
        }
        None => return translate_parser_message(offset, message),
    };
    let from_value = line[after_equals..].trim_start_matches([' ', '\t', '[', '{']);
    let value_offset = statement.len() - from_value.len();
    let at = start + value_offset;
    let value = statement[value_offset..].trim_end();

    if from_value.is_empty() {
        cause(at, "the value is missing", TOML_LINE_ADVICE)
    } else if BOOLEAN_WORDS.contains(&value.to_lowercase().as_str()) {
        cause(
            at,
            &format!("{value} is not a boolean"),
            "write true or false, in lower-case letters",
        )
    } else if value.starts_with(|c: char| c.is_alphanumeric() || "./~$+-".contains(c))
        && !value.chars().all(|c| c.is_ascii_digit())
    {
        cause(
            at,
            "the value has no quotes and is not a number",
            &quoting_advice(&statement),
        )
    } else if let Some(at) = open
        && !line.contains("\"\"\"")
    {
        cause(
            start + at,
            "the string is not closed",
            "add the matching quote at its end",
        )
    } else {
        translate_parser_message(offset, message)
    }
}

/// Translates the parser's `message`, or passes it on if it is unknown.
fn translate_parser_message(offset: usize, message: &str) -> SyntaxProblem {
    for (prefix, problem, fix) in PARSER_MESSAGES {
        if message.starts_with(prefix) {
            return SyntaxProblem::new(offset, problem, fix);
        }
    }
    SyntaxProblem::new(offset, message, TOML_LINE_ADVICE)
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
    format!("put text in quotes, as in {key}\"...\", and write a number with digits only")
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
        let name = line.split(']').next()?;
        Some(name.split_whitespace().collect::<String>())
    };

    if let Some(name) = header(line) {
        let first = before
            .iter()
            .position(|line| header(line).as_ref() == Some(&name))?
            + 1;
        let problem = format!("this table already begins in line {first}");
        let fix = "put all its keys below one header";
        return Some(SyntaxProblem::new(offset, &problem, fix));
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
    let problem = format!("this key is already set in line {first}");
    let fix = "delete one of the two lines";
    Some(SyntaxProblem::new(offset, &problem, fix))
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
        assert_eq!(diagnose("a = \"\"\"b\"\"\"\n", 12, "said").problem, "said");
    }

    #[test]
    fn a_list_may_have_lines_of_its_own() {
        let cause = diagnose(
            "a = [\n  10.0.0.1,\n]\n",
            12,
            "invalid float, expected nothing",
        );
        let fix = "put text in quotes, as in \"...\", and write a number with digits only";
        assert_eq!((cause.offset, cause.fix.as_str()), (8, fix));
    }

    #[test]
    fn a_diagnosis_has_the_location_but_not_the_value() {
        let said = "what the parser says";
        for (line, at, problem) in [
            ("a = b.c", 4, "the value has no quotes and is not a number"),
            (
                "a = [10.0.0.1, 10.0.0.2]",
                5,
                "the value has no quotes and is not a number",
            ),
            ("a = \u{201c}b\u{201d}", 4, "this is a curly quote"),
            ("a = \"b\u{201d}", 6, "this is a curly quote"),
            ("a =\u{a0}1", 3, "this is a no-break space"),
            ("a = Yes", 4, "Yes is not a boolean"),
            ("a = \"b", 4, "the string is not closed"),
            ("a = 'b\"", 4, "the string is not closed"),
            ("a = b\"", 4, "the value has no quotes and is not a number"),
            ("  // b", 0, "this is not a TOML comment"),
            ("[ab c", 0, "the table header is malformed"),
            ("a = \"b\" c = 1", 3, said),
            ("a =", 3, "the value is missing"),
            ("a = 99999999999999999999", 3, said),
            ("a: b", 3, said),
            ("  ```", 0, "this is a Markdown code fence"),
        ] {
            // The parser stops at the fourth character of the second line.
            let cause = diagnose(&format!("x = 1\n{line}\n"), 9, said);
            assert_eq!(
                (cause.offset - 6, cause.problem.as_str()),
                (at, problem),
                "{line}"
            );
        }
    }
}
