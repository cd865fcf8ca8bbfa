//! The `Range` header of a request for a file.

use std::ops::Range;

/// The part of a file that a request asks for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RequestedPart {
    Whole,
    Bytes(Range<u64>),
    /// The range lies beyond the end of the file.
    Unsatisfiable,
}

/// Interprets a `Range` header for a file of `length` bytes. A list of ranges and an invalid header
/// select the whole file, as RFC 9110 allows.
pub(crate) fn requested_part(header: Option<&str>, length: u64) -> RequestedPart {
    match header.and_then(|header| parse_range(header, length)) {
        None => RequestedPart::Whole,
        Some(range) if range.is_empty() => RequestedPart::Unsatisfiable,
        Some(range) => RequestedPart::Bytes(range),
    }
}

/// Parses `bytes=FIRST-LAST`, `bytes=FIRST-` or `bytes=-COUNT`.
fn parse_range(header: &str, length: u64) -> Option<Range<u64>> {
    match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", count) => Some(length.saturating_sub(count.parse().ok()?)..length),
        (first, "") => Some(first.parse().ok()?..length),
        (first, last) => {
            let last: u64 = last.parse().ok()?;
            Some(first.parse().ok()?..length.min(last.saturating_add(1)))
        }
    }
}
