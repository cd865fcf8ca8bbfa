//! Counts what a soak has done, so that its log shows what a pass is worth.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

#[derive(Default)]
pub(super) struct Tally(Mutex<BTreeMap<String, usize>>);

impl Tally {
    fn counts(&self) -> MutexGuard<'_, BTreeMap<String, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn count(&self, what: &str) {
        *self.counts().entry(what.to_owned()).or_default() += 1;
    }

    pub fn has(&self, what: &str) -> bool {
        self.counts().contains_key(what)
    }

    pub fn print(&self) {
        for (what, count) in self.counts().iter() {
            println!("{count:>8} {what}");
        }
    }
}
