//! A stand-in for dcdb's lock expiry: how long each lock in priv/lock has been unchanged. Every
//! member measures that by its own clock; the leader's measurement decides.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::db::{LOCKS, Tree};

/// How long a lock lasts unless it is renewed.
pub const LIFETIME: Duration = Duration::from_mins(2);

/// Locks by name.
#[derive(Default)]
pub struct Locks(BTreeMap<String, LockAge>);

struct LockAge {
    inode: u64,
    mtime: u64,
    unchanged_since: Instant,
}

impl Locks {
    /// Reads the locks from the tree. The timer of a new or renewed lock starts at `now`.
    pub fn look(&mut self, tree: &Tree, now: Instant) {
        let previous = std::mem::take(&mut self.0);
        let Some(directory) = tree.find(LOCKS) else {
            return;
        };

        for (name, inode) in tree.list(directory) {
            let Some(entry) = tree.entry(inode) else {
                continue;
            };
            let mtime = entry.mtime;
            let unchanged_since = match previous.get(name) {
                Some(old) if old.inode == inode && old.mtime == mtime => old.unchanged_since,
                _ => now,
            };
            self.0.insert(
                name.to_owned(),
                LockAge {
                    inode,
                    mtime,
                    unchanged_since,
                },
            );
        }
    }

    /// Whether a lock is older than `lifetime`.
    pub fn expired(&self, name: &str, lifetime: Duration, now: Instant) -> bool {
        self.0
            .get(name)
            .is_some_and(|lock| now.duration_since(lock.unchanged_since) > lifetime)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::{Op, Stamp};

    #[test]
    fn a_lock_expires_when_nobody_renews_it() {
        let mut tree = Tree::default();
        let mut locks = Locks::default();
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        for (time, op) in ["priv", LOCKS, "priv/lock/x"]
            .map(|path| Op::Mkdir(path.into()))
            .iter()
            .enumerate()
        {
            tree.apply(
                op,
                Stamp {
                    writer: 1,
                    time: time as u64,
                },
            )
            .unwrap();
        }

        locks.look(&tree, start);
        assert!(!locks.expired("x", LIFETIME, after(120)));
        assert!(locks.expired("x", LIFETIME, after(121)));
        assert!(!locks.expired("y", LIFETIME, after(999)), "no such lock");

        tree.apply(
            &Op::Touch("priv/lock/x".into(), 77),
            Stamp {
                writer: 1,
                time: 77,
            },
        )
        .unwrap();
        locks.look(&tree, after(100));
        assert!(!locks.expired("x", LIFETIME, after(200)), "renewed");
        assert!(locks.expired("x", LIFETIME, after(221)));
    }
}
