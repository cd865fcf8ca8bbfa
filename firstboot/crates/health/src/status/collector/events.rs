//! Takes this node's new events from the spool, and saves them so that they survive a reboot.

use std::time::{Duration, Instant};

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::json_file::{JsonFile, Lenient};
use cias_site::Site;
use cias_state::events::EVENT_SPOOL_DIR;
use cias_status_page::readings::{EventsReading, Published, Reading};
use cias_status_page::snapshot::{Event, Level};
use cias_status_page::timeline::merge_events;

static EVENTS_FILE: JsonFile<Vec<Event>, Lenient> =
    JsonFile::local("/var/lib/cias/events.json", 0o600);

/// However many events there are, the disk is written at most this often.
const MIN_SAVE_INTERVAL: Duration = Duration::from_mins(1);

#[derive(Default)]
pub(super) struct EventLog {
    /// `None` until the earlier events have been read.
    events: Option<Vec<Event>>,
    has_unsaved_events: bool,
    saved_at: Option<Instant>,
}

impl EventLog {
    pub(super) fn collect(&mut self, root: &Sysroot, _: &Site) -> Result<()> {
        // The page comes first, because a full or broken disk may be what the events are about.
        self.publish_new_events(root)?;
        self.save_if_due(root)
    }

    fn publish_new_events(&mut self, root: &Sysroot) -> Result<()> {
        let mut names = root.list_dir(EVENT_SPOOL_DIR);
        // A file that is still being written has a name that begins with a dot.
        names.retain(|name| !name.starts_with('.'));
        if names.is_empty() && self.events.is_some() {
            return Ok(());
        }

        let mut events = match self.events.take() {
            Some(events) => events,
            None => self.read_earlier_events(root),
        };
        let paths: Vec<_> = names
            .iter()
            .map(|name| format!("{EVENT_SPOOL_DIR}/{name}"))
            .collect();
        for event in paths
            .iter()
            .filter_map(|path| root.read_json::<Event>(path))
        {
            // A takeover that is under way needs the disk itself.
            self.has_unsaved_events |= event.level != Level::Busy;
            merge_events(&mut events, [event]);
        }
        self.events = Some(events.clone());

        Reading::now(EventsReading(events)).publish(root)?;
        for path in &paths {
            files::remove(&root.path(path))?;
        }
        Ok(())
    }

    /// The saved events, and those that the collector before this one has only published.
    fn read_earlier_events(&mut self, root: &Sysroot) -> Vec<Event> {
        let saved = EVENTS_FILE.read_or_default(root);
        let mut events = saved.clone();
        if let Some(EventsReading(published)) = EventsReading::last(root) {
            merge_events(&mut events, published);
        }

        self.has_unsaved_events = events != saved;
        events
    }

    fn save_if_due(&mut self, root: &Sysroot) -> Result<()> {
        let is_too_soon = self
            .saved_at
            .is_some_and(|at| at.elapsed() < MIN_SAVE_INTERVAL);
        if self.has_unsaved_events
            && !is_too_soon
            && let Some(events) = &self.events
        {
            self.saved_at = Some(Instant::now());
            EVENTS_FILE.write(root, events)?;
            self.has_unsaved_events = false;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_site::testing::example_site;
    use cias_state::events::{new_event, record};

    use super::*;

    #[test]
    fn a_burst_of_events_is_shown_at_once_but_written_to_the_disk_only_once() {
        let tree = Tree::from_text(&format!("{EVENT_SPOOL_DIR}/\n/var/lib/cias/\n"));
        let (root, site) = (tree.root(), example_site());
        let mut log = EventLog::default();
        let saved_count = || EVENTS_FILE.read(&root).map(|saved| saved.len());
        let mut add_event = |level| {
            record(&root, &new_event(level, "something".to_owned()));
            log.collect(&root, &site).unwrap();
            let shown = Reading::<EventsReading>::read_last(&root).unwrap();
            (shown.value.0.len(), saved_count())
        };

        assert_eq!(add_event(Level::Busy), (1, None));
        assert_eq!(add_event(Level::Ok), (2, Some(2)));
        assert_eq!(add_event(Level::Warning), (3, Some(2)));

        // An upgrade restarts the collector.
        EventLog::default().collect(&root, &site).unwrap();
        assert_eq!(saved_count(), Some(3));
    }
}
