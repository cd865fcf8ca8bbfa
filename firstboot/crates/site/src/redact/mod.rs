//! Removes the secrets from a site file or a log. Everything else stays as it was written.

mod filter;
mod heuristics;

use std::ops::Range;

use anyhow::Result;
use toml_edit::{TableLike, Value};

use self::filter::MIN_SECRET_LENGTH;
pub use self::filter::SecretFilter;
use crate::Site;
use crate::document::parse_for_editing;
use crate::schema::SITE_KEYS;
use crate::secrets::SecretValues;

/// The text that replaces a secret.
pub const REDACTED: &str = "[redacted]";

pub const PEM_BEGIN: &[u8] = b"-----BEGIN ";

/// No key has more lines. After this many, a block without an end counts as ended.
pub const MAX_PEM_LINES: usize = 512;

/// Whether a key of this name is a secret in any section: a misplaced secret is still one.
pub fn is_secret_key(name: &str) -> bool {
    SITE_KEYS
        .iter()
        .any(|key| key.is_secret && key.name() == name)
}

/// Whether `word` is long enough to be part of a secret key. Public SSH keys begin with `AAAA`.
pub fn looks_like_key_material(word: &str) -> bool {
    word.len() >= 32 && !word.starts_with("AAAA")
}

/// The secrets that the site file holds, for a [`SecretFilter`].
pub fn secret_values(site: &Site) -> Vec<String> {
    SecretValues::of(site).hidden
}

/// The part of a URL that may be secret: all after the host, and the host, too, if that is very
/// short.
pub fn secret_part_of_url(url: &str) -> Option<String> {
    let (_, rest) = url.split_once("://").unwrap_or(("", url));
    let path = rest.find(['/', '?', '#']).map_or("", |at| &rest[at..]);
    let secret = if path.len() < MIN_SECRET_LENGTH {
        rest
    } else {
        path
    };
    (!path.trim_matches('/').is_empty()).then(|| secret.to_owned())
}

/// The text of a site file without its secrets, including those in comments.
pub fn without_secrets(text: &str) -> Result<String> {
    let mut document = parse_for_editing(text)?;
    redact_values(document.as_table_mut());

    // Any remaining secrets are in comments.
    let mut pem = PemScanner::default();
    Ok(document
        .to_string()
        .split_inclusive('\n')
        .map(|line| redact_line(line, &mut pem))
        .collect())
}

fn redact_values(table: &mut dyn TableLike) {
    for (key, item) in table.iter_mut() {
        if is_secret_key(&key)
            && let Some(value) = item.as_value_mut()
        {
            let decor = value.decor().clone();
            *value = REDACTED.into();
            *value.decor_mut() = decor;
        } else if let Some(inner) = item.as_table_like_mut() {
            redact_values(inner);
        } else if let Some(tables) = item.as_array_of_tables_mut() {
            for inner in tables.iter_mut() {
                redact_values(inner);
            }
        } else if let Some(list) = item.as_array_mut() {
            for inner in list.iter_mut().filter_map(Value::as_inline_table_mut) {
                redact_values(inner);
            }
        }
    }
}

fn redact_line(line: &str, pem: &mut PemScanner) -> String {
    let pem_ranges = pem.scan_line(line.as_bytes());
    if !pem_ranges.is_empty() {
        return format!("# {REDACTED}\n");
    }

    // A secret that was commented out: `# key = "value"`.
    let is_comment = line.trim_start().starts_with('#');
    if is_comment && let Some((before_value, _)) = line.split_once('=') {
        let key = before_value.trim_matches(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        if is_secret_key(key.rsplit(['.', ' ']).next().unwrap_or(key)) {
            return format!("{before_value}= \"{REDACTED}\"\n");
        }
    }

    line.split(|c: char| !(c.is_ascii_alphanumeric() || "+/=".contains(c)))
        .filter(|word| looks_like_key_material(word))
        .fold(line.to_owned(), |line, word| line.replace(word, REDACTED))
}

/// Follows PEM blocks that begin in one line and end in a later one.
#[derive(Debug, Default)]
pub struct PemScanner {
    /// How many more lines the open block may have; 0 outside a block.
    lines_left: usize,
}

impl PemScanner {
    /// Whether the next line begins inside a block.
    pub fn is_open(&self) -> bool {
        self.lines_left > 0
    }

    /// Takes the next line, and returns those parts of it that are in PEM blocks of any kind.
    pub fn scan_line(&mut self, line: &[u8]) -> Vec<Range<usize>> {
        let mut ranges = Vec::new();
        let mut start = 0;
        loop {
            if self.lines_left == 0 {
                let Some(begin) = find(line, PEM_BEGIN, start) else {
                    return ranges;
                };
                self.lines_left = MAX_PEM_LINES;
                start = begin;
            }

            let Some(end_marker) = find(line, b"-----END ", start) else {
                ranges.push(start..line.len());
                self.lines_left -= 1;
                return ranges;
            };

            let end = find(line, b"-----", end_marker + 5).map_or(line.len(), |dashes| dashes + 5);
            ranges.push(start..end);
            self.lines_left = 0;
            start = end;
        }
    }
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

    #[test]
    fn secrets_are_hidden_wherever_they_stand_and_nothing_else_is() {
        let key = "5a".repeat(32);
        let text = format!(
            "# Its password is a secret: keep it\n[site]\nmail = \"a@b.c\" # the boss\nroot_password_hash = '$6$s$h'\n\
             secrets = {{ key = \"{key}\", vrrp_password = \"abcd1234\", join_key_public = \"ecdsa AAAA{key}\" }}\n\
             #~ relay_password = \"p4ss\"\n# old key {key}\n# -----BEGIN EC PRIVATE KEY-----\n# MHcC\n# -----END EC PRIVATE KEY-----\n\
             [notify]\nwebhook = \"https://h.example/token\"\n"
        );
        let wanted = format!(
            "# Its password is a secret: keep it\n[site]\nmail = \"a@b.c\" # the boss\nroot_password_hash = \"[redacted]\"\n\
             secrets = {{ key = \"[redacted]\", vrrp_password = \"[redacted]\", join_key_public = \"ecdsa AAAA{key}\" }}\n\
             #~ relay_password = \"[redacted]\"\n# old key [redacted]\n# [redacted]\n# [redacted]\n# [redacted]\n\
             [notify]\nwebhook = \"[redacted]\"\n"
        );
        assert_eq!(without_secrets(&text).unwrap(), wanted);
        let error = without_secrets("key = 'abc").unwrap_err().to_string();
        assert!(!error.contains("abc"), "{error}");
    }
}
