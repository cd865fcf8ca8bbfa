//! Bounds the space that old change logs and set-aside metadata take on the system disk
//! (docs/metadata.md).

use std::fs::File;

use anyhow::Result;

use super::history::{self, ASIDE, last_change};
use super::metadata::{self, ENDED, FETCHED, RUNNING};
use super::{DATA, restore};
use crate::host::files;
use crate::host::system::Sysroot;

/// How many hourly logs the server and the metalogger each keep in addition to the current one. The
/// metalogger of every dialect refuses fewer.
pub const BACK_LOGS: u32 = 5;

/// How many directories with set-aside metadata are kept.
const MOST_COPIES: usize = 5;

/// The limit on their total size. The newest directory is kept whatever its size.
const MOST_BYTES: u64 = 2 << 30;

/// Removes the files that no restore needs, and returns the terms whose set-aside directories
/// exceed the bound. The caller deletes those, after it has announced what is lost with them.
pub fn trim(root: &Sysroot) -> Result<Vec<u64>> {
    remove_abandoned_logs(root)?;

    let names = metadata::names(root, DATA)?;
    let mut terms: Vec<u64> = names
        .iter()
        .filter_map(|name| name.strip_prefix(ASIDE)?.parse().ok())
        .collect();
    terms.sort_unstable_by(|one, other| other.cmp(one));

    let mut bytes = 0;
    let mut surplus = Vec::new();
    for (newer_copies, term) in terms.into_iter().enumerate() {
        let directory = history::aside(term);
        trim_copy(root, &directory)?;
        bytes += size(root, &directory);
        if newer_copies >= MOST_COPIES || (newer_copies > 0 && bytes > MOST_BYTES) {
            surplus.push(term);
        }
    }
    Ok(surplus)
}

/// Removes logs and copies left by an earlier, higher setting. `MooseFS` never touches a file whose
/// number is above the current one.
fn remove_abandoned_logs(root: &Sysroot) -> Result<()> {
    let Some((version, _)) = newest_base(root, DATA) else {
        return Ok(());
    };

    for name in metadata::names(root, DATA)? {
        let path = history::path(root, &name);
        let log_number = name
            .strip_prefix("changelog")
            .and_then(|rest| rest.split('.').nth(1)?.parse().ok());
        let is_old_log = log_number.is_some_and(|number: u32| number > BACK_LOGS)
            && last_change(&path).is_none_or(|last| last < version);
        let is_old_copy = [2, 3]
            .iter()
            .any(|number| name == format!("{FETCHED}.{number}"));
        if is_old_log || is_old_copy {
            files::remove(&path)?;
        }
    }
    Ok(())
}

/// Reduces a set-aside `directory` to one metadata file and the logs with later changes.
fn trim_copy(root: &Sysroot, directory: &str) -> Result<()> {
    let Some((version, base)) = newest_base(root, directory) else {
        return Ok(());
    };

    for name in metadata::names(root, directory)? {
        let path = root.path(directory).join(&name);
        let is_needless = if name.starts_with("changelog") {
            last_change(&path).is_some_and(|last| last < version)
        } else {
            // A server that could not write its usual file may have its last state in the emergency
            // one.
            name.starts_with("metadata") && name != base && !name.contains("emergency")
        };
        if is_needless {
            files::remove(&path)?;
        }
    }
    Ok(())
}

/// The version and name of the newest complete metadata file in `directory`. The server's own files
/// take precedence, because the metalogger may already have fetched a file of the next history.
fn newest_base(root: &Sysroot, directory: &str) -> Option<(u64, &'static str)> {
    let if_complete = |name: &'static str| {
        let mut file = File::open(root.path(directory).join(name)).ok()?;
        Some((restore::whole_version(&mut file).ok()?, name))
    };
    if_complete(ENDED)
        .max(if_complete(RUNNING))
        .or_else(|| if_complete(FETCHED))
}

fn size(root: &Sysroot, directory: &str) -> u64 {
    let length = |name: &String| {
        std::fs::metadata(root.path(directory).join(name)).map_or(0, |file| file.len())
    };
    root.names(directory).iter().map(length).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::moosefs::history::tests::{file, node};

    #[test]
    fn a_set_aside_copy_keeps_one_base_and_only_the_logs_after_it() {
        let tree = node(&[
            ("before-reign-2/metadata.mfs.back", &file(7)),
            ("before-reign-2/metadata.mfs.back.1", &file(5)),
            ("before-reign-2/metadata_ml.mfs.back", &file(9)),
            ("before-reign-2/changelog.0.mfs", b"8: c\n"),
            ("before-reign-2/changelog.1.mfs", b"6: a\n7: b\n"),
            ("before-reign-2/changelog.2.mfs", b"5: z\n"),
            ("before-reign-2/history.json", b"{}"),
            ("before-reign-3/metadata.mfs.back", b"torn"),
            ("before-reign-3/changelog.2.mfs", b"5: z\n"),
        ]);
        let root = tree.root();
        assert_eq!(trim(&root).unwrap(), [0; 0]);
        let wanted = [
            "changelog.0.mfs",
            "changelog.1.mfs",
            "history.json",
            RUNNING,
        ];
        assert_eq!(root.names(&history::aside(2)), wanted);
        assert_eq!(
            root.names(&history::aside(3)),
            ["changelog.2.mfs", RUNNING],
            "without a base all stays"
        );
    }

    #[test]
    fn the_logs_of_an_earlier_setting_go_unless_the_base_lacks_their_changes() {
        let tree = node(&[
            (FETCHED, &file(7)),
            ("metadata_ml.mfs.back.1", &file(6)),
            ("metadata_ml.mfs.back.3", &file(5)),
            ("changelog_ml.5.mfs", b"4: a\n"),
            ("changelog_ml.6.mfs", b"7: b\n"),
            ("changelog_ml.50.mfs", b"3: c\n"),
        ]);
        trim(&tree.root()).unwrap();
        let wanted = [
            "changelog_ml.5.mfs",
            "changelog_ml.6.mfs",
            FETCHED,
            "metadata_ml.mfs.back.1",
        ];
        assert_eq!(tree.root().names(DATA), wanted);
    }

    #[test]
    #[expect(
        clippy::disallowed_methods,
        reason = "a sparse file stands for a large one"
    )]
    fn copies_are_bounded_in_count_and_bytes_and_the_newest_one_stays() {
        let names: Vec<String> = (6..=12)
            .map(|term| format!("{ASIDE}{term}/sessions.mfs"))
            .collect();
        let tree = node(
            &names
                .iter()
                .map(|name| (name.as_str(), &b"x"[..]))
                .collect::<Vec<_>>(),
        );
        let root = tree.root();
        let grow = |at: usize| {
            File::create(history::path(&root, &names[at]))
                .unwrap()
                .set_len(MOST_BYTES + 1)
        };
        assert_eq!(trim(&root).unwrap(), [7, 6]);
        grow(4).unwrap();
        assert_eq!(trim(&root).unwrap(), [10, 9, 8, 7, 6]);
        grow(6).unwrap();
        assert_eq!(trim(&root).unwrap(), [11, 10, 9, 8, 7, 6]);
    }
}
