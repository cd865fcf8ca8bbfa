//! Bytes as hexadecimal text.

/// Two lower-case digits for each byte.
pub fn encode(bytes: impl AsRef<[u8]>) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";

    bytes
        .as_ref()
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 0xf])
        .map(|nibble| char::from(DIGITS[usize::from(nibble)]))
        .collect()
}

/// Parses exactly `N` bytes, in upper or lower case.
pub fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    if text.len() != 2 * N {
        return None;
    }

    let nibble = |digit: u8| char::from(digit).to_digit(16);
    let mut bytes = [0; N];
    for (byte, pair) in bytes.iter_mut().zip(text.as_bytes().chunks_exact(2)) {
        *byte = u8::try_from((nibble(pair[0])? << 4) | nibble(pair[1])?).ok()?;
    }
    Some(bytes)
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
