//! A takeover's entry on the status page's timeline, which grows with each step.

use std::time::SystemTime;

use cias_election::master::message::Term;
use cias_host::system::Sysroot;
use cias_state::events;
use cias_status_page::snapshot::{Event, EventStep, Level};

pub(super) struct TakeoverEvent {
    node: String,
    term: Term,
    event: Event,
}

impl TakeoverEvent {
    pub(super) fn new(node: &str, term: Term) -> Self {
        let title = format!("{node} began to take over as the Master in term {term}");
        Self {
            node: node.to_owned(),
            term,
            event: events::new_event(Level::Busy, title),
        }
    }

    pub(super) fn add_step(&mut self, root: &Sysroot, time: SystemTime, text: &str) {
        self.event.steps.push(EventStep {
            time_ms: events::unix_ms(time),
            text: text.to_owned(),
        });
        self.record(root);
    }

    /// `failure` is the reason if the takeover has failed.
    pub(super) fn finish(&mut self, root: &Sysroot, failure: Option<&str>) {
        let (level, result) = match failure {
            None => (Level::Ok, "took over"),
            Some(_) => (Level::Error, "could not take over"),
        };

        self.event.level = level;
        self.event.title = format!("{} {result} as the Master in term {}", self.node, self.term);
        self.event.details.extend(failure.map(str::to_owned));
        self.record(root);
    }

    fn record(&mut self, root: &Sysroot) {
        self.event.revision += 1;
        events::record(root, &self.event);
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_state::events::EVENT_SPOOL_DIR;
    use cias_status_page::timeline::merge_events;

    use super::*;

    #[test]
    fn all_steps_and_the_result_are_one_event() {
        let tree = Tree::from_text(&format!("{EVENT_SPOOL_DIR}/\n"));
        let root = tree.root();
        let mut takeover = TakeoverEvent::new("b", 7);

        takeover.add_step(&root, SystemTime::now(), "votes of b, c");
        takeover.add_step(&root, SystemTime::now(), "clients write again");
        takeover.finish(&root, None);

        let mut timeline = Vec::new();
        for name in root.list_dir(EVENT_SPOOL_DIR) {
            merge_events(
                &mut timeline,
                root.read_json(&format!("{EVENT_SPOOL_DIR}/{name}")),
            );
        }
        assert_eq!(timeline.len(), 1);
        assert_eq!(timeline[0].title, "b took over as the Master in term 7");
        assert_eq!(timeline[0].steps[1].text, "clients write again");
    }
}
