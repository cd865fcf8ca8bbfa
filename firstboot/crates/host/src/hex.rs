//! Bytes as hexadecimal text.

/// Two lower-case digits for each byte.
pub fn encode(bytes: impl AsRef<[u8]>) -> String {
    base16ct::lower::encode_string(bytes.as_ref())
}

/// Parses exactly `N` bytes, in upper or lower case.
pub fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    base16ct::mixed::decode_vec(text).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_digits_of_the_right_length_decode() {
        assert_eq!(encode([0, 0xab, 0x1f]), "00ab1f");
        assert_eq!(decode("00aB1F"), Some([0, 0xab, 0x1f]));
        for text in ["", "a", "abc", "+a", "g0", "\u{e9}"] {
            assert_eq!(decode::<1>(text), None, "{text}");
        }
    }
}
