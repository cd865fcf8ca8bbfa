//! When a backup job is due, from cron's five fields or from a calendar event of Proxmox VE 9.
//! Does no I/O. A local time is in seconds since 1970 on the node's wall clock.

use cias_host::clock;
use cias_site::values::ScheduleFields;
use jiff::Timestamp;
use jiff::tz::Offset;

const DAY_SECONDS: u64 = 86_400;

pub(super) struct Schedule(ScheduleFields);

impl Schedule {
    /// `None` for what is not understood, such as a year or a time zone.
    pub(super) fn parse(text: &str) -> Option<Self> {
        ScheduleFields::parse(text).map(Self)
    }

    /// The last local time after `after`, and up to `until`, at which the job was due.
    pub(super) fn last_due(&self, after: u64, until: u64) -> Option<u64> {
        let days = (after / DAY_SECONDS..=until / DAY_SECONDS).rev();
        for day in days.filter(|day| self.is_due_on(*day)) {
            for hour in self.0.hours.iter().rev() {
                for minute in self.0.minutes.iter().rev() {
                    let time =
                        day * DAY_SECONDS + u64::from(*hour) * 3600 + u64::from(*minute) * 60;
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
        let weekday = date.weekday().to_monday_one_offset();
        let [month, day, weekday] = [date.month(), date.day(), weekday].map(i8::unsigned_abs);
        self.0.is_due_on(month, day, weekday)
    }
}

/// Such as `2026-01-31 02:00`.
pub(super) fn format_local_time(time: u64) -> String {
    clock::format_time(time)[..16].replace('T', " ")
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
            ("sun..sun 02:00", "2026-01-11 02:00"),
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
