//! `[guests]`: what happens to the virtual machines of an unreachable node, and when.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Serialize, Serializer};

use super::reader::TableReader;
use super::schema::Effect::AtOnce;
use super::schema::declare;
use super::values::one_of;
use super::{MAX_OUTAGE_MINUTES, Site};

/// The shortest time after which an unreachable node is sure to have stopped its guests, even if
/// its election daemon hangs and its watchdog must reset it.
pub const MIN_TAKEOVER_SECONDS: u16 = 41;

const DEFAULT_TAKEOVER_SECONDS: u16 = 45;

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
        Some(self.takeover_seconds).filter(|seconds| *seconds != DEFAULT_TAKEOVER_SECONDS)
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
    GuestsConfig {
        takeover: declare(section, "takeover", AtOnce)
            .means(
                "whether other nodes start the guests of an unreachable node. On Proxmox VE 9 they \
                 become HA resources",
            )
            .text_or("restart", one_of(&["restart", "leave"])),
        takeover_seconds: declare(section, "takeover_seconds", AtOnce)
            .means(
                "only on Proxmox VE 3.2: seconds until [VMs on shared \
                 storage](../concepts/failover.md#fencing) start on another node",
            )
            .number_or(DEFAULT_TAKEOVER_SECONDS, MIN_TAKEOVER_SECONDS.into()..=3600),
        restore_minutes: restore_time(section),
        watchdog: declare(section, "watchdog", AtOnce)
            .means(
                "only on Proxmox VE 3.2: whether the kernel's softdog or the server's hardware \
                 watchdog resets a hung node",
            )
            .text_or("softdog", one_of(&["softdog", "hardware"])),
        cluster_nodes: declare(section, "cluster_nodes", AtOnce)
            .means(
                "ids of guests that are nodes of this cluster; no other guest can use a node's \
                 address or the VIP",
            )
            .since("0.6.0")
            .numbers(100..=999_999_999),
    }
}

fn restore_time(section: &TableReader) -> RestoreTime {
    let minutes = declare(section, "restore_minutes", AtOnce)
        .means(
            "only on Proxmox VE 3.2: minutes until VMs with a local disk are restored from a \
             backup; \"auto\" means after `watch.minutes`, just before the node is removed",
        )
        .number_or_word(&["auto", "never"], 0..=MAX_OUTAGE_MINUTES.into());
    match minutes {
        Some(minutes) => RestoreTime::Minutes(minutes),
        None if section.is_word("restore_minutes", "auto") => RestoreTime::Auto,
        None => RestoreTime::Never,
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
