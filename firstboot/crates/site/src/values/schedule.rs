//! When a job runs: five fields of cron, or a calendar event as Proxmox VE 9 writes it.
//!
//! [`ScheduleFields`] reads whatever an administrator may have set in Proxmox VE. A site may have
//! only the plain spellings among those, which [`schedule`] accepts.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::{Validated, parse_digits};

const WANTED_SCHEDULE: &str = "a schedule such as 21:00, sun 04:00 or mon..fri 22:30, or cron's \
    MINUTE HOUR * * DAYS, with days from 1 (Monday) to 7 or *";

/// The values of one field, and their names from 1 on. Three letters of a name are enough.
type FieldKind = (RangeInclusive<u8>, &'static str);

const MINUTES: FieldKind = (0..=59, "");
const HOURS: FieldKind = (0..=23, "");
const DAYS: FieldKind = (1..=31, "");
const MONTHS: FieldKind = (1..=12, "jan feb mar apr may jun jul aug sep oct nov dec");
/// Sunday is both 0 and 7.
const WEEKDAYS: FieldKind = (0..=7, WEEKDAY_NAMES);
const WEEKDAY_NAMES: &str = "monday tuesday wednesday thursday friday saturday sunday";

/// The values at which a job is due.
pub struct ScheduleFields {
    pub minutes: BTreeSet<u8>,
    pub hours: BTreeSet<u8>,
    days: BTreeSet<u8>,
    months: BTreeSet<u8>,
    weekdays: BTreeSet<u8>,
    /// If a line restricts both the day and the weekday, cron takes either.
    takes_either_day: bool,
}

impl ScheduleFields {
    /// `None` for what is not understood, such as a year or a time zone.
    pub fn parse(text: &str) -> Option<Self> {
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
            _ => Self::from_fields(event_fields(&words), ".."),
        }
    }

    fn from_fields([minute, hour, day, month, weekday]: [&str; 5], dash: &str) -> Option<Self> {
        Some(Self {
            minutes: parse_field(minute, &MINUTES, dash)?,
            hours: parse_field(hour, &HOURS, dash)?,
            days: parse_field(day, &DAYS, dash)?,
            months: parse_field(month, &MONTHS, dash)?,
            weekdays: parse_field(weekday, &WEEKDAYS, dash)?,
            takes_either_day: false,
        })
    }

    /// `weekday` counts from Monday, which is 1.
    pub fn is_due_on(&self, month: u8, day: u8, weekday: u8) -> bool {
        let is_day = self.days.contains(&day);
        let is_weekday = self.weekdays.contains(&weekday) || self.weekdays.contains(&(weekday % 7));
        let is_either = self.takes_either_day && (is_day || is_weekday);
        self.months.contains(&month) && (is_either || (is_day && is_weekday))
    }
}

/// The fields of `[WEEKDAYS] [[*-]MONTHS-DAYS] [[HOURS:]MINUTES[:SECONDS]]`, in the order of cron,
/// which has no seconds.
fn event_fields<'t>(words: &[&'t str]) -> [&'t str; 5] {
    let mut weekdays = "*";
    let (mut months, mut days) = ("*", "*");
    let mut time = "0:0";
    for word in words {
        if word.starts_with(char::is_alphabetic) {
            weekdays = word;
        } else if let Some(date) = word.rsplit_once('-') {
            (months, days) = date;
        } else {
            time = word;
        }
    }

    let (hours, rest) = time.split_once(':').unwrap_or(("*", time));
    let (minutes, _seconds) = rest.split_once(':').unwrap_or((rest, ""));
    let months = months.strip_prefix("*-").unwrap_or(months);
    [minutes, hours, days, months, weekdays]
}

/// A list of `*`, values and ranges, each with an optional `/STEP`.
fn parse_field(field: &str, (all, names): &FieldKind, dash: &str) -> Option<BTreeSet<u8>> {
    let value_of = |text: &str| {
        let by_name = names
            .split_whitespace()
            .zip(1..)
            .find_map(|(name, value)| text.starts_with(&name[..3]).then_some(value));
        by_name
            .or(text.parse().ok())
            .filter(|value| all.contains(value))
    };

    let mut values = BTreeSet::new();
    for part in field.split(',') {
        let (span, step) = part.split_once('/').unwrap_or((part, "1"));
        let range = match span.split_once(dash) {
            Some(("sun", last)) if !last.starts_with("sun") => 0..=value_of(last)?,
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

/// Validates a site's schedule. Returns it in cron's form, which suits both platforms, if it has
/// one. Any other is returned as a calendar event.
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
        WEEKDAY_NAMES
            .split(' ')
            .position(|day| day == name || day[..3] == *name)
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
