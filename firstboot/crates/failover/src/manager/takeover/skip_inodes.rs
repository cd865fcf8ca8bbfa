//! A dead Master with an unpatched `MooseFS`, or one that went on alone, may have given out inode
//! numbers that the restored metadata does not know, and that clients still write to. Files that a
//! takeover creates use those numbers up. Once they are deleted, `MooseFS` does not reuse the numbers
//! for a day.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use cias_cluster::voting::view::ElectorView;
use cias_election::master::message::Term;
use cias_host::files;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_storage::moosefs::dialect::Dialect;
use cias_storage::moosefs::history::MetadataSummary;

use super::view_if_elected;

/// At least so many inode numbers are skipped.
pub(super) const SKIPPED_INODES: usize = 1000;

/// After how many links the takeover checks again that it is still wanted.
const LINKS_BETWEEN_CHECKS: usize = 100;

/// How often snapshots double the links.
const DOUBLINGS: usize = 5;

const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// For how long the last Master's status is trusted. A Master that has gone on unheard may since have
/// got an unpatched metalogger, which does not change the voter set.
const MAX_STATUS_AGE: Duration = Duration::from_secs(10);

/// Whether clients may know inode numbers that the `restored` metadata lacks.
///
/// They do not if its Master has said so under the current voter set. A Master that goes on alone
/// changes that set first, and so does `cias promote --alone`.
pub(super) fn is_needed(view: &ElectorView, restored: &MetadataSummary) -> bool {
    let term = restored.label.term;
    let was_replicated = view.peers.values().any(|peer| {
        let (Some(changes), Some(voter_set)) = (peer.status.replicated_under, &view.voter_set)
        else {
            return false;
        };
        peer.status.history == term
            && voter_set.version == (term, changes)
            && view.written_at.saturating_sub(peer.last_heard) < MAX_STATUS_AGE
    });
    !restored.is_complete && !was_replicated
}

/// Uses the numbers up in `directory`. One link after another takes seconds on a busy node.
pub(super) fn run(system: &System, dialect: &Dialect, term: Term, directory: &Path) -> Result<()> {
    // The next takeover must replay the snapshots, which is tested only with this version.
    if dialect.version == "4." {
        match multiply_links(system, term, directory) {
            Ok(()) => return Ok(()),
            Err(error) => log::debug!("takeover: inode numbers are skipped one by one: {error:#}"),
        }
    }
    create_links(&system.root, term, directory, SKIPPED_INODES)
}

/// Skips the numbers with few requests, because a snapshot gives each copy an inode of its own.
fn multiply_links(system: &System, term: Term, directory: &Path) -> Result<()> {
    let part = |number: usize| directory.join(format!("{term}-part-{number}"));
    let links = SKIPPED_INODES.div_ceil(1 << DOUBLINGS);
    files::create_dir(directory, 0o700)?;
    create_links(&system.root, term, &part(0), links)?;

    // Each part gets a copy of all the parts before it.
    for last in 1..=DOUBLINGS {
        files::create_dir(&part(last), 0o700)?;
        let paths = (0..=last).map(|number| part(number).display().to_string());
        let command = Command::new("mfsmakesnapshot").args(paths);
        system.runner.run(&command.timeout(SNAPSHOT_TIMEOUT))?;

        let copies = part(last).read_dir()?.count();
        ensure!(copies == last, "found {copies} snapshots, wanted {last}");
    }
    Ok(())
}

fn create_links(root: &Sysroot, term: Term, directory: &Path, count: usize) -> Result<()> {
    files::create_dir(directory, 0o700)?;
    for number in 0..count {
        if number % LINKS_BETWEEN_CHECKS == 0 {
            view_if_elected(root, term)?;
        }

        let link = directory.join(format!("{term}-{number}"));
        let created = files::symlink(&link, ".");
        // The mount repeats a request whose answer is late, and then reports that the link exists.
        if created.is_err() && !link.is_symlink() {
            return created;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_cluster::testing::voting::single_voter_view;
    use cias_election::founder::MachineId;
    use cias_election::master::participant::ElectionPeer;
    use cias_election::master::state::ElectorPhase;
    use cias_election::master::wire::PeerStatus;

    use super::*;

    #[test]
    fn inodes_are_skipped_unless_the_last_master_has_just_said_that_a_majority_has_all() {
        let mut view = single_voter_view(ElectorPhase::TakingOver);
        let mut restored = MetadataSummary::default();
        restored.label.term = 3;
        assert!(is_needed(&view, &restored), "no Master was heard");

        for (what, history, replicated_under, unheard_seconds, version, wanted) in [
            ("replicated", 3, Some(7), 4, (3, 7), false),
            ("unpatched", 3, None, 4, (3, 7), true),
            ("went on alone since", 3, Some(7), 4, (3, 8), true),
            ("promoted alone", 3, Some(7), 4, (100_003, 7), true),
            ("an earlier Master", 2, Some(7), 4, (3, 7), true),
            ("a later Master", 4, Some(7), 4, (4, 7), true),
            ("unheard for long", 3, Some(7), 10, (3, 7), true),
        ] {
            let master = ElectionPeer {
                status: PeerStatus {
                    history,
                    replicated_under,
                    ..PeerStatus::default()
                },
                last_heard: Duration::ZERO,
                heartbeat: None,
            };
            view.peers.insert(MachineId([1; 16]), master);
            view.written_at = Duration::from_secs(unheard_seconds);
            view.voter_set.as_mut().unwrap().version = version;
            assert_eq!(is_needed(&view, &restored), wanted, "{what}");
        }

        restored.is_complete = true;
        assert!(!is_needed(&view, &restored));
    }
}
