//! Shows where the servers' time went, from their own logs. They share the lab's clock.

use std::time::{Duration, SystemTime};

use anyhow::Result;

use super::Rack;

const PRINT_LOGS: &str = "cd /var/log/cias && cat agent.log firstboot.log master.log";

/// The logs have whole seconds, so a difference of one second may be no time at all.
const SHORTEST_SPAN: Duration = Duration::from_secs(2);

impl Rack<'_> {
    /// Prints for each server the messages after which it spent time, from `start` until now.
    pub(crate) fn print_timeline(&self, start: SystemTime) -> Result<()> {
        let end = SystemTime::now();
        for server in &self.servers {
            let name = server.run("hostname")?;
            let rows = timeline(&server.run(PRINT_LOGS)?, start, end).join("\n");
            self.note(&format!("the timeline of {name}\n  from    for\n{rows}"));
        }

        let seconds = end.duration_since(start)?.as_secs();
        self.note(&format!("{seconds} s from power on to a cluster"));
        Ok(())
    }
}

/// A row for each message of `logs` that the next one follows after [`SHORTEST_SPAN`] or more.
fn timeline(logs: &str, start: SystemTime, end: SystemTime) -> Vec<String> {
    let mut events = vec![(start, "power on"), (end, "")];
    events.extend(logs.lines().filter_map(parse_message));
    events.retain(|(time, _)| (start..=end).contains(time));
    events.sort_by_key(|(time, _)| *time);

    let mut rows = Vec::new();
    for ((time, message), (next_time, _)) in events.iter().zip(&events[1..]) {
        let from = time.duration_since(start).unwrap_or_default().as_secs();
        let span = next_time.duration_since(*time).unwrap_or_default();
        if span >= SHORTEST_SPAN {
            rows.push(format!(
                "{from:>4} s {:>4} s  {message:.110}",
                span.as_secs()
            ));
        }
    }
    rows
}

/// The time and the text of a progress message; `None` for other lines.
fn parse_message(line: &str) -> Option<(SystemTime, &str)> {
    let (time, message) = line.split_once(" info: ")?;
    // The summary at the end of a run would hide the message that says what comes next.
    if message.starts_with("CIAS ") {
        return None;
    }
    Some((humantime::parse_rfc3339(time).ok()?, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_logs_are_merged_and_only_the_long_spans_of_this_boot_are_shown() {
        let logs = "1970-01-01T00:00:01Z info: of an earlier boot\n\
                    1970-01-01T00:00:13Z info: listens\n\
                    1970-01-01T00:00:14Z info: CIAS 0.3.0: waiting\n\
                    1970-01-01T00:00:40Z info: serves\n\
                    1970-01-01T00:00:30Z info: a quick step\n\
                    1970-01-01T00:00:31Z info: a slow step\n\
                    1970-01-01T00:00:35Z debug: a command\n";
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        assert_eq!(
            timeline(logs, at(10), at(45)),
            [
                "   0 s    3 s  power on",
                "   3 s   17 s  listens",
                "  21 s    9 s  a slow step",
                "  30 s    5 s  serves",
            ]
        );
    }
}
