//! The heartbeat's wire format.
//!
//! `guests` holds only the guests that are frozen as soon as the lease expires. Each other class
//! has a list of its own.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{FrozenGuests, Heartbeat};
use crate::master::self_fencing::FencingClass;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct WireHeartbeat {
    guests: BTreeSet<u32>,
    #[serde(rename = "has_life")]
    has_lease: bool,
    #[serde(rename = "is_guarded")]
    is_fenced: bool,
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
    frozen: FrozenGuests,
}

impl From<Heartbeat> for WireHeartbeat {
    fn from(heartbeat: Heartbeat) -> Self {
        let guests_of_class = |class| {
            heartbeat
                .guests
                .iter()
                .copied()
                .filter(|id| heartbeat.fencing_class(*id) == class)
                .collect()
        };
        Self {
            guests: guests_of_class(FencingClass::Movable),
            has_lease: heartbeat.has_lease,
            is_fenced: heartbeat.is_fenced,
            memory: heartbeat.memory_mib,
            backup: guests_of_class(FencingClass::BackupOnly),
            local: guests_of_class(FencingClass::Local),
            pinned: guests_of_class(FencingClass::Pinned),
            grace: heartbeat.local_grace.as_secs(),
            suspended: heartbeat.is_suspended,
            frozen: heartbeat.frozen,
        }
    }
}

impl From<WireHeartbeat> for Heartbeat {
    fn from(sent: WireHeartbeat) -> Self {
        let mut heartbeat = Self {
            guests: sent.guests,
            local_grace: Duration::from_secs(sent.grace),
            has_lease: sent.has_lease,
            is_fenced: sent.is_fenced,
            is_suspended: sent.suspended,
            frozen: sent.frozen,
            memory_mib: sent.memory,
            ..Self::default()
        };

        let lists = [
            (sent.backup, FencingClass::BackupOnly),
            (sent.local, FencingClass::Local),
            (sent.pinned, FencingClass::Pinned),
        ];
        for (ids, class) in lists {
            heartbeat.guests.extend(&ids);
            heartbeat
                .fencing_classes
                .extend(ids.into_iter().map(|id| (id, class)));
        }
        heartbeat
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_guests_that_are_frozen_at_once_are_sent_as_guests() {
        let heartbeat = Heartbeat {
            guests: [101, 102, 103, 104].into(),
            fencing_classes: [
                (102, FencingClass::Local),
                (103, FencingClass::Pinned),
                (104, FencingClass::BackupOnly),
            ]
            .into(),
            local_grace: Duration::from_secs(1674),
            is_fenced: true,
            ..Heartbeat::default()
        };
        let sent = serde_json::to_value(&heartbeat).unwrap();

        assert_eq!(sent["guests"], serde_json::json!([101]));
        assert_eq!(
            serde_json::from_value::<Heartbeat>(sent).unwrap(),
            heartbeat
        );
    }

    #[test]
    fn a_heartbeat_is_read_in_its_released_form() {
        let sent = r#"{"guests":[101,102],"has_life":false,"is_guarded":true,"memory":8192,"frozen":"movable"}"#;
        let heartbeat: Heartbeat = serde_json::from_str(sent).unwrap();

        assert_eq!(heartbeat.frozen_guests(), [101, 102].into());
        assert!(heartbeat.is_fenced && heartbeat.memory_mib == 8192);
    }
}
