//! The last change to each administrator's account.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::unix_accounts::UnixAccount;

/// Changes are ordered by their time. The account breaks a tie the same way on every machine.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct AccountChange {
    /// A Unix time.
    time: u64,
    /// `None` for a removal, which is kept so that a backup cannot bring the account back.
    account: Option<UnixAccount>,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct AccountLedger(BTreeMap<String, AccountChange>);

impl AccountLedger {
    /// The names of all present and former administrators.
    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    pub(super) fn account(&self, name: &str) -> Option<&UnixAccount> {
        self.0.get(name)?.account.as_ref()
    }

    /// Records a change. It is later than the previous one even if the clock has gone back.
    pub(super) fn record(&mut self, name: &str, account: Option<UnixAccount>, now: u64) {
        let earliest = self
            .0
            .get(name)
            .map_or(0, |last| last.time.saturating_add(1));
        let time = now.max(earliest);
        self.0
            .insert(name.to_owned(), AccountChange { time, account });
    }

    /// Takes over the later changes of `other`, and returns their names.
    pub(super) fn merge(&mut self, other: Self) -> Vec<String> {
        let mut changed = Vec::new();
        for (name, change) in other.0 {
            if self.0.get(&name).is_none_or(|own| *own < change) {
                changed.push(name.clone());
                self.0.insert(name, change);
            }
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records changes to one account, each with its time. An empty hash is a removal.
    fn ledger_of(changes: &[(u64, &str)]) -> AccountLedger {
        let mut ledger = AccountLedger::default();
        for (time, hash) in changes {
            let account = (!hash.is_empty()).then(|| UnixAccount {
                password_hash: (*hash).to_owned(),
                expiry_day: None,
            });
            ledger.record("alice", account, *time);
        }
        ledger
    }

    #[test]
    fn the_later_change_wins_on_both_sides() {
        for (earlier, later) in [
            (&[][..], &[(10, "a")][..]),
            (&[(10, "b")], &[(20, "a")]),
            (&[(10, "a")], &[(20, "")]),
            (&[(10, "")], &[(20, "a")]),
            // The clock has gone back.
            (&[(10, "b")], &[(10, "b"), (5, "a")]),
        ] {
            let mut behind = ledger_of(earlier);
            let mut ahead = ledger_of(later);

            assert_eq!(behind.merge(ledger_of(later)), ["alice"]);
            assert_eq!(ahead.merge(ledger_of(earlier)), [""; 0]);
            assert!(behind.account("alice") == ahead.account("alice"));
        }
    }
}
