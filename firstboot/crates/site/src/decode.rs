//! Decodes a hand-edited file, whichever editor saved it.
//!
//! A file is UTF-8, unless it begins with the byte order mark of UTF-16. It may have any of the
//! three kinds of line ending.

use encoding_rs::{Encoding, UTF_8};

/// The advice for a file that cannot be decoded.
pub const ENCODING_ADVICE: &str = "save it again as text in UTF-8";

#[derive(Debug, PartialEq, Eq)]
pub struct DecodedText {
    /// The text up to the first byte that is not text, without a byte order mark; each line ends
    /// with `\n`.
    pub text: String,
    /// Describes the bytes at which decoding stopped, if it did not reach the end.
    pub undecodable: Option<String>,
}

pub fn decode(bytes: &[u8]) -> DecodedText {
    let (decoded, encoding, is_malformed) = UTF_8.decode(bytes);
    let is_bad = |c| c == '\0' || (is_malformed && c == char::REPLACEMENT_CHARACTER);
    let (text, rest) = decoded.split_at(decoded.find(is_bad).unwrap_or(decoded.len()));

    let undecodable = match rest.chars().next() {
        None => None,
        Some('\0') => Some("a NUL byte".to_owned()),
        Some(_) if encoding == UTF_8 => {
            Some(describe_byte(bytes[Encoding::utf8_valid_up_to(bytes)]))
        }
        Some(_) => Some("half a character of UTF-16".to_owned()),
    };
    DecodedText {
        text: text.replace("\r\n", "\n").replace('\r', "\n"),
        undecodable,
    }
}

/// Also names the byte's character in Latin-1, so that the user can search for it.
fn describe_byte(byte: u8) -> String {
    let character = match byte {
        0xa1.. => format!(" ({} in Latin-1)", char::from(byte)),
        _ => String::new(),
    };
    format!("the byte 0x{byte:02X}{character}, which is no UTF-8")
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "a = \"K\u{f6}ln\"\nb = 1\n";

    fn utf_16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn every_recognised_encoding_gives_the_same_text() {
        let marked = format!("\u{feff}{TEXT}");
        for (what, bytes) in [
            ("UTF-8", TEXT.as_bytes().to_vec()),
            ("UTF-8 with a mark", marked.as_bytes().to_vec()),
            (
                "UTF-16, little end first",
                utf_16(&marked, u16::to_le_bytes),
            ),
            ("UTF-16, big end first", utf_16(&marked, u16::to_be_bytes)),
            (
                "line ends of Windows",
                TEXT.replace('\n', "\r\n").into_bytes(),
            ),
            ("old line ends", TEXT.replace('\n', "\r").into_bytes()),
        ] {
            assert_eq!(
                decode(&bytes),
                DecodedText {
                    text: TEXT.into(),
                    undecodable: None
                },
                "{what}"
            );
        }
        assert_eq!(
            decode(b""),
            DecodedText {
                text: String::new(),
                undecodable: None
            }
        );
    }

    #[test]
    fn undecodable_bytes_are_described_and_the_text_before_them_is_kept() {
        for (bytes, text, found) in [
            (
                &b"a\nK\xf6ln"[..],
                "a\nK",
                "the byte 0xF6 (\u{f6} in Latin-1), which is no UTF-8",
            ),
            (b"a\x81", "a", "the byte 0x81, which is no UTF-8"),
            (
                b"\xef\xbb\xbfa\x93",
                "a",
                "the byte 0x93, which is no UTF-8",
            ),
            (b"ab\0c", "ab", "a NUL byte"),
            (b"\xff\xfea\0b", "a", "half a character of UTF-16"),
            (b"\xff\xfea\0\0\xd8b\0", "a", "half a character of UTF-16"),
        ] {
            let decoded = decode(bytes);
            assert_eq!(
                (decoded.text.as_str(), decoded.undecodable.as_deref()),
                (text, Some(found))
            );
        }
    }
}
