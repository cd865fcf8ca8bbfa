//! Encodes numbers and texts, big-endian. A text is its length in two bytes, followed by UTF-8.

use std::net::Ipv4Addr;

use cias_host::text::escape_invisible;

use super::Nonce;

/// Parses a body. Every method returns `None` if too few bytes are left or the value is invalid.
pub(super) struct BodyReader<'a>(pub(crate) &'a [u8]);

impl<'a> BodyReader<'a> {
    pub(crate) fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (head, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(head)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    pub(crate) fn byte(&mut self) -> Option<u8> {
        self.array::<1>().map(|[byte]| byte)
    }

    pub(crate) fn read_u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_be_bytes)
    }

    pub(crate) fn read_u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_be_bytes)
    }

    /// A list whose length is given in one byte, and is at most `limit`.
    pub(crate) fn list<T>(
        &mut self,
        limit: usize,
        mut item: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        let count = usize::from(self.byte()?);
        if count > limit {
            return None;
        }
        (0..count).map(|_| item(self)).collect()
    }

    /// A text of at most `limit` bytes. Control characters are rejected, because the text is shown
    /// to people.
    pub(crate) fn text(&mut self, limit: usize) -> Option<String> {
        let length = usize::from(self.read_u16()?);
        if length > limit {
            return None;
        }
        let text = std::str::from_utf8(self.take(length)?).ok()?;
        if text.chars().any(char::is_control) {
            return None;
        }
        Some(text.to_owned())
    }

    /// Nothing may follow the last field.
    pub(crate) fn end(self) -> Option<()> {
        self.0.is_empty().then_some(())
    }
}

#[derive(Default)]
pub(super) struct BodyWriter(pub(crate) Vec<u8>);

impl BodyWriter {
    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(crate) fn byte(&mut self, byte: u8) -> &mut Self {
        self.bytes(&[byte])
    }

    pub(crate) fn nonce(&mut self, nonce: Nonce) -> &mut Self {
        self.bytes(&nonce.0.to_be_bytes())
    }

    pub(crate) fn address(&mut self, address: Ipv4Addr) -> &mut Self {
        self.bytes(&address.octets())
    }

    /// Writes at most `limit` of the `items`.
    pub(crate) fn list<T>(
        &mut self,
        limit: usize,
        items: &[T],
        mut item: impl FnMut(&mut Self, &T),
    ) -> &mut Self {
        let count = items.len().min(limit);
        self.byte(u8::try_from(count).unwrap_or(u8::MAX));
        for value in &items[..count] {
            item(self, value);
        }
        self
    }

    /// Writes the first `limit` bytes of a text, cut at a character boundary. Control characters,
    /// which [`BodyReader::text`] rejects, are escaped: a server must not be ignored because of
    /// what its firmware calls it.
    pub(crate) fn text(&mut self, limit: usize, text: &str) -> &mut Self {
        let text = escape_invisible(text);
        let part = &text.as_bytes()[..text.floor_char_boundary(limit)];
        self.bytes(&u16::try_from(part.len()).unwrap_or(u16::MAX).to_be_bytes());
        self.bytes(part)
    }
}
