//! Merges the events of several nodes into one timeline of limited size.

use std::cmp::Reverse;

use cias_host::text::{line, truncate};

use crate::snapshot::Event;

const MAX_EVENTS: usize = 200;

/// Limits an event's details, and its steps.
const MAX_LINES_PER_EVENT: usize = 30;

const MAX_LINE_CHARS: usize = 300;

/// Adds `events` to `timeline`, or replaces their older revisions. The newest event comes first.
pub fn merge_events(timeline: &mut Vec<Event>, events: impl IntoIterator<Item = Event>) {
    for event in events {
        match timeline.iter_mut().find(|known| known.id == event.id) {
            Some(known) if known.revision < event.revision => *known = shorten(event),
            Some(_) => {}
            None => timeline.push(shorten(event)),
        }
    }

    timeline.sort_by_key(|event| Reverse(event.time_ms));
    timeline.truncate(MAX_EVENTS);
}

fn shorten(mut event: Event) -> Event {
    if event.details.len() > MAX_LINES_PER_EVENT {
        let left_out = event.details.len() - MAX_LINES_PER_EVENT + 1;
        event.details.truncate(MAX_LINES_PER_EVENT - 1);
        event.details.push(format!("and {left_out} more lines"));
    }
    event.steps.truncate(MAX_LINES_PER_EVENT);

    let step_texts = event.steps.iter_mut().map(|step| &mut step.text);
    for text in event.details.iter_mut().chain(step_texts) {
        // The margin keeps a line that was shortened on another node as it is.
        if text.chars().count() > 2 * MAX_LINE_CHARS {
            *text = truncate(line(text), MAX_LINE_CHARS);
        }
    }
    event
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::event;

    #[test]
    fn an_older_revision_never_replaces_a_newer_one() {
        let revision = |revision| Event {
            revision,
            ..event("takeover", 5)
        };
        let mut timeline = vec![revision(1)];

        merge_events(&mut timeline, [revision(3), revision(2), event("later", 9)]);

        assert_eq!(timeline, [event("later", 9), revision(3)]);
    }

    #[test]
    fn the_oldest_events_and_the_last_lines_are_dropped() {
        let long = |time_ms: u64| Event {
            details: vec!["x".repeat(1000); 100],
            ..event(&time_ms.to_string(), time_ms)
        };
        let mut timeline = Vec::new();

        merge_events(&mut timeline, (0..201).map(long));

        assert_eq!(timeline.len(), MAX_EVENTS);
        assert_eq!(timeline[MAX_EVENTS - 1].time_ms, 1);
        assert_eq!(timeline[0].details.last().unwrap(), "and 71 more lines");
        assert!(timeline[0].details[0].len() < 400);
    }
}
