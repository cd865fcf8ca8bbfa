//! Recognises secrets by their form, without knowing them: password hashes, credentials in URLs,
//! and values after a keyword such as `password`. Each function returns the parts of a line to
//! redact.

use std::ops::Range;

/// Words in keys whose values are secrets, in lower case.
pub(crate) const SECRET_KEYWORDS: [&str; 15] = [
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
    "token",
    "apikey",
    "api_key",
    "authorization",
];

pub(crate) const URL_SEPARATOR: &[u8] = b"://";

/// Anything shorter is no hash, not even one with a salt of one character.
const MIN_HASH_LENGTH: usize = 8;

/// Hashes in the format of crypt(3), also with each dollar sign escaped.
pub(crate) fn password_hashes(line: &[u8]) -> Vec<Range<usize>> {
    let is_hash_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"./$=,+\\".contains(&byte);
    let mut hidden = Vec::new();
    let mut position = 0;
    loop {
        let dollar_at = skip_while(line, position, |byte| byte != b'$');
        if dollar_at == line.len() {
            return hidden;
        }

        position = dollar_at + 1;
        let id_end = skip_while(line, position, |byte| byte.is_ascii_alphanumeric());
        let rest = &line[id_end..];
        if (1..=8).contains(&(id_end - position))
            && (rest.starts_with(b"$") || rest.starts_with(b"\\$"))
        {
            let end = skip_while(line, id_end, is_hash_byte);
            if end - id_end >= MIN_HASH_LENGTH {
                hidden.push(dollar_at..end);
                position = end;
            }
        }
    }
}

/// The position of the first byte from `from` on that is not skipped, or the end of the line.
fn skip_while(line: &[u8], from: usize, is_skipped: impl Fn(u8) -> bool) -> usize {
    from + line[from..]
        .iter()
        .take_while(|byte| is_skipped(**byte))
        .count()
}

/// The user name and password in a URL whose authority begins at `start`.
pub(crate) fn url_credentials(line: &[u8], start: usize) -> Option<Range<usize>> {
    let end = skip_while(line, start, |byte| !b"/ \t\"'<>".contains(&byte));
    let credentials_length = line[start..end].iter().rposition(|byte| *byte == b'@')?;
    Some(start..start + credentials_length)
}

/// The value after a keyword that ends at `keyword_end` and is a key or part of one, as in
/// `passwd="x"`, `"secret": "x"`, `--cipassword x` or `auth_pass x`.
pub(crate) fn value_after_keyword(
    line: &[u8],
    keyword_end: usize,
    keyword: &str,
) -> Option<Range<usize>> {
    let is_key_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    let key_before = line[..keyword_end]
        .iter()
        .rev()
        .take_while(|byte| is_key_byte(**byte));
    let is_option = key_before.last() == Some(&b'-');
    let blank_is_enough = is_option || keyword == "auth_pass";

    let key_end = skip_while(line, keyword_end, is_key_byte);
    // `passive`, `passed` and corosync's `token_coefficient` are no secrets.
    if matches!(keyword, "pass" | "token") && key_end > keyword_end {
        return None;
    }
    // In a site's JSON, this key has the name of an API token.
    if line[..keyword_end].ends_with(b"\"token") {
        return None;
    }

    let sign_at = skip_while(line, key_end, |byte| b"\"'\\ \t".contains(&byte));
    let has_sign = line.get(sign_at).is_some_and(|byte| b"=:".contains(byte));
    // One of our own messages, "KEY: found ...", which never quote a secret.
    if line[key_end..].starts_with(b": found ") {
        return None;
    }
    let has_value = has_sign || (blank_is_enough && sign_at > key_end);
    if !has_value {
        return None;
    }

    let after_key = if has_sign {
        sign_at + 1
    } else {
        // A quote that closes the key does not open the value.
        skip_while(line, key_end, |byte| b"\"'\\".contains(&byte))
    };
    let begin = skip_while(line, after_key, |byte| b" \t\\".contains(&byte));
    let end = match line.get(begin) {
        Some(quote @ (b'"' | b'\'')) => skip_while(line, begin + 1, |byte| byte != *quote),
        // The value of this header is a scheme, a blank and the secret.
        _ if keyword == "authorization" => skip_while(line, begin, |byte| !b"\"'".contains(&byte)),
        // A password in a command line may have any punctuation.
        _ if is_option && !has_sign => skip_while(line, begin, |byte| !b" \t".contains(&byte)),
        _ => skip_while(line, begin, |byte| !b" \t,;<>&\"'".contains(&byte)),
    };

    // corosync's `token` is a number of milliseconds.
    let is_digit_or_quote = |byte: &u8| byte.is_ascii_digit() || *byte == b'"';
    let value = &line[begin..end];
    let is_timeout = keyword == "token" && value.len() < 8 && value.iter().all(is_digit_or_quote);
    (end > begin && !is_timeout).then_some(begin..end)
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
    fn options_headers_and_tokens_are_hidden_but_not_corosyncs_timeout() {
        let filter = crate::redact::SecretFilter::new([]).unwrap();
        for line in [
            "pvesm add cifs nas --password MadeUp,MadeUp --share a",
            "qm set 101 -cipassword 'MadeUp MadeUp'",
            "\"--password\" \"MadeUp MadeUp\"",
            "curl -H 'Authorization: Bearer MadeUp' https://localhost/",
            "PVEAPIToken=mon@pve!x=MadeUp",
            "https://dns.example.com/update?token=MadeUp&apikey=MadeUp",
        ] {
            let redacted = filter.redact_text(line);
            assert!(!redacted.contains("MadeUp"), "{redacted}");
        }
        for line in [
            "token: 3000",
            "<totem token=\"54000\"/>",
            "\"token\": \"ci\",",
            "Failed password for root in the second-pass check",
        ] {
            assert_eq!(filter.redact_text(line), line);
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
