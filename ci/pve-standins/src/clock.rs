//! Dates as the real programs print them. The stand-ins always use UTC.

use std::time::{Duration, SystemTime};

const MONTHS: [&str; 12] = [
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
];
/// 1 January 1970 was a Thursday.
const WEEKDAYS: [&str; 7] = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"];

/// `2026-12-26T06:59:46.000Z`
fn rfc3339(time: SystemTime) -> String {
    humantime::format_rfc3339_millis(time).to_string()
}

fn month_name(rfc3339: &str) -> &'static str {
    MONTHS[rfc3339[5..7].parse::<usize>().unwrap_or(1) - 1]
}

/// Seconds since 1970.
pub fn unix_now() -> u64 {
    SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, |time| time.as_secs())
}

/// The start of a line in a task's log: `Dec 26 06:59:46`.
pub fn log_timestamp() -> String {
    let now = rfc3339(SystemTime::now());
    format!("{} {} {}", month_name(&now), &now[8..10], &now[11..19])
}

/// The same on 9: `2026-12-26 06:59:46`.
pub fn date_and_time() -> String {
    rfc3339(SystemTime::now())[..19].replace('T', " ")
}

/// `06:59:46.347`
pub fn time_of_day() -> String {
    rfc3339(SystemTime::now())[11..23].to_owned()
}

/// The time in the name of an archive: `2026_12_26-06_59_46`.
pub fn file_timestamp() -> String {
    rfc3339(SystemTime::now())[..19]
        .replace(['-', ':'], "_")
        .replace('T', "-")
}

/// Seconds since 1970 as C's `ctime` prints them: `Thu Jan  1 00:00:00 1970`.
pub fn ctime(seconds: u64) -> String {
    let time = rfc3339(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds));
    let weekday = WEEKDAYS[(seconds / 86_400 % 7) as usize];
    let day = time[8..10].trim_start_matches('0');
    format!(
        "{weekday} {} {day:>2} {} {}",
        month_name(&time),
        &time[11..19],
        &time[..4]
    )
}

/// `00:01:02`
pub fn format_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    format!(
        "{:02}:{:02}:{:02}",
        seconds / 3600,
        seconds / 60 % 60,
        seconds % 60
    )
}
