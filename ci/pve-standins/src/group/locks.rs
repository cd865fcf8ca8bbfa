//! A stand-in for dcdb's lock expiry: how long each lock in priv/lock has been unchanged. Every
//! member measures that by its own clock; the leader's measurement decides.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::db::{FileTree, LOCK_DIRECTORY};

/// How long a lock lasts unless it is renewed.
pub const LOCK_LIFETIME: Duration = Duration::from_mins(2);

/// Locks by name.
#[derive(Default)]
pub struct LockTimers(BTreeMap<String, LockAge>);

struct LockAge {
    /// Changes with each renewal, even with one that keeps the lock's time.
    version: u64,
    unchanged_since: Instant,
}

impl LockTimers {
    /// Reads the locks from the tree. The timer of a new or renewed lock starts at `now`.
    pub fn update(&mut self, tree: &FileTree, now: Instant) {
        let previous = std::mem::take(&mut self.0);
        let Some(directory) = tree.find(LOCK_DIRECTORY) else {
            return;
        };

        for (name, inode) in tree.list(directory) {
            let Some(entry) = tree.entry(inode) else {
                continue;
            };
            let version = entry.version;
            let unchanged_since = match previous.get(name) {
                Some(old) if old.version == version => old.unchanged_since,
                _ => now,
            };
            self.0.insert(
                name.to_owned(),
                LockAge {
                    version,
                    unchanged_since,
                },
            );
        }
    }

    /// Whether a lock is older than `lifetime`.
    pub fn has_expired(&self, name: &str, lifetime: Duration, now: Instant) -> bool {
        self.0
            .get(name)
            .is_some_and(|lock| now.duration_since(lock.unchanged_since) > lifetime)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::{Operation, WriteStamp};

    #[test]
    fn a_lock_expires_when_nobody_renews_it() {
        let mut tree = FileTree::default();
        let mut locks = LockTimers::default();
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        for (time, op) in ["priv", LOCK_DIRECTORY, "priv/lock/x"]
            .map(|path| Operation::Mkdir(path.into()))
            .iter()
            .enumerate()
        {
            tree.apply(
                op,
                WriteStamp {
                    writer: 1,
                    time: time as u64,
                },
            )
            .unwrap();
        }

        locks.update(&tree, start);
        assert!(!locks.has_expired("x", LOCK_LIFETIME, after(120)));
        assert!(locks.has_expired("x", LOCK_LIFETIME, after(121)));
        assert!(
            !locks.has_expired("y", LOCK_LIFETIME, after(999)),
            "no such lock"
        );

        tree.apply(
            &Operation::Touch("priv/lock/x".into(), 2),
            WriteStamp {
                writer: 1,
                time: 77,
            },
        )
        .unwrap();
        locks.update(&tree, after(100));
        assert!(
            !locks.has_expired("x", LOCK_LIFETIME, after(200)),
            "renewed"
        );
        assert!(locks.has_expired("x", LOCK_LIFETIME, after(221)));
    }
}
