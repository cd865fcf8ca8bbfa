//! Decides what a finding may quote from a file: never a secret or a terminal control character.

use cias_host::ssh_keys::KEY_TYPES;
pub use cias_host::text::escape_invisible;
use toml_edit::Value;

use super::lookalikes;
use super::values::is_made_of;

const MAX_VALUE_CHARS: usize = 60;

/// Twice the length of the longest known key.
const MAX_KEY_CHARS: usize = 40;

/// A word this long may be key material; names and numbers are shorter.
const MIN_SECRET_WORD_LENGTH: usize = 32;

pub(super) const SECRET_NOT_SHOWN: &str = "an invalid value (not shown: it is a secret)";

const POSSIBLE_SECRET_NOT_SHOWN: &str = "an invalid value (not shown: it may be a secret)";

const LIKE_A_SECRET: &str = "something that looks like a secret (not shown)";

/// How much of an invalid value a finding shows.
#[derive(Clone, Copy)]
pub enum Disclosure {
    /// The beginning of the value, unless it looks like a secret.
    Value,
    /// Only the key type, because the value may be a private key by mistake.
    KeyType,
    Nothing,
}

impl Disclosure {
    /// Describes a string. A lookalike character in it is named even if the string is not shown.
    pub(super) fn describe_text(self, text: &str) -> String {
        let shown = match self {
            Self::Value if looks_like_a_secret(text) => LIKE_A_SECRET.into(),
            Self::Value if text.trim_matches(' ') == text => truncate(&format!("{text:?}")),
            Self::Value => truncate(&format!("{text:?}")) + ", with a blank at an end",
            Self::KeyType if text.is_empty() => "nothing".into(),
            Self::KeyType if text.contains("PRIVATE KEY") => "a private key (not shown)".into(),
            Self::KeyType => {
                let kind = KEY_TYPES
                    .into_iter()
                    .find(|kind| text.split_whitespace().next() == Some(kind));
                kind.map_or(POSSIBLE_SECRET_NOT_SHOWN.into(), |kind| {
                    format!("a key of the kind {kind} (not shown)")
                })
            }
            Self::Nothing => POSSIBLE_SECRET_NOT_SHOWN.into(),
        };
        lookalikes::with_hint(shown, text)
    }

    /// Describes a value that may have the wrong type. The contents of lists and tables are never
    /// shown.
    pub(super) fn describe_value(self, value: &Value) -> String {
        match (self, value) {
            (_, Value::String(text)) => self.describe_text(text.value()),
            (_, Value::Array(_)) => "a list".into(),
            (_, Value::InlineTable(_)) => "a table".into(),
            (Self::Value, scalar) => truncate(scalar.to_string().trim()),
            (Self::KeyType | Self::Nothing, _) => POSSIBLE_SECRET_NOT_SHOWN.into(),
        }
    }
}

/// Quotes a value in a message, unless it looks like a secret.
pub fn describe_value(text: &str) -> String {
    Disclosure::Value.describe_text(text)
}

/// Quotes an unknown key, unless it looks like a misplaced secret.
pub(super) fn describe_key(key: &str) -> String {
    match key.chars().count() {
        length if length > MAX_KEY_CHARS || looks_like_a_secret(key) => {
            format!("(a key of {length} characters)")
        }
        0 => "\"\"".into(),
        _ if is_made_of(key, "-_") => key.to_owned(),
        _ => format!("{key:?}"),
    }
}

/// Whether the text looks like a key, a hash or a URL with a password.
fn looks_like_a_secret(text: &str) -> bool {
    let is_base64 = |c: char| c.is_ascii_alphanumeric() || "+/=".contains(c);
    text.contains("PRIVATE KEY")
        || text.matches('$').count() > 1
        || text
            .split_once('@')
            .is_some_and(|(user, _)| user.contains(':'))
        || text
            .split(|c| !is_base64(c))
            .any(|word| word.len() >= MIN_SECRET_WORD_LENGTH)
}

fn truncate(value: &str) -> String {
    match value.char_indices().nth(MAX_VALUE_CHARS) {
        Some((end, _)) => format!("{}...", &value[..end]),
        None => value.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_shown_unless_they_look_like_secrets() {
        let long = "a b ".repeat(20) + "a";
        for (text, shown) in [
            ("10.0.0.256", "\"10.0.0.256\""),
            ("", "\"\""),
            ("example.com ", "\"example.com \", with a blank at an end"),
            ("a\u{1b}[2J", "\"a\\u{1b}[2J\""),
            ("/dev/disk/by-id/ata-X", "\"/dev/disk/by-id/ata-X\""),
            ("-----BEGIN EC PRIVATE KEY-----", LIKE_A_SECRET),
            ("$6$a$b", LIKE_A_SECRET),
            ("https://me:pw@example.com", LIKE_A_SECRET),
            ("5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a", LIKE_A_SECRET),
            (&long, &format!("\"{}...", &long[..59])),
        ] {
            assert_eq!(Disclosure::Value.describe_text(text), shown, "{text}");
        }
    }

    #[test]
    fn of_a_key_only_its_kind_is_shown() {
        assert_eq!(
            Disclosure::KeyType.describe_text("ssh-rsa AAAA"),
            "a key of the kind ssh-rsa (not shown)"
        );
        assert_eq!(
            Disclosure::KeyType.describe_text("MHcCAQEE AAAA"),
            POSSIBLE_SECRET_NOT_SHOWN
        );
        assert_eq!(
            Disclosure::KeyType.describe_text("-----BEGIN RSA PRIVATE KEY-----"),
            "a private key (not shown)"
        );
    }

    #[test]
    fn unknown_keys_are_shown_unless_a_value_got_there() {
        assert_eq!(describe_key("viip"), "viip");
        assert_eq!(describe_key("a\u{1b}b"), "\"a\\u{1b}b\"");
        assert_eq!(describe_key(""), "\"\"");
        assert_eq!(describe_key(&"a".repeat(41)), "(a key of 41 characters)");
        assert_eq!(describe_key("$6$a$b"), "(a key of 6 characters)");
    }

    #[test]
    fn what_a_terminal_would_obey_is_escaped() {
        assert_eq!(
            escape_invisible("a\u{1b}]0;x\u{7}\r\n\u{9b}\u{202e}\u{7f}"),
            "a\\u{1b}]0;x\\u{7}\\r\\n\\u{9b}\\u{202e}\\u{7f}"
        );
        assert_eq!(
            escape_invisible("\"K\u{f6}ln\" it's C:\\x"),
            "\"K\u{f6}ln\" it's C:\\x"
        );
    }
}
