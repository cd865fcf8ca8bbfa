//! Recognises secrets by their form, without knowing them: password hashes, credentials in URLs,
//! and values after a keyword such as `password`. Each function returns the parts of a line to
//! redact.

use std::ops::Range;

/// Words in keys whose values are secrets, in lower case.
pub(crate) const SECRET_KEYWORDS: [&str; 11] = [
    "password",
    "passwd",
    "pass",
    "passphrase",
    "auth_pass",
    "auth_code",
    "authkey",
    "auth_key",
    "secret",
    "pveauthcookie",
    "csrfpreventiontoken",
];

pub(crate) const URL_SEPARATOR: &[u8] = b"://";

/// Anything shorter is no hash, not even one with a salt of one character.
const MIN_HASH_LENGTH: usize = 8;

/// Hashes in the format of crypt(3), also with each dollar sign escaped.
pub(crate) fn password_hashes(line: &[u8]) -> Vec<Range<usize>> {
    let is_hash_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"./$=,+\\".contains(&byte);
    let mut hidden = Vec::new();
    let mut position = 0;
    while let Some(dollar_at) = line[position..]
        .iter()
        .position(|byte| *byte == b'$')
        .map(|dollar| position + dollar)
    {
        let id_length = line[dollar_at + 1..]
            .iter()
            .take_while(|byte| byte.is_ascii_alphanumeric())
            .count();
        let rest = &line[dollar_at + 1 + id_length..];
        position = dollar_at + 1;
        if (1..=8).contains(&id_length) && (rest.starts_with(b"$") || rest.starts_with(b"\\$")) {
            let length = rest.iter().take_while(|byte| is_hash_byte(**byte)).count();
            if length >= MIN_HASH_LENGTH {
                position = dollar_at + 1 + id_length + length;
                hidden.push(dollar_at..position);
            }
        }
    }
    hidden
}

/// The user name and password in a URL whose authority begins at `start`.
pub(crate) fn url_credentials(line: &[u8], start: usize) -> Option<Range<usize>> {
    let authority_length = line[start..]
        .iter()
        .take_while(|byte| !b"/ \t\"'<>".contains(byte))
        .count();
    let credentials_length = line[start..start + authority_length]
        .iter()
        .rposition(|byte| *byte == b'@')?;
    Some(start..start + credentials_length)
}

/// The value after a keyword that ends at `keyword_end` and is a key or part of one, as in
/// `passwd="x"`, `"secret": "x"` or `auth_pass x`.
pub(crate) fn value_after_keyword(
    line: &[u8],
    keyword_end: usize,
    keyword: &str,
) -> Option<Range<usize>> {
    let blank_is_enough = keyword == "auth_pass";
    let skip = |from: usize, is_skipped: &dyn Fn(u8) -> bool| {
        from + line[from..]
            .iter()
            .take_while(|byte| is_skipped(**byte))
            .count()
    };

    let key_end = skip(keyword_end, &|byte| {
        byte.is_ascii_alphanumeric() || b"_-".contains(&byte)
    });
    // `passive` and `passed` are no secrets.
    if keyword == "pass" && key_end > keyword_end {
        return None;
    }

    let sign_at = skip(key_end, &|byte| b"\"'\\ \t".contains(&byte));
    let has_sign = line.get(sign_at).is_some_and(|byte| b"=:".contains(byte));
    // One of our own messages, "KEY: found ...", which never quote a secret.
    if line[key_end..].starts_with(b": found ") {
        return None;
    }
    let has_value = has_sign || (blank_is_enough && sign_at > key_end);
    if !has_value {
        return None;
    }

    let begin = skip(if has_sign { sign_at + 1 } else { sign_at }, &|byte| {
        b" \t\\".contains(&byte)
    });
    let end = match line.get(begin) {
        Some(quote @ (b'"' | b'\'')) => skip(begin + 1, &|byte| byte != *quote),
        _ => skip(begin, &|byte| !b" \t,;<>&\"'".contains(&byte)),
    };
    (end > begin).then_some(begin..end)
}

#[cfg(test)]
mod tests {
    use crate::redact::{MAX_PEM_LINES, PemScanner};

    use super::*;

    fn masked(line: &str, hidden: &[Range<usize>]) -> String {
        let hides = |at: usize| hidden.iter().any(|range| range.contains(&at));
        line.char_indices()
            .map(|(at, c)| if hides(at) { '*' } else { c })
            .collect()
    }

    #[test]
    fn hashes_are_found_in_any_context() {
        for (line, wanted) in [
            ("root:$6$salt$abcDEF/.09:1:", "root:*******************:1:"),
            ("x=\\$6\\$salt\\$abcDEF0 y", "x=\\********************* y"),
            ("$y$j9T$abcdefgh", "***************"),
            (
                "echo $1$2 costs $5 and ${HOME}",
                "echo $1$2 costs $5 and ${HOME}",
            ),
        ] {
            assert_eq!(
                masked(line, &password_hashes(line.as_bytes())).replace('*', ""),
                wanted.replace('*', "")
            );
        }
    }

    #[test]
    fn blocks_are_followed_over_lines_and_inside_one() {
        let mut pem = PemScanner::default();
        let mut all = |lines: &[&str]| -> Vec<String> {
            lines
                .iter()
                .map(|line| masked(line, &pem.scan_line(line.as_bytes())).replace('*', ""))
                .collect()
        };
        assert_eq!(
            all(&[
                "a -----BEGIN X KEY-----",
                "12:00 MHc",
                "x -----END X KEY----- b"
            ]),
            ["a ", "", " b"]
        );
        assert_eq!(
            all(&[
                "k = \"-----BEGIN A-----\\nMHc\\n-----END A-----\" -----BEGIN B-----",
                "-----END B-----c"
            ]),
            ["k = \"\" ", "c"]
        );
        assert_eq!(all(&["-----BEGIN A-----"; MAX_PEM_LINES]).concat(), "");
        assert_eq!(
            all(&["after an end that never came"]),
            ["after an end that never came"]
        );
    }
}
