//! Validates when a backup job runs: five fields of cron, or a calendar event as Proxmox VE 9 writes
//! it.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::{Validated, parse_digits};

const WANTED_SCHEDULE: &str = "a schedule such as 21:00, sun 04:00 or mon..fri 22:30, or cron's \
    MINUTE HOUR * * DAYS, with days from 1 (Monday) to 7 or *";

const WEEKDAYS: [&str; 7] = [
    "monday",
    "tuesday",
    "wednesday",
    "thursday",
    "friday",
    "saturday",
    "sunday",
];

/// Returns the schedule in cron's form, which suits both platforms, if it has one. Any other is
/// returned as a calendar event.
pub fn schedule(text: &str) -> Validated<String> {
    let text = text.to_ascii_lowercase();
    let parsed = match text.as_str() {
        "daily" => parse_event("0:0"),
        "weekly" => parse_event("mon"),
        "hourly" | "monthly" | "quarterly" | "semiannually" | "yearly" | "annually" => Some(text),
        _ if is_cron_schedule(&text) => Some(text),
        _ => parse_event(&text),
    };
    parsed.ok_or_else(|| WANTED_SCHEDULE.to_owned())
}

/// Whether `text` is a time as `vzdump.cron` writes it. Proxmox VE 3.2 knows no other jobs
/// (docs/dev/facts.md 12).
pub fn is_cron_schedule(text: &str) -> bool {
    let [minute, hour, "*", "*", days] = text.split(' ').collect::<Vec<_>>()[..] else {
        return false;
    };
    let is_day = |day: &str| day.len() == 1 && number_in(day, 1..=7).is_some();
    number_in(minute, 0..=59).is_some()
        && number_in(hour, 0..=23).is_some()
        && (days == "*" || days.split(',').all(is_day))
}

/// Parses `[WEEKDAYS] [[*-]MONTHS-DAYS] [[HOURS:]MINUTES]`.
fn parse_event(text: &str) -> Option<String> {
    let mut words = text.split(' ').peekable();
    let weekdays = match words.next_if(|word| word.starts_with(char::is_alphabetic)) {
        Some(list) => cron_weekdays(list)?,
        None => "*".to_owned(),
    };
    let date = words.next_if(|word| word.contains('-'));
    let time = words.next().unwrap_or("0:0");
    let (hours, minutes) = match time.split_once(':') {
        Some(fields) => fields,
        None if time.contains('/') => ("*", time),
        // Proxmox would run `sun 4` at minute 4 of every hour, which is hardly meant.
        None => return None,
    };

    let is_valid = words.count() == 0
        && date.is_none_or(is_date)
        && is_field(hours, 0, 23)
        && is_field(minutes, 0, 59);
    if !is_valid {
        return None;
    }
    match (date, parse_digits::<u8>(hours), parse_digits::<u8>(minutes)) {
        (None, Some(hour), Some(minute)) => Some(format!("{minute} {hour} * * {weekdays}")),
        _ => Some(text.to_owned()),
    }
}

/// Turns `mon..wed,sun` into `1,2,3,7`.
fn cron_weekdays(text: &str) -> Option<String> {
    let index_of = |name: &str| {
        WEEKDAYS
            .iter()
            .position(|day| *day == name || day[..3] == *name)
    };

    let mut days = BTreeSet::new();
    for part in text.split(',') {
        let (first, last) = part.split_once("..").unwrap_or((part, part));
        let indexes = index_of(first)?..=index_of(last)?;
        if indexes.is_empty() {
            return None;
        }
        days.extend(indexes.map(|index| (index + 1).to_string()));
    }
    Some(Vec::from_iter(days).join(","))
}

/// A date with a year is refused, because the backups would end with that year.
fn is_date(text: &str) -> bool {
    match text.split('-').collect::<Vec<_>>()[..] {
        ["*", months, days] | [months, days] => is_field(months, 1, 12) && is_field(days, 1, 31),
        _ => false,
    }
}

/// Whether `field` is `*`, `*/STEP`, or a list of `VALUE`, `VALUE/STEP` and `FIRST..LAST`.
fn is_field(field: &str, min: u8, max: u8) -> bool {
    let is_step = |step: &str| number_in(step, 1..=max).is_some();
    if let Some(rest) = field.strip_prefix('*') {
        return rest.is_empty() || rest.strip_prefix('/').is_some_and(is_step);
    }

    field.split(',').all(|part| {
        if let Some((first, step)) = part.split_once('/') {
            return number_in(first, min..=max).is_some() && is_step(step);
        }
        let (first, last) = part.split_once("..").unwrap_or((part, part));
        number_in(first, min..=max).is_some_and(|first| number_in(last, first..=max).is_some())
    })
}

fn number_in(text: &str, range: RangeInclusive<u8>) -> Option<u8> {
    parse_digits(text).filter(|number| range.contains(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_time_of_day_becomes_a_line_of_cron() {
        for (text, wanted) in [
            ("00 02 * * 7", "00 02 * * 7"),
            ("21:00", "0 21 * * *"),
            ("Sunday 04:05", "5 4 * * 7"),
            ("sat,mon..wed 0:30", "30 0 * * 1,2,3,6"),
            ("weekly", "0 0 * * 1"),
        ] {
            assert_eq!(schedule(text).as_deref(), Ok(wanted));
        }
    }

    #[test]
    fn other_calendar_events_stay_as_they_are() {
        for text in [
            "*/30",
            "*/2:00",
            "2,22:30",
            "mon..fri 7..18:00/15",
            "sat *-1..7 15:00",
            "monthly",
        ] {
            assert_eq!(schedule(text).as_deref(), Ok(text));
            assert!(!is_cron_schedule(text));
        }
    }

    #[test]
    fn a_schedule_that_would_not_run_as_meant_is_refused() {
        let texts =
            "|24:00|4:60|sun 4|monkey|fri..mon|4:00 sun|*/0|2027-1-1|*-32|9..7:00|--all|sun ";
        for text in texts.split('|') {
            assert!(schedule(text).is_err(), "{text}");
        }
    }
}
