//! `[guests]`: what happens to the virtual machines of an unreachable node, and when.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Serialize, Serializer};

use super::defaults::default_number;
use super::reader::TableReader;
use super::values::one_of;
use super::{MAX_OUTAGE_MINUTES, Site};

/// The shortest time after which an unreachable node is sure to have stopped its guests, even if
/// its election daemon hangs and its watchdog must reset it.
pub const MIN_TAKEOVER_SECONDS: u16 = 41;

/// The number of the gateway VM, in a site that has one.
const GATEWAY_VM: u32 = 100;

/// `[guests]`
#[derive(Clone, Debug, Serialize)]
pub struct GuestsConfig {
    /// `restart` or `leave`.
    pub takeover: String,
    /// After how many seconds the guests on shared storage start elsewhere.
    pub(crate) takeover_seconds: u16,
    /// When the guests with a local disk are restored from a backup.
    pub restore_minutes: RestoreTime,
    /// The watchdog that resets a hung node: `softdog` or `hardware`.
    pub watchdog: String,
    /// The ids of the guests that may use the nodes' addresses.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub cluster_nodes: BTreeSet<u32>,
}

/// When a guest with a local disk on an unreachable node is restored automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreTime {
    /// After `watch.minutes`, when the node watcher is about to remove the node.
    Auto,
    /// After so many minutes.
    Minutes(u16),
    /// Only by `cias dead` or `cias remove`.
    Never,
}

impl Serialize for RestoreTime {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Auto => serializer.serialize_str("auto"),
            Self::Minutes(minutes) => serializer.serialize_u16(*minutes),
            Self::Never => serializer.serialize_str("never"),
        }
    }
}

impl GuestsConfig {
    /// Whether the guests of an unreachable node are frozen there and started elsewhere.
    pub fn restarts_elsewhere(&self) -> bool {
        self.takeover == "restart"
    }

    /// How long a node must be unreachable before the Master takes any of its guests.
    pub fn takeover_delay(&self) -> Duration {
        Duration::from_secs(self.takeover_seconds.into())
    }

    /// The value of `takeover_seconds`, unless it is the default.
    pub fn own_takeover_seconds(&self) -> Option<u16> {
        let default: u16 = default_number("guests.takeover_seconds");
        Some(self.takeover_seconds).filter(|seconds| *seconds != default)
    }

    /// Whether to use the server's hardware watchdog instead of the kernel's softdog.
    pub fn wants_hardware_watchdog(&self) -> bool {
        self.watchdog == "hardware"
    }
}

impl Site {
    /// The id that the site's gateway VM gets. Only the cluster's record says whether the guest with
    /// that id is the gateway.
    pub fn gateway_vm(&self) -> Option<u32> {
        self.gateway.as_ref().map(|_| GATEWAY_VM)
    }

    /// How long a node must be unreachable before its guests with a local disk are restored
    /// automatically; `None` if they never are.
    pub fn local_restore_delay(&self) -> Option<Duration> {
        if !self.guests.restarts_elsewhere() {
            return None;
        }

        let minutes = match self.guests.restore_minutes {
            RestoreTime::Auto if self.watch.minutes > 0 => self.watch.minutes,
            RestoreTime::Minutes(minutes) => minutes,
            RestoreTime::Auto | RestoreTime::Never => return None,
        };
        Some(Duration::from_mins(minutes.into()))
    }
}

pub(super) fn read(section: &TableReader) -> GuestsConfig {
    let takeover = section.text_or_default("takeover", one_of(&["restart", "leave"]));
    let takeover_seconds =
        section.number_or_default("takeover_seconds", MIN_TAKEOVER_SECONDS.into()..=3600);

    let minutes = section.words_or_number(
        "restore_minutes",
        &["auto", "never"],
        0..=MAX_OUTAGE_MINUTES.into(),
    );
    let restore_minutes = match minutes.and_then(|minutes| u16::try_from(minutes).ok()) {
        Some(minutes) => RestoreTime::Minutes(minutes),
        None if section.is_word("restore_minutes", "auto") => RestoreTime::Auto,
        None => RestoreTime::Never,
    };

    let watchdog = section.text_or_default("watchdog", one_of(&["softdog", "hardware"]));
    let ids = section.number_list("cluster_nodes", 100..=999_999_999);
    let ids = ids.into_iter().flatten();
    let cluster_nodes = ids.filter_map(|id| u32::try_from(id).ok()).collect();
    section.finish();

    GuestsConfig {
        takeover,
        takeover_seconds,
        restore_minutes,
        watchdog,
        cluster_nodes,
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{example_site, example_with};

    #[test]
    fn local_guests_are_restored_only_if_the_site_asks_for_it() {
        for (keys, wanted) in [
            ("[watch]\nminutes = 90\n", None),
            (
                "[watch]\nminutes = 90\n[guests]\nrestore_minutes = 'auto'\n",
                Some(90),
            ),
            (
                "[watch]\nminutes = 0\n[guests]\nrestore_minutes = 'auto'\n",
                None,
            ),
            (
                "[watch]\nminutes = 0\n[guests]\nrestore_minutes = 0\n",
                Some(0),
            ),
            ("[guests]\nrestore_minutes = \"never\"\n", None),
            (
                "[guests]\nrestore_minutes = 5\ntakeover = \"leave\"\n",
                None,
            ),
        ] {
            let delay = example_with(keys).local_restore_delay();
            assert_eq!(delay.map(|delay| delay.as_secs() / 60), wanted, "{keys}");
        }
    }

    #[test]
    fn vm_100_is_the_gateway_only_in_a_site_that_has_one() {
        let gateway = "[gateway]\nkind = \"appliance\"\nproxmox_address = \"192.168.56.102\"\n\
            netmask = \"255.255.255.0\"\ngateway = \"192.168.56.1\"\n";
        assert_eq!(example_site().gateway_vm(), None);
        assert_eq!(example_with(gateway).gateway_vm(), Some(100));
    }
}
