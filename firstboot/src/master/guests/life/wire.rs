//! The heartbeat as it is sent.
//!
//! A Master of an earlier version takes every guest in `guests` after 45 s, and ignores fields that it does not
//! know. So `guests` has only those that are frozen by then, and all others have lists of their own.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Frozen;
use crate::master::guests::terms::Handling;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Pulse {
    guests: BTreeSet<u32>,
    has_life: bool,
    is_guarded: bool,
    memory: u64,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    backup: BTreeSet<u32>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    local: BTreeSet<u32>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pinned: BTreeSet<u32>,
    /// In seconds.
    grace: u64,
    suspended: bool,
    /// Earlier versions do not send it, and freeze all guests when they have no lease.
    frozen: Option<Frozen>,
}

impl From<super::Pulse> for Pulse {
    fn from(pulse: super::Pulse) -> Self {
        let with = |handling| {
            pulse
                .guests
                .iter()
                .copied()
                .filter(|id| pulse.handling(*id) == handling)
                .collect()
        };
        Self {
            guests: with(Handling::Movable),
            has_life: pulse.has_life,
            is_guarded: pulse.is_guarded,
            memory: pulse.memory,
            backup: with(Handling::BackupOnly),
            local: with(Handling::Local),
            pinned: with(Handling::Pinned),
            grace: pulse.local_grace.as_secs(),
            suspended: pulse.is_suspended,
            frozen: Some(pulse.frozen),
        }
    }
}

impl From<Pulse> for super::Pulse {
    fn from(sent: Pulse) -> Self {
        let mut pulse = Self {
            guests: sent.guests,
            local_grace: Duration::from_secs(sent.grace),
            has_life: sent.has_life,
            is_guarded: sent.is_guarded,
            is_suspended: sent.suspended,
            frozen: sent.frozen.unwrap_or(if sent.has_life {
                Frozen::None
            } else {
                Frozen::Movable
            }),
            memory: sent.memory,
            ..Self::default()
        };

        let lists = [
            (sent.backup, Handling::BackupOnly),
            (sent.local, Handling::Local),
            (sent.pinned, Handling::Pinned),
        ];
        for (ids, handling) in lists {
            pulse.guests.extend(&ids);
            pulse
                .handling
                .extend(ids.into_iter().map(|id| (id, handling)));
        }
        pulse
    }
}

#[cfg(test)]
mod tests {
    use super::super::Pulse;
    use super::*;

    #[test]
    fn an_earlier_master_is_told_only_of_guests_that_are_frozen_at_once() {
        let pulse = Pulse {
            guests: [101, 102, 103, 104].into(),
            handling: [
                (102, Handling::Local),
                (103, Handling::Pinned),
                (104, Handling::BackupOnly),
            ]
            .into(),
            local_grace: Duration::from_secs(1674),
            is_guarded: true,
            ..Pulse::default()
        };
        let sent = serde_json::to_value(&pulse).unwrap();

        assert_eq!(sent["guests"], serde_json::json!([101]));
        assert_eq!(serde_json::from_value::<Pulse>(sent).unwrap(), pulse);
    }

    #[test]
    fn an_earlier_node_without_a_lease_has_frozen_all_its_guests() {
        let sent = r#"{"guests":[101,102],"has_life":false,"is_guarded":true,"memory":8192}"#;
        let pulse: Pulse = serde_json::from_str(sent).unwrap();

        assert_eq!(pulse.frozen_guests(), [101, 102].into());
        assert!(pulse.is_guarded && pulse.memory == 8192);
    }
}
