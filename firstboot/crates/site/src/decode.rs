//! Turns the bytes of a file that a person saved into text, whatever editor did it.
//!
//! Only what can be recognised for certain is decoded: UTF-8 and UTF-16, with or without a byte order mark,
//! and all three kinds of line ends. Code pages cannot be told apart, so a file in one is left to its owner.

/// What is wanted of a file that is no text.
pub const WANTED: &str = "text in UTF-8: save the file again in that encoding";

/// A file as text.
#[derive(Debug, PartialEq, Eq)]
pub struct Decoded {
    /// The text up to the first byte that is not text, without a byte order mark; each line ends with `\n`.
    pub text: String,
    /// What stands behind the text, if it does not reach to the end: then [`WANTED`] says what to do.
    pub broken: Option<String>,
}

/// The text in `bytes`.
pub fn decode(bytes: &[u8]) -> Decoded {
    let (mut text, mut broken) = wide(bytes).unwrap_or_else(|| narrow(bytes));
    if let Some(at) = text.find('\0') {
        text.truncate(at);
        broken = Some("a NUL byte".into());
    }
    let text = text
        .strip_prefix('\u{feff}')
        .unwrap_or(&text)
        .replace("\r\n", "\n")
        .replace('\r', "\n");
    Decoded { text, broken }
}

/// Decodes UTF-16, which is known by its mark or by the zeroes beside the first two characters.
fn wide(bytes: &[u8]) -> Option<(String, Option<String>)> {
    let is_big = match bytes {
        [0xff, 0xfe, ..] | [1..=0xff, 0, 1..=0xff, 0, ..] => false,
        [0xfe, 0xff, ..] | [0, 1..=0xff, 0, 1..=0xff, ..] => true,
        _ => return None,
    };
    let (pairs, rest) = bytes.as_chunks::<2>();
    let unit = if is_big {
        u16::from_be_bytes
    } else {
        u16::from_le_bytes
    };
    let mut text = String::new();
    let mut characters = char::decode_utf16(pairs.iter().copied().map(unit));
    let is_whole = characters.all(|c| c.map(|c| text.push(c)).is_ok());
    let broken = (!is_whole || !rest.is_empty()).then(|| "half a character of UTF-16".to_owned());
    Some((text, broken))
}

fn narrow(bytes: &[u8]) -> (String, Option<String>) {
    let Some(first) = bytes.utf8_chunks().next() else {
        return (String::new(), None);
    };
    let broken = first.invalid().first();
    let broken = broken.map(|byte| {
        format!(
            "the byte 0x{byte:02X}{}, which is no UTF-8",
            in_western_europe(*byte)
        )
    });
    (first.valid().to_owned(), broken)
}

/// What the byte probably is in a file from an old editor, so that its owner can look for it.
fn in_western_europe(byte: u8) -> String {
    match byte {
        0x91..=0x94 => " (a curly quote in Windows-1252)".into(),
        0x96 | 0x97 => " (a dash in Windows-1252)".into(),
        0xa0 => " (a no-break space in Latin-1)".into(),
        0xa1.. => format!(" ({} in Latin-1)", char::from(byte)),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "a = \"K\u{f6}ln\"\nb = 1\n";

    fn utf_16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn a_text_is_the_same_in_each_encoding_that_can_be_told() {
        let marked = format!("\u{feff}{TEXT}");
        for (what, bytes) in [
            ("UTF-8", TEXT.as_bytes().to_vec()),
            ("UTF-8 with a mark", marked.as_bytes().to_vec()),
            (
                "UTF-16, little end first",
                utf_16(&marked, u16::to_le_bytes),
            ),
            ("UTF-16, big end first", utf_16(&marked, u16::to_be_bytes)),
            ("the same without a mark", utf_16(TEXT, u16::to_le_bytes)),
            ("big without a mark", utf_16(TEXT, u16::to_be_bytes)),
            (
                "line ends of Windows",
                TEXT.replace('\n', "\r\n").into_bytes(),
            ),
            ("old line ends", TEXT.replace('\n', "\r").into_bytes()),
        ] {
            assert_eq!(
                decode(&bytes),
                Decoded {
                    text: TEXT.into(),
                    broken: None
                },
                "{what}"
            );
        }
        assert_eq!(
            decode(b""),
            Decoded {
                text: String::new(),
                broken: None
            }
        );
    }

    #[test]
    fn what_is_no_text_is_named_and_what_stands_before_it_is_kept() {
        for (bytes, text, found) in [
            (
                &b"a\nK\xf6ln"[..],
                "a\nK",
                "the byte 0xF6 (\u{f6} in Latin-1), which is no UTF-8",
            ),
            (
                b"a = \x93b\x94",
                "a = ",
                "the byte 0x93 (a curly quote in Windows-1252), which is no UTF-8",
            ),
            (b"a\x81", "a", "the byte 0x81, which is no UTF-8"),
            (b"ab\0c", "ab", "a NUL byte"),
            (b"\xff\xfea\0b", "a", "half a character of UTF-16"),
            (b"\xff\xfea\0\0\xd8b\0", "a", "half a character of UTF-16"),
        ] {
            let decoded = decode(bytes);
            assert_eq!(
                (decoded.text.as_str(), decoded.broken.as_deref()),
                (text, Some(found))
            );
        }
    }
}
