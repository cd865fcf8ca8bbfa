//! Recognises secrets that are not known: private keys, hashes, and values after a telling word such as
//! `password`. Pure functions that return the parts of a line that must not be shown.

use std::ops::Range;

/// Words in keys whose values are secrets, in lower case.
pub const TELLING: [&str; 11] = [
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

/// The mark before the host of a URL.
pub const URL: &[u8] = b"://";

/// How a PEM block begins.
pub const BEGIN: &[u8] = b"-----BEGIN ";

/// Anything shorter is no hash, not even one with a salt of one character.
const HASH: usize = 8;

/// No key has more lines. After so many, a block without an end counts as ended.
const PEM_LINES: usize = 512;

/// Follows PEM blocks that begin in one line and end in a later one.
#[derive(Debug, Default)]
pub struct Pem {
    left: usize,
}

impl Pem {
    /// Does the next line begin inside a block?
    pub fn is_open(&self) -> bool {
        self.left > 0
    }

    /// The parts of the next line that are in PEM blocks of any kind.
    pub fn hidden(&mut self, line: &[u8]) -> Vec<Range<usize>> {
        let mut hidden = Vec::new();
        let mut at = 0;
        loop {
            if self.left == 0 {
                let Some(begin) = find(line, BEGIN, at) else {
                    return hidden;
                };
                self.left = PEM_LINES;
                at = begin;
            }
            let end = find(line, b"-----END ", at)
                .map(|end| find(line, b"-----", end + 5).map_or(line.len(), |tail| tail + 5));
            hidden.push(at..end.unwrap_or(line.len()));
            let Some(end) = end else {
                self.left -= 1;
                return hidden;
            };
            (self.left, at) = (0, end);
        }
    }
}

/// Hashes in the format of crypt(3), also with each dollar sign escaped.
pub fn hashes(line: &[u8]) -> Vec<Range<usize>> {
    let is_material = |byte: u8| byte.is_ascii_alphanumeric() || b"./$=,+\\".contains(&byte);
    let mut hidden = Vec::new();
    let mut at = 0;
    while let Some(begin) = line[at..]
        .iter()
        .position(|byte| *byte == b'$')
        .map(|dollar| at + dollar)
    {
        let id = line[begin + 1..]
            .iter()
            .take_while(|byte| byte.is_ascii_alphanumeric())
            .count();
        let rest = &line[begin + 1 + id..];
        at = begin + 1;
        if (1..=8).contains(&id) && (rest.starts_with(b"$") || rest.starts_with(b"\\$")) {
            let length = rest.iter().take_while(|byte| is_material(**byte)).count();
            if length >= HASH {
                at = begin + 1 + id + length;
                hidden.push(begin..at);
            }
        }
    }
    hidden
}

/// The user name and password in a URL whose host part begins at `at`.
pub fn user_of_url(line: &[u8], at: usize) -> Option<Range<usize>> {
    let authority = line[at..]
        .iter()
        .take_while(|byte| !b"/ \t\"'<>".contains(byte))
        .count();
    let user = line[at..at + authority]
        .iter()
        .rposition(|byte| *byte == b'@')?;
    Some(at..at + user)
}

/// The value after a telling word that ends at `at` and is a key or part of one, as in `passwd="x"`,
/// `"secret": "x"` or `auth_pass x`.
pub fn value_behind(line: &[u8], at: usize, word: &str) -> Option<Range<usize>> {
    let blank_is_enough = word == "auth_pass";
    let skip = |from: usize, of: &dyn Fn(u8) -> bool| {
        from + line[from..].iter().take_while(|byte| of(**byte)).count()
    };
    let name = skip(at, &|byte| {
        byte.is_ascii_alphanumeric() || b"_-".contains(&byte)
    });
    // `passive` and `passed` are no secrets.
    if word == "pass" && name > at {
        return None;
    }
    let quoted = skip(name, &|byte| b"\"'\\ \t".contains(&byte));
    let sign = line.get(quoted).is_some_and(|byte| b"=:".contains(byte));
    // This is a finding of our own, which never quotes a secret.
    if line[name..].starts_with(b": found ") {
        return None;
    }
    if !(sign || blank_is_enough && quoted > name) {
        return None;
    }
    let begin = skip(if sign { quoted + 1 } else { quoted }, &|byte| {
        b" \t\\".contains(&byte)
    });
    let end = match line.get(begin) {
        Some(quote @ (b'"' | b'\'')) => skip(begin + 1, &|byte| byte != *quote),
        _ => skip(begin, &|byte| !b" \t,;<>&\"'".contains(&byte)),
    };
    (end > begin).then_some(begin..end)
}

/// Where `part` begins in `line`, from `from` on.
fn find(line: &[u8], part: &[u8], from: usize) -> Option<usize> {
    let found = line
        .get(from..)?
        .windows(part.len())
        .position(|window| window == part)?;
    Some(from + found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(line: &str, hidden: &[Range<usize>]) -> String {
        let hides = |at: usize| hidden.iter().any(|range| range.contains(&at));
        line.char_indices()
            .map(|(at, c)| if hides(at) { '*' } else { c })
            .collect()
    }

    #[test]
    fn hashes_are_found_whatever_stands_around_them() {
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
                shown(line, &hashes(line.as_bytes())).replace('*', ""),
                wanted.replace('*', "")
            );
        }
    }

    #[test]
    fn blocks_are_followed_over_lines_and_inside_one() {
        let mut pem = Pem::default();
        let mut all = |lines: &[&str]| -> Vec<String> {
            lines
                .iter()
                .map(|line| shown(line, &pem.hidden(line.as_bytes())).replace('*', ""))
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
        assert_eq!(all(&["-----BEGIN A-----"; PEM_LINES]).concat(), "");
        assert_eq!(
            all(&["after an end that never came"]),
            ["after an end that never came"]
        );
    }
}
