//! Enforces the bound on old change logs and set-aside metadata (`moosefs::retention`),
//! and keeps the index of the logs current.

use std::time::Duration;

use anyhow::Result;
use cias_guests::failover_context::lock;
use cias_host::files;
use cias_host::system::System;
use cias_notify::event::EventKind;
use cias_state::repeated_error::RepeatedError;
use cias_storage::moosefs::rival::ChunkQuarantine;
use cias_storage::moosefs::{history, retention};

use super::{FailoverManager, follow};

const CLEANUP_INTERVAL: Duration = Duration::from_secs(20);

/// Runs until the process must exit.
pub(super) fn run(manager: &FailoverManager) {
    let mut last_error = RepeatedError::default();
    let mut last_index_error = RepeatedError::default();
    while !manager.node.must_exit() {
        let indexed = history::update_index(&manager.node.root, &mut lock(&manager.log_index));
        manager.log_if_new(&mut last_index_error, "change logs", indexed);

        std::thread::sleep(CLEANUP_INTERVAL);
        // The error is passed through as a value, so that it is logged once and not at each
        // attempt.
        let result = manager
            .with_log(|system| Ok(delete_surplus(manager, system)))
            .flatten();
        manager.log_if_new(&mut last_error, "cleanup", result);
    }
}

fn delete_surplus(manager: &FailoverManager, system: &System) -> Result<()> {
    let root = &system.root;
    let surplus_terms = {
        let _metadata_lock = lock(&manager.metadata_lock);
        if history::is_unfinished(root) {
            return Ok(());
        }
        if let Some(quarantine) = ChunkQuarantine::read(root)? {
            quarantine.keep_metadata(root)?;
        }
        retention::trim(root)?
    };

    for term in surplus_terms {
        let directory = history::set_aside_dir(term);
        let lost_list = follow::lost_changes_file(term);
        if root.try_exists(&lost_list)? {
            notify_of_deletion(manager, system, &directory, &lost_list);
        }
        log::debug!("cleanup: {directory} is deleted");
        files::remove_dir_all(&root.path(&directory))?;
    }
    Ok(())
}

fn notify_of_deletion(
    manager: &FailoverManager,
    system: &System,
    directory: &str,
    lost_list: &str,
) {
    let here = cias_notify::local_node(&system.root);
    let subject = format!("{} deletes old metadata with lost changes", here.node);
    let lines = [format!(
        "{directory} was the last copy of the metadata with the changes that {lost_list} lists."
    )];
    let remedy = "check the files in that list, unless you have done so";

    let event = manager.event(EventKind::ChangesLost, &subject, remedy, &lines);
    cias_notify::send_event(system, &manager.node.site, event);
}

#[cfg(test)]
mod tests {
    use cias_cluster::voting::node::VotingNode;
    use cias_cluster::voting::view::FailoverReport;
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_platform::programs::Fake;
    use cias_storage::moosefs::MFS_DATA_DIR;
    use cias_storage::moosefs::dialect::V4;

    use super::*;

    #[test]
    fn lost_changes_are_announced_before_they_are_deleted_and_a_rival_history_stays() {
        let tree = Tree::from_text("/var/lib/cias/\n/usr/sbin/sendmail = x\n");
        let root = tree.root();
        for term in 2..=9 {
            put(
                &root
                    .path(&history::set_aside_dir(term))
                    .join("changelog.0.mfs"),
                "5: a\n",
            );
        }
        put(&root.path(&follow::lost_changes_file(4)), "5: a\n");
        ChunkQuarantine { term: 2, since: 0 }.begin(&root).unwrap();
        let manager = FailoverManager::new(
            VotingNode::example(root.clone()),
            Some(&V4),
            FailoverReport::default(),
        );
        let fake = Fake::default();

        delete_surplus(&manager, &fake.on(root.clone())).unwrap();
        let kept = (5..=9)
            .map(|term| format!("before-reign-{term}"))
            .chain(["rival-2".to_owned()]);
        assert_eq!(root.list_dir(MFS_DATA_DIR), kept.collect::<Vec<_>>());
        assert_eq!(
            fake.lines()
                .iter()
                .filter(|line| line.contains("sendmail"))
                .count(),
            1
        );
        assert!(root.exists(&follow::lost_changes_file(4)));
    }
}
