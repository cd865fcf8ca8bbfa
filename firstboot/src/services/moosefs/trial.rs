//! A new history on trial: its files replace the old ones before anybody has proven that they can
//! be loaded.
//!
//! That lets the metadata server replay the change log itself, which avoids loading and saving all
//! metadata a second time. Until [`confirm`], no other node gets the files. After a failure or a
//! power cut, [`undo`] brings the old ones back.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};

use anyhow::{Context, Result};

pub use super::history::is_open;
use super::history::{self, INCOMING, Label, ON_TRIAL, UNDOING, path};
use super::metadata::{self, FETCHED, RUNNING};
use super::{DATA, changes};
use crate::host::files;
use crate::host::system::Sysroot; // shim

/// The metadata server's current change log.
const LOG: &str = "changelog.0.mfs";

/// Replaces this node's metadata with [`FETCHED`] from [`INCOMING`] and the changes in `log`, laid
/// out as a killed server would have left them. Neither metalogger nor metadata server may be
/// running.
pub fn begin(root: &Sysroot, label: &Label, log: &[u8]) -> Result<()> {
    let incoming = root.path(INCOMING);
    files::link(&incoming.join(FETCHED), &incoming.join(RUNNING))?;
    files::write(&incoming.join(LOG), log, 0o640)?;
    files::write(&incoming.join(ON_TRIAL), label.reign.to_string(), 0o644)?;
    history::replace(root, label)
}

/// The number of the first change that the server has appended to a log of `length` bytes. That
/// number equals the version that the server has loaded.
pub fn first_own_change(root: &Sysroot, length: usize) -> Option<u64> {
    const LONGEST_LINE: u64 = 1 << 16;

    let mut log = File::open(path(root, LOG)).ok()?;
    log.seek(SeekFrom::Start(length as u64)).ok()?;
    let mut added = Vec::new();
    log.take(LONGEST_LINE).read_to_end(&mut added).ok()?;
    changes::lines(&added).next().map(|(number, _)| number)
}

/// Commits the new history.
pub fn confirm(root: &Sysroot) -> Result<()> {
    files::remove(&path(root, ON_TRIAL))?;
    files::sync_folder_of(&path(root, ON_TRIAL))
}

/// Brings the old files back if a trial is open. Neither metalogger nor metadata server may run.
pub fn undo(root: &Sysroot) -> Result<()> {
    if path(root, ON_TRIAL).exists() {
        for name in history::own_files(root)? {
            files::remove(&path(root, &name))?;
        }
        files::rename(&path(root, ON_TRIAL), &path(root, UNDOING))?;
    }
    if !path(root, UNDOING).exists() {
        return Ok(());
    }

    let marker = format!("{DATA}/{UNDOING}");
    let term = root
        .text(&marker)?
        .parse()
        .with_context(|| format!("reading {marker}"))?;
    let aside = history::aside(term);
    for name in metadata::names(root, &aside)? {
        files::rename(&root.path(&aside).join(&name), &path(root, &name))?;
    }
    files::remove_folder(&root.path(&aside))?;
    files::remove(&path(root, UNDOING))?;
    files::sync_folder_of(&path(root, UNDOING))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::moosefs::history::tests::{file, node};
    use crate::tree::Tree;
    use crate::tree::cluster::put;

    const OLD_FILES: [&str; 2] = ["changelog_ml.0.mfs", FETCHED];

    /// A node of the first history, whose files were replaced on trial in term 2.
    fn on_trial() -> Tree {
        let tree = node(&[(OLD_FILES[0], b"5: old\n"), (FETCHED, &file(5))]);
        let root = tree.root();
        put(&history::begin(&root).unwrap().join(FETCHED), file(7));
        begin(
            &root,
            &Label::read(&root).unwrap().followed_by(2, 8),
            b"7: new\n",
        )
        .unwrap();
        tree
    }

    #[test]
    fn a_history_counts_once_it_is_confirmed() {
        let tree = on_trial();
        let root = tree.root();
        assert!(history::is_unfinished(&root));
        assert_eq!(first_own_change(&root, 7), None);
        put(&path(&root, LOG), "7: new\n8: own\n9: own\n");
        assert_eq!(first_own_change(&root, 7), Some(8));

        confirm(&root).unwrap();
        undo(&root).unwrap();
        assert!(!history::is_unfinished(&root));
        let summary = history::holding(&root).unwrap().summary;
        assert_eq!((summary.label.reign, summary.version), (2, 10));
    }

    #[test]
    fn the_old_files_come_back_wherever_the_undoing_was_cut_short() {
        for steps_done in 0..4 {
            let tree = on_trial();
            let root = tree.root();
            if steps_done >= 1 {
                files::remove(&path(&root, FETCHED)).unwrap();
            }
            if steps_done >= 2 {
                for name in history::own_files(&root).unwrap() {
                    files::remove(&path(&root, &name)).unwrap();
                }
                files::rename(&path(&root, ON_TRIAL), &path(&root, UNDOING)).unwrap();
            }
            if steps_done >= 3 {
                files::rename(
                    &root.path(&history::aside(2)).join(FETCHED),
                    &path(&root, FETCHED),
                )
                .unwrap();
            }

            undo(&root).unwrap();
            assert_eq!(root.names(DATA), OLD_FILES, "{steps_done}");
            let summary = history::holding(&root).unwrap().summary;
            assert_eq!(
                (summary.label.reign, summary.version),
                (1, 6),
                "{steps_done}"
            );
        }
    }
}
