//! Decides whether the Master may take a guest from a lost node. This module does no I/O.

use std::time::Duration;

use super::config::{Config, Disks};
use super::silence::{Gone, LocalGuests};
use super::terms::Handling;
use crate::services::guests::own::Kind;
use crate::site::Site;

/// What the Master does with one guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Nothing, because the guest was not running.
    Ignore,
    /// Start or restore the guest on another node.
    Take,
    /// Leave the guest where it is, and report why.
    Leave(Obstacle),
}

/// Why a guest stays on a lost node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Nothing is known to have stopped the node's guests.
    Unguarded,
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

impl Obstacle {
    /// The text for the administrator, about a guest of the node `node`.
    pub fn explain(self, node: &str) -> String {
        let advice = format!("if it is off, say `cias dead {node}`");
        match self {
            Self::Unguarded => {
                format!(
                    "STAYS DOWN: it may still run, because that node had no armed watchdog, has guests.takeover = \"leave\", \
                     or stayed online after its last heartbeat; {advice}"
                )
            }
            Self::Container => {
                format!("STAYS THERE: a container runs on if its node is only cut off; {advice}")
            }
            Self::Device => "STAYS THERE: it uses a card or a disk of that machine".to_owned(),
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

/// A guest of a lost node.
pub struct Candidate<'a> {
    pub id: u32,
    pub config: &'a Config,
    /// The guest was on its way to that node, which may have started it.
    pub was_arriving: bool,
}

/// Decides for one guest. `restore_delay` is what [`automatic_restore_delay`] returns for its node.
///
/// [`automatic_restore_delay`]: super::terms::automatic_restore_delay
pub fn decide(
    site: &Site,
    lost: &Gone,
    restore_delay: Option<Duration>,
    guest: &Candidate,
) -> Decision {
    let config = guest.config;
    let is_container = config.kind == Kind::Container;
    let announced = lost
        .ran
        .as_ref()
        .and_then(|ran| ran.get(&guest.id))
        .copied();

    // Where the heartbeat cannot tell whether the guest was running, one that starts at boot is
    // assumed to have been.
    let is_state_unknown = lost.ran.is_none() || is_container || lost.declared.is_some();
    let may_have_run =
        announced.is_some() || guest.was_arriving || (is_state_unknown && config.starts_at_boot);
    if !may_have_run {
        return Decision::Ignore;
    }
    if lost.declared.is_some() {
        return Decision::Take;
    }

    let needs_restore = config.disks != Disks::Shared && site.gateway_vm() != Some(guest.id);
    let is_restore_due = lost.local_guests == LocalGuests::ToRestore && restore_delay.is_some();
    let may_still_run = match announced {
        Some(Handling::Pinned) => true,
        Some(Handling::Local) => lost.local_guests == LocalGuests::MayRun,
        _ => false,
    };

    let obstacle = if is_container {
        Obstacle::Container
    } else if config.has_devices {
        Obstacle::Device
    } else if !lost.is_guarded || !site.guests.restart() {
        Obstacle::Unguarded
    } else if config.has_unfenceable_disk() {
        Obstacle::Unfenceable
    } else if needs_restore && !is_restore_due {
        // A guest that its node never freezes is never restored automatically, so no delay is
        // promised.
        let is_pinned = announced == Some(Handling::Pinned);
        Obstacle::LocalDisk(if is_pinned { None } else { restore_delay })
    } else if may_still_run {
        Obstacle::NotFrozen
    } else {
        return Decision::Take;
    };
    Decision::Leave(obstacle)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::master::guests::config;
    use crate::site::testing::{example_site, example_with};
    use crate::tree::Tree;

    const DELAY: Option<Duration> = Some(Duration::from_mins(30));
    const WAITS: Decision = Decision::Leave(Obstacle::LocalDisk(DELAY));

    const LOCAL: &str = "virtio0: local:100/a.raw";
    const SHARED: &str = "virtio0: nas:100/a.raw";
    const MIXED: &str = "virtio0: local:100/a.raw\\nvirtio1: nas:100/b.raw";
    const ISCSI: &str = "virtio0: san:0.0.1.scsi-1";

    fn read(text: &str) -> Config {
        let tree = Tree::from_text(&format!(
            "/etc/pve/storage.cfg = nfs: nas\\n\\tpath /mnt/pve/nas\\n\\niscsi: san\\n\\tportal x\n\
             /etc/pve/nodes/b/qemu-server/100.conf = {text}\n"
        ));
        Config::read(&tree.root(), &config::file("b", 100)).unwrap()
    }

    fn gone(handling: Handling, local_guests: LocalGuests) -> Gone {
        let ran = Some([(100, handling)].into());
        Gone {
            heard: Duration::ZERO,
            ran,
            is_guarded: true,
            local_guests,
            declared: None,
        }
    }

    fn decision(site: &Site, gone: &Gone, config: &Config) -> Decision {
        decide(
            site,
            gone,
            DELAY,
            &Candidate {
                id: 100,
                config,
                was_arriving: false,
            },
        )
    }

    #[test]
    fn both_sides_agree_on_each_kind_of_guest() {
        let unfenceable = Decision::Leave(Obstacle::Unfenceable);
        let device = Decision::Leave(Obstacle::Device);
        for (text, handling, at_first, when_due) in [
            (SHARED, Handling::Movable, Decision::Take, Decision::Take),
            (LOCAL, Handling::Local, WAITS, Decision::Take),
            (MIXED, Handling::Movable, WAITS, Decision::Take),
            (ISCSI, Handling::Pinned, unfenceable, unfenceable),
            ("hostpci0: 01:00.0", Handling::Pinned, device, device),
        ] {
            let site = example_site();
            let config = read(text);
            assert_eq!(Handling::of(&config, false, DELAY), handling, "{text}");
            assert_eq!(
                decision(&site, &gone(handling, LocalGuests::MayRun), &config),
                at_first,
                "{text}"
            );
            assert_eq!(
                decision(&site, &gone(handling, LocalGuests::ToRestore), &config),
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
        let frozen = gone(Handling::Movable, LocalGuests::Frozen);

        assert_eq!(Handling::of(&config, true, DELAY), Handling::Movable);
        assert_eq!(decision(&with_gateway, &frozen, &config), Decision::Take);
        assert_eq!(decision(&example_site(), &frozen, &config), WAITS);
    }

    #[test]
    fn the_nodes_word_counts_where_the_configuration_has_changed_since() {
        let running = gone(Handling::Local, LocalGuests::MayRun);
        assert_eq!(
            decision(&example_site(), &running, &read(SHARED)),
            Decision::Leave(Obstacle::NotFrozen)
        );
    }

    #[test]
    fn containers_and_guests_on_iscsi_move_by_a_persons_word() {
        let site = example_site();
        let container = Config {
            kind: Kind::Container,
            starts_at_boot: true,
            ..read(SHARED)
        };
        let unheard = Gone {
            ran: Some([].into()),
            ..gone(Handling::Movable, LocalGuests::ToRestore)
        };
        assert_eq!(
            decision(&site, &unheard, &container),
            Decision::Leave(Obstacle::Container)
        );

        let declared = Some(Duration::from_secs(1));
        assert_eq!(
            decision(
                &site,
                &Gone {
                    declared,
                    ..unheard
                },
                &container
            ),
            Decision::Take
        );
        let pinned = Gone {
            declared,
            ..gone(Handling::Pinned, LocalGuests::MayRun)
        };
        assert_eq!(decision(&site, &pinned, &read(ISCSI)), Decision::Take);
    }
}
