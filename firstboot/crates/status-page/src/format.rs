//! Numbers and times in the words of the page and the terminal view.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use serde::Serialize;

/// The name of an enum's variant, as in JSON.
pub(crate) fn json_name(variant: impl Serialize) -> String {
    fmt::from_fn(|out| variant.serialize(out)).to_string()
}

/// A duration in its largest sensible unit, such as `3 min`.
pub(crate) fn duration(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// A size with one decimal, such as `1.5 TiB`.
pub(crate) fn bytes(count: u64) -> String {
    let mut tenths = u128::from(count) * 10 / 1024;
    for unit in ["KiB", "MiB", "GiB", "TiB"] {
        if tenths < 10_240 {
            return format!("{}.{} {unit}", tenths / 10, tenths % 10);
        }
        tenths /= 1024;
    }
    format!("{}.{} PiB", tenths / 10, tenths % 10)
}

/// The used share of a disk, rounded up as `df` does.
pub(crate) fn used_percent(size: u64, free: u64) -> u64 {
    let used = size.saturating_sub(free);
    used.saturating_mul(100).div_ceil(size.max(1))
}

/// A number with commas between its thousands.
pub(crate) fn thousands(number: u64) -> String {
    if number < 1000 {
        return number.to_string();
    }
    format!("{},{:03}", thousands(number / 1000), number % 1000)
}

/// Such as `1 node` or `2 nodes`.
pub fn count_of(count: u64, noun: &str) -> String {
    let ending = if count == 1 { "" } else { "s" };
    format!("{} {noun}{ending}", thousands(count))
}

/// Such as `2026-01-31 12:00:00 UTC`.
pub(crate) fn utc_time(unix_ms: u64) -> String {
    // `humantime` cannot write a year with five digits, which a wrong clock may give.
    const END_OF_9999_MS: u64 = 253_402_300_799_000;

    let time = UNIX_EPOCH + Duration::from_millis(unix_ms.min(END_OF_9999_MS));
    let text = humantime::format_rfc3339_seconds(time).to_string();
    text.replace('T', " ").replace('Z', " UTC")
}

/// How long after `start_ms` a step came, such as `+1.2 s`.
pub(crate) fn offset(time_ms: u64, start_ms: u64) -> String {
    let tenths = time_ms.saturating_sub(start_ms) / 100;
    format!("+{}.{} s", tenths / 10, tenths % 10)
}

/// Such as "a, b are unreachable".
pub fn describe_unreachable(names: &[String]) -> String {
    const MAX_NAMED_NODES: usize = 5;

    let first_few = names[..names.len().min(MAX_NAMED_NODES)].join(", ");
    match names.len() {
        1 => format!("{first_few} is unreachable"),
        2..=MAX_NAMED_NODES => format!("{first_few} are unreachable"),
        count => format!(
            "{first_few} and {} more are unreachable",
            count - MAX_NAMED_NODES
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_get_a_readable_unit() {
        assert_eq!(
            [119, 120, 7200, 172_800].map(duration),
            ["119 s", "2 min", "2 h", "2 days"]
        );
        assert_eq!(
            [0, 3 << 29, 5 << 50].map(bytes),
            ["0.0 KiB", "1.5 GiB", "5.0 PiB"]
        );
        assert_eq!([used_percent(0, 0), used_percent(1000, 999)], [0, 1]);
        assert_eq!(count_of(1_005_000, "guest"), "1,005,000 guests");
        assert_eq!(utc_time(u64::MAX), "9999-12-31 23:59:59 UTC");
        assert_eq!(offset(4299, 1000), "+3.2 s");
    }
}
