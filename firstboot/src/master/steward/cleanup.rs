//! Enforces the bound on old change logs and set-aside metadata (`services::moosefs::retention`).

use std::time::Duration;

use anyhow::Result;

use super::{Steward, follow, locked};
use crate::host::files;
use crate::host::system::System;
use crate::notify::{self, Event, event};
use crate::services::moosefs::rival::Quarantine;
use crate::services::moosefs::{history, retention};

const PAUSE: Duration = Duration::from_secs(20);

/// Runs until the process must end. An error is logged once.
pub(super) fn keep(steward: &Steward) {
    let mut last_error = None;
    while !steward.node.is_outdated() {
        std::thread::sleep(PAUSE);
        let cleaned = steward
            .logged(|system| Ok(clean(steward, system)))
            .and_then(|cleaned| cleaned);
        let error = cleaned.err().map(|error| format!("cleanup: {error:#}"));
        if let Some(new) = error.as_ref().filter(|_| error != last_error) {
            steward.note(new);
        }
        last_error = error;
    }
}

fn clean(steward: &Steward, system: &System) -> Result<()> {
    let root = &system.root;
    let surplus = {
        let _files = locked(&steward.files);
        if history::is_unfinished(root) {
            return Ok(());
        }
        if let Some(quarantine) = Quarantine::read(root)? {
            quarantine.keep_metadata(root)?;
        }
        retention::trim(root)?
    };

    for term in surplus {
        let directory = history::aside(term);
        let list = follow::lost_list(term);
        if root.has(&list) {
            let here = notify::here(root);
            let subject = format!("{} deletes old metadata with lost changes", here.node);
            let lines = [format!(
                "{directory} was the last copy of the metadata with the changes that {list} lists."
            )];
            let remedy =
                "nothing is to be done if you have checked the files in that list, which stays";
            let event = Event::report(
                event::Kind::ChangesLost,
                &steward.node.site,
                &here,
                &subject,
                remedy,
                &lines,
            );
            notify::tell(system, &steward.node.site, event);
        }
        system.log.note(&format!("cleanup: {directory} is deleted"));
        files::remove_folder(&root.path(&directory))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::runner::fake::Fake;
    use crate::master::guard::view::Report;
    use crate::master::resident::Node;
    use crate::services::moosefs::DATA;
    use crate::services::moosefs::dialect::V4;
    use crate::tree::Tree;
    use crate::tree::cluster::put;

    #[test]
    fn lost_changes_are_announced_before_they_are_deleted_and_a_rival_history_stays() {
        let tree = Tree::from_text("/var/lib/cias/\n/usr/sbin/sendmail = x\n");
        let root = tree.root();
        for term in 2..=9 {
            put(
                &root.path(&history::aside(term)).join("changelog.0.mfs"),
                "5: a\n",
            );
        }
        put(&root.path(&follow::lost_list(4)), "5: a\n");
        Quarantine { term: 2, since: 0 }.begin(&root).unwrap();
        let steward = Steward::new(Node::example(root.clone()), &V4, Report::default());
        let fake = Fake::default();

        clean(&steward, &fake.on(root.clone())).unwrap();
        let kept = (5..=9)
            .map(|term| format!("before-reign-{term}"))
            .chain(["rival-2".to_owned()]);
        assert_eq!(root.names(DATA), kept.collect::<Vec<_>>());
        assert_eq!(
            fake.lines()
                .iter()
                .filter(|line| line.contains("sendmail"))
                .count(),
            1
        );
        assert!(root.has(&follow::lost_list(4)));
    }
}
