//! The heartbeat's wire format.
//!
//! A Master of an earlier release takes over every guest in `guests` after 45 s, and ignores fields
//! that it does not know. So `guests` holds only those that are frozen by then, and each other
//! class has a list of its own.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Frozen, Pulse};
use crate::master::terms::Handling;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct WireHeartbeat {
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
    /// Earlier releases do not send this field, and freeze all guests when they have no lease.
    frozen: Option<Frozen>,
}

impl From<Pulse> for WireHeartbeat {
    fn from(heartbeat: Pulse) -> Self {
        let guests_of_class = |class| {
            heartbeat
                .guests
                .iter()
                .copied()
                .filter(|id| heartbeat.handling(*id) == class)
                .collect()
        };
        Self {
            guests: guests_of_class(Handling::Movable),
            has_life: heartbeat.has_life,
            is_guarded: heartbeat.is_guarded,
            memory: heartbeat.memory,
            backup: guests_of_class(Handling::BackupOnly),
            local: guests_of_class(Handling::Local),
            pinned: guests_of_class(Handling::Pinned),
            grace: heartbeat.local_grace.as_secs(),
            suspended: heartbeat.is_suspended,
            frozen: Some(heartbeat.frozen),
        }
    }
}

impl From<WireHeartbeat> for Pulse {
    fn from(sent: WireHeartbeat) -> Self {
        let mut heartbeat = Self {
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
        for (ids, class) in lists {
            heartbeat.guests.extend(&ids);
            heartbeat
                .handling
                .extend(ids.into_iter().map(|id| (id, class)));
        }
        heartbeat
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_master_is_told_only_of_guests_that_are_frozen_at_once() {
        let heartbeat = Pulse {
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
        let sent = serde_json::to_value(&heartbeat).unwrap();

        assert_eq!(sent["guests"], serde_json::json!([101]));
        assert_eq!(serde_json::from_value::<Pulse>(sent).unwrap(), heartbeat);
    }

    #[test]
    fn an_earlier_node_without_a_lease_has_frozen_all_its_guests() {
        let sent = r#"{"guests":[101,102],"has_life":false,"is_guarded":true,"memory":8192}"#;
        let heartbeat: Pulse = serde_json::from_str(sent).unwrap();

        assert_eq!(heartbeat.frozen_guests(), [101, 102].into());
        assert!(heartbeat.is_guarded && heartbeat.memory == 8192);
    }
}
