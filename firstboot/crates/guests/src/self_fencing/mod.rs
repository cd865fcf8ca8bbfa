//! Self-fencing, by which guests fail over on Proxmox VE 3.2. Proxmox VE 9 does not use it: there
//! ha-manager fences a node and restarts its guests ([`crate::ha`]).
//!
//! Each node announces a class for each of its guests ([`fencing_class`]). When its guest lease
//! expires, its election daemon freezes them as announced. If that daemon is dead, the watchdog
//! resets the node. So the Master can conclude from a node's absence which guests have stopped
//! there, and take them without the administrator's word.
//!
//! Two more modules have this name. That of `cias-election` has the types that are sent and
//! published, and that of `cias-failover` the election daemon's part. The lease, `cias dead` and
//! the check of ownership serve both platforms, and are in [`crate::takeover`].

pub mod opt_out;
pub(crate) mod storage;

use std::time::Duration;

use cias_election::master::guest_lease::GUEST_LEASE;
use cias_election::master::self_fencing::FencingClass;
use cias_platform::guests::config::{DiskSharing, GuestConfig};
use cias_site::Site;

use crate::takeover::absence::{LocalGuestState, LostNode};
use crate::takeover::{TakeoverCandidate, TakeoverDecision};

/// Why a guest stays on a lost node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReasonToLeave {
    /// Nothing is known to have stopped the node's guests.
    NotFenced,
    /// Containers are not frozen.
    Container,
    /// The guest uses a device of that node.
    Device,
    /// The node cannot be fenced from the guest's storage.
    Unfenceable,
    /// The node has announced that it lets the guest run.
    NotFrozen,
    /// A restore loses the changes since the last backup. It is due after this delay, if ever.
    LocalDisk(Option<Duration>),
}

impl ReasonToLeave {
    /// The text for the administrator, about a guest of the node `node`.
    pub fn explain(self, node: &str) -> String {
        let advice = format!("if it is off, say `cias dead {node}`");
        match self {
            Self::NotFenced => {
                format!(
                    "STAYS DOWN: it may still run, because that node had no armed watchdog, has guests.takeover = \"leave\", \
                     or stayed online after its last heartbeat; {advice}"
                )
            }
            Self::Container => {
                format!("STAYS THERE: a container runs on if its node is only cut off; {advice}")
            }
            Self::Device => "STAYS THERE: it uses a PCI device or a disk of that server".to_owned(),
            Self::Unfenceable => {
                format!(
                    "STAYS THERE: that node cannot be kept from its storage, which is not MooseFS or NFS; {advice}"
                )
            }
            Self::NotFrozen => {
                format!("STAYS THERE: it runs on if that node is only cut off; {advice}")
            }
            Self::LocalDisk(None) => {
                format!(
                    "STAYS THERE: its newest data are on a disk of that node; {advice} to restore it from a backup"
                )
            }
            Self::LocalDisk(Some(delay)) => format!(
                "STAYS THERE: its newest data are on a disk of that node, and it is restored from a backup only \
                 after {} minutes; {advice} to restore it now",
                delay.as_secs() / 60
            ),
        }
    }
}

/// Decides for a guest that may have run on a node which nobody has declared dead. `announced` is
/// the guest's class in that node's last heartbeat.
pub(crate) fn decide(
    site: &Site,
    lost: &LostNode,
    restore_delay: Option<Duration>,
    guest: &TakeoverCandidate,
    announced: Option<FencingClass>,
) -> TakeoverDecision {
    let config = guest.config;
    let needs_restore = config.disk_sharing != DiskSharing::Shared && !guest.is_gateway;
    let is_restore_due = lost.local_guests == LocalGuestState::ToRestore && restore_delay.is_some();
    let may_still_run = match announced {
        Some(FencingClass::Pinned) => true,
        Some(FencingClass::Local) => lost.local_guests == LocalGuestState::MayRun,
        _ => false,
    };

    let reason = if config.kind.is_container() {
        ReasonToLeave::Container
    } else if config.is_bound_to_node {
        ReasonToLeave::Device
    } else if !lost.is_fenced || !site.guests.restarts_elsewhere() {
        ReasonToLeave::NotFenced
    } else if config.has_unfenceable_disk() {
        ReasonToLeave::Unfenceable
    } else if needs_restore && !is_restore_due {
        // A guest that its node never freezes is never restored automatically, so no delay is
        // promised.
        let is_pinned = announced == Some(FencingClass::Pinned);
        ReasonToLeave::LocalDisk(if is_pinned { None } else { restore_delay })
    } else if may_still_run {
        ReasonToLeave::NotFrozen
    } else {
        return TakeoverDecision::Take;
    };
    TakeoverDecision::Leave(reason)
}

