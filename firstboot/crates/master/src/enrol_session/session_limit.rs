//! Limits the number of sessions, so that somebody with the join key cannot exhaust the Master.
//! Each session locks a file of its own, and the lock ends with its process.

use std::fs::File;

use anyhow::Result;
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;
use nix::fcntl::Flock;

/// A limited number of slots for sessions.
pub(super) struct SessionSlots {
    directory: &'static str,
    count: usize,
}

/// Sessions that have not sent their request yet. Real nodes send it at once.
pub(super) const AWAITING_REQUEST: SessionSlots = SessionSlots {
    directory: "/run/cias/enrol-silent",
    count: 128,
};

/// Sessions that wait for the join lock. That is more than can join within the longest wait, and a
/// node that is refused asks again by itself.
pub(super) const AWAITING_JOIN_LOCK: SessionSlots = SessionSlots {
    directory: "/run/cias/enrol-waiting",
    count: 64,
};

impl SessionSlots {
    /// Takes a slot until the returned lock is dropped; [`ErrorClass::TryLater`] if all are taken.
    pub(super) fn acquire(&self, root: &Sysroot) -> Result<Flock<File>> {
        let directory = root.path(self.directory);
        files::create_dir(&directory, 0o700)?;
        let busy = || {
            format!(
                "{} other sessions are before this one, which are all that there may be: ask again",
                self.count
            )
        };
        for number in 0..self.count {
            match files::try_lock(&directory.join(number.to_string()), busy) {
                Err(error) if ErrorClass::of(&error) == ErrorClass::TryLater => {}
                other => return other,
            }
        }
        Err(ErrorClass::TryLater.error(busy()))
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn each_slot_is_taken_once_and_free_when_its_holder_is_gone() {
        let tree = Tree::from_text("");
        let slots = SessionSlots {
            directory: "/run/cias/slots",
            count: 3,
        };
        let root = tree.root();
        let mut held: Vec<_> = (0..3).map(|_| slots.acquire(&root).unwrap()).collect();
        let error = slots.acquire(&root).unwrap_err();
        assert_eq!(ErrorClass::of(&error), ErrorClass::TryLater);
        assert!(
            error
                .to_string()
                .starts_with("3 other sessions are before this one"),
            "{error}"
        );
        drop(held.remove(1));
        held.push(slots.acquire(&root).unwrap());
        assert!(slots.acquire(&root).is_err());
    }
}
