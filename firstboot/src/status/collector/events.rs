//! Moves this node's new events from the spool to its disk, where they survive a reboot.

use std::time::Duration;

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_site::Site;
use cias_status_page::readings::{EventsReading, Reading};
use cias_status_page::snapshot::Event;
use cias_status_page::timeline::merge_events;

use super::Source;
use crate::state::events::EVENT_SPOOL_DIR;

const EVENTS_FILE: &str = "/var/lib/cias/events.json";

#[derive(Default)]
pub(super) struct EventLog {
    /// `None` until the file has been read.
    events: Option<Vec<Event>>,
}

impl Source for EventLog {
    const SUBJECT: &'static str = "the events";
    const INTERVAL: Duration = Duration::from_secs(1);

    fn collect(&mut self, root: &Sysroot, _: &Site) -> Result<()> {
        let mut names = root.list_dir(EVENT_SPOOL_DIR);
        // A file that is still being written has a name that begins with a dot.
        names.retain(|name| !name.starts_with('.'));
        if names.is_empty() && self.events.is_some() {
            return Ok(());
        }

        let events = self
            .events
            .get_or_insert_with(|| root.read_json(EVENTS_FILE).unwrap_or_default());
        for name in &names {
            let path = format!("{EVENT_SPOOL_DIR}/{name}");
            merge_events(events, root.read_json(&path));
            files::remove(&root.path(&path))?;
        }

        // The page comes first, because a full or broken disk may be what the events are about.
        Reading::now(EventsReading(events.clone())).publish(root)?;
        if names.is_empty() {
            return Ok(());
        }
        files::write(&root.path(EVENTS_FILE), serde_json::to_vec(events)?, 0o600)
    }
}
