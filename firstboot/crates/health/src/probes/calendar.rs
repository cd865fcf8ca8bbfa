//! When a backup job is due, from cron's five fields or from a calendar event of Proxmox VE 9.
//! Does no I/O. A local time is in seconds since 1970 on the node's wall clock.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use cias_host::clock;
use jiff::Timestamp;
use jiff::tz::Offset;

const DAY_SECONDS: u64 = 86_400;

/// The values of one field, and their names from 1 on.
type FieldKind = (RangeInclusive<u64>, &'static str);

const MINUTES: FieldKind = (0..=59, "");
const HOURS: FieldKind = (0..=23, "");
const DAYS: FieldKind = (1..=31, "");
const MONTHS: FieldKind = (1..=12, "jan feb mar apr may jun jul aug sep oct nov dec");
/// Sunday is both 0 and 7.
const WEEKDAYS: FieldKind = (0..=7, "mon tue wed thu fri sat sun");

pub(super) struct Schedule {
    minutes: BTreeSet<u64>,
    hours: BTreeSet<u64>,
    days: BTreeSet<u64>,
    months: BTreeSet<u64>,
    weekdays: BTreeSet<u64>,
    /// If a line restricts both the day and the weekday, cron takes either.
    takes_either_day: bool,
}

impl Schedule {
    /// `None` for what is not understood, such as a year or a time zone.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let text = text.to_lowercase();
        let words: Vec<&str> = text.split_whitespace().collect();
        match words[..] {
            [minute, hour, day, month, weekday] => Some(Self {
                takes_either_day: !day.starts_with('*') && !weekday.starts_with('*'),
                ..Self::from_fields([minute, hour, day, month, weekday], "-")?
            }),
            ["minutely"] => Self::parse("*:*"),
            ["hourly"] => Self::parse("*:0"),
            ["daily"] => Self::parse("0:0"),
            ["weekly"] => Self::parse("mon"),
            ["monthly"] => Self::parse("*-1"),
            ["quarterly"] => Self::parse("1/3-1"),
            ["semiannually" | "semi-annually"] => Self::parse("1/6-1"),
            ["yearly" | "annually"] => Self::parse("1-1"),
            _ => Self::parse_event(&words),
        }
    }

    /// `[WEEKDAYS] [[*-]MONTHS-DAYS] [[HOURS:]MINUTES[:SECONDS]]`
    fn parse_event(words: &[&str]) -> Option<Self> {
        let [mut minute, mut hour, mut day, mut month, mut weekday] = ["0", "0", "*", "*", "*"];
        for word in words {
            if word.starts_with(char::is_alphabetic) {
                weekday = word;
            } else if let Some((rest, days)) = word.rsplit_once('-') {
                month = rest.strip_prefix("*-").unwrap_or(rest);
                day = days;
            } else {
                let (hours, rest) = word.split_once(':').unwrap_or(("*", word));
                hour = hours;
                minute = rest.split(':').next()?;
            }
        }
        Self::from_fields([minute, hour, day, month, weekday], "..")
    }

    fn from_fields([minute, hour, day, month, weekday]: [&str; 5], dash: &str) -> Option<Self> {
        Some(Self {
            minutes: parse_field(minute, &MINUTES, dash)?,
            hours: parse_field(hour, &HOURS, dash)?,
            days: parse_field(day, &DAYS, dash)?,
            months: parse_field(month, &MONTHS, dash)?,
            weekdays: parse_field(weekday, &WEEKDAYS, dash)?
                .iter()
                .map(|day| day % 7)
                .collect(),
            takes_either_day: false,
        })
    }

    /// The last local time after `after`, and up to `until`, at which the job was due.
    pub(super) fn last_due(&self, after: u64, until: u64) -> Option<u64> {
        let days = (after / DAY_SECONDS..=until / DAY_SECONDS).rev();
        for day in days.filter(|day| self.is_due_on(*day)) {
            for hour in self.hours.iter().rev() {
                for minute in self.minutes.iter().rev() {
                    let time = day * DAY_SECONDS + hour * 3600 + minute * 60;
                    if time <= until {
                        return (time > after).then_some(time);
                    }
                }
            }
        }
        None
    }

    fn is_due_on(&self, day: u64) -> bool {
        let Ok(start) = Timestamp::try_from(clock::from_unix(day * DAY_SECONDS)) else {
            return false;
        };
        let date = Offset::UTC.to_datetime(start).date();
        let has = |values: &BTreeSet<u64>, value: i8| values.contains(&value.unsigned_abs().into());
        let is_day = has(&self.days, date.day());
        let is_weekday = has(&self.weekdays, date.weekday().to_sunday_zero_offset());

        let is_either = self.takes_either_day && (is_day || is_weekday);
        has(&self.months, date.month()) && (is_either || (is_day && is_weekday))
    }
}

/// Such as `2026-01-31 02:00`.
pub(super) fn format_local_time(time: u64) -> String {
    humantime::format_rfc3339_seconds(clock::from_unix(time)).to_string()[..16].replace('T', " ")
}

/// A list of `*`, values and ranges, each with an optional `/STEP`.
fn parse_field(field: &str, (all, names): &FieldKind, dash: &str) -> Option<BTreeSet<u64>> {
    let value_of = |text: &str| {
        let by_name = names
            .split_whitespace()
            .zip(1..)
            .find(|(name, _)| text.starts_with(name));
        by_name
            .map(|(_, value)| value)
            .or(text.parse().ok())
            .filter(|value| all.contains(value))
    };

    let mut values = BTreeSet::new();
    for part in field.split(',') {
        let (span, step) = part.split_once('/').unwrap_or((part, "1"));
        let range = match span.split_once(dash) {
            Some(("sun", last)) => 0..=value_of(last)?,
            Some((first, last)) => value_of(first)?..=value_of(last)?,
            None if span == "*" => all.clone(),
            None if span == part => value_of(span)?..=value_of(span)?,
            None => value_of(span)?..=*all.end(),
        };
        if range.is_empty() {
            return None;
        }
        values.extend(range.step_by(step.parse().ok().filter(|step| *step > 0)?));
    }
    Some(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_due_time_follows_from_either_notation() {
        // Thursday, 2026-01-15 12:10.
        const NOW: u64 = 1_768_479_000;
        for (text, wanted) in [
            ("0 2 * * 7", "2026-01-11 02:00"),
            ("30 1 * * sun-tue", "2026-01-13 01:30"),
            ("0 0 14 * 1", "2026-01-14 00:00"),
            ("sun 02:00", "2026-01-11 02:00"),
            ("mon..fri 7..18:00/15", "2026-01-15 12:00"),
            ("2,22:30", "2026-01-15 02:30"),
            ("*/7", "2026-01-15 12:07"),
            ("sat *-1..7 15:00", "2026-01-03 15:00"),
            ("*-12-24", "2025-12-24 00:00"),
            ("monthly", "2026-01-01 00:00"),
        ] {
            let schedule = Schedule::parse(text).unwrap();
            let due = schedule.last_due(0, NOW).unwrap();
            assert_eq!(format_local_time(due), wanted, "{text}");
            assert_eq!(schedule.last_due(due, NOW), None, "{text}");
        }
        for text in ["0 25 * * 7", "2015-10-21", "02:00 UTC", "*/0", "fri..mon"] {
            assert!(Schedule::parse(text).is_none(), "{text}");
        }
    }
}