/// Classifies a guest by its configuration. `local_grace` comes from [`local_grace`], and is
/// `None` if local guests are never restored automatically.
///
/// [`local_grace`]: cias_election::master::self_fencing::local_grace
pub fn fencing_class(
    guest: &GuestConfig,
    is_gateway: bool,
    local_grace: Option<Duration>,
) -> FencingClass {
    if guest.is_bound_to_node || guest.has_unfenceable_disk() {
        return FencingClass::Pinned;
    }
    if guest.disk_sharing != DiskSharing::Local || is_gateway {
        return FencingClass::Movable;
    }

    match local_grace {
        None => FencingClass::Pinned,
        Some(grace) if grace > GUEST_LEASE => FencingClass::Local,
        Some(_) => FencingClass::Movable,
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::guests::config;
    use cias_site::testing::{example_site, example_with};

    use cias_platform::guests::GuestKind;

    use super::*;
    use crate::takeover;

    const DELAY: Option<Duration> = Some(Duration::from_mins(30));
    const WAITS: TakeoverDecision = TakeoverDecision::Leave(ReasonToLeave::LocalDisk(DELAY));

    const LOCAL: &str = "virtio0: local:100/a.raw";
    const SHARED: &str = "virtio0: nas:100/a.raw";
    const MIXED: &str = "virtio0: local:100/a.raw\\nvirtio1: nas:100/b.raw";
    const ISCSI: &str = "virtio0: san:0.0.1.scsi-1";

    fn read(text: &str) -> GuestConfig {
        let tree = Tree::from_text(&format!(
            "/etc/pve/storage.cfg = nfs: nas\\n\\tpath /mnt/pve/nas\\n\\niscsi: san\\n\\tportal x\n\
             /etc/pve/nodes/b/qemu-server/100.conf = {text}\n"
        ));
        GuestConfig::read(&tree.root(), &config::vm_config_file("b", 100)).unwrap()
    }

    fn lost_node(class: FencingClass, local_guests: LocalGuestState) -> LostNode {
        let running_guests = Some([(100, class)].into());
        LostNode {
            last_heard: Duration::ZERO,
            running_guests,
            is_fenced: true,
            local_guests,
            declared_dead_at: None,
        }
    }

    fn decision(site: &Site, lost: &LostNode, config: &GuestConfig) -> TakeoverDecision {
        takeover::decide(
            site,
            lost,
            DELAY,
            &TakeoverCandidate {
                config,
                is_gateway: site.gateway.is_some(),
                was_arriving: false,
            },
        )
    }

    #[test]
    fn both_sides_agree_on_each_kind_of_guest() {
        let unfenceable = TakeoverDecision::Leave(ReasonToLeave::Unfenceable);
        let device = TakeoverDecision::Leave(ReasonToLeave::Device);
        for (text, class, at_first, when_due) in [
            (
                SHARED,
                FencingClass::Movable,
                TakeoverDecision::Take,
                TakeoverDecision::Take,
            ),
            (LOCAL, FencingClass::Local, WAITS, TakeoverDecision::Take),
            (MIXED, FencingClass::Movable, WAITS, TakeoverDecision::Take),
            (ISCSI, FencingClass::Pinned, unfenceable, unfenceable),
            ("hostpci0: 01:00.0", FencingClass::Pinned, device, device),
        ] {
            let site = example_site();
            let config = read(text);
            assert_eq!(fencing_class(&config, false, DELAY), class, "{text}");
            assert_eq!(
                decision(&site, &lost_node(class, LocalGuestState::MayRun), &config),
                at_first,
                "{text}"
            );
            assert_eq!(
                decision(
                    &site,
                    &lost_node(class, LocalGuestState::ToRestore),
                    &config
                ),
                when_due,
                "{text}"
            );
        }
    }

    #[test]
    fn only_a_real_gateway_is_restored_at_once() {
        let with_gateway = example_with(
            "[gateway]\nkind = \"appliance\"\nproxmox_address = \"192.168.56.102\"\n\
             netmask = \"255.255.255.0\"\ngateway = \"192.168.56.1\"\n",
        );
        let config = read(LOCAL);
        let frozen = lost_node(FencingClass::Movable, LocalGuestState::Frozen);

        assert_eq!(fencing_class(&config, true, DELAY), FencingClass::Movable);
        assert_eq!(
            decision(&with_gateway, &frozen, &config),
            TakeoverDecision::Take
        );
        assert_eq!(decision(&example_site(), &frozen, &config), WAITS);
    }

    #[test]
    fn the_nodes_announcement_counts_if_the_configuration_has_changed_since() {
        let running = lost_node(FencingClass::Local, LocalGuestState::MayRun);
        assert_eq!(
            decision(&example_site(), &running, &read(SHARED)),
            TakeoverDecision::Leave(ReasonToLeave::NotFrozen)
        );
    }

    #[test]
    fn containers_and_guests_on_iscsi_move_once_their_node_is_declared_dead() {
        let site = example_site();
        let container = GuestConfig {
            kind: GuestKind::OpenVz,
            starts_at_boot: true,
            ..read(SHARED)
        };
        let unheard = LostNode {
            running_guests: Some([].into()),
            ..lost_node(FencingClass::Movable, LocalGuestState::ToRestore)
        };
        assert_eq!(
            decision(&site, &unheard, &container),
            TakeoverDecision::Leave(ReasonToLeave::Container)
        );

        let declared = Some(Duration::from_secs(1));
        assert_eq!(
            decision(
                &site,
                &LostNode {
                    declared_dead_at: declared,
                    ..unheard
                },
                &container
            ),
            TakeoverDecision::Take
        );
        let pinned = LostNode {
            declared_dead_at: declared,
            ..lost_node(FencingClass::Pinned, LocalGuestState::MayRun)
        };
        assert_eq!(
            decision(&site, &pinned, &read(ISCSI)),
            TakeoverDecision::Take
        );
    }
}
