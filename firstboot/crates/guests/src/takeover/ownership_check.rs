//! What a node does once the Master has told it which guests are still its own. This module does no
//! I/O.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::moves::GuestOwnership;

/// The Master's reply. Earlier versions send and read only `ownership`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnershipReply {
    /// Which guests belong to the node, and which were taken from it.
    #[serde(flatten)]
    pub ownership: GuestOwnership,
    /// The taken guests that their new node is still trying to start. If that fails, they are given
    /// back.
    #[serde(default)]
    pub starting: BTreeSet<u32>,
}

/// The guests on a node.
#[derive(Clone, Debug, Default)]
pub struct PresentGuests {
    /// The virtual machines that have a process, frozen or not.
    pub vms: BTreeSet<u32>,
    /// The VMs that were frozen, even if they have exited since.
    pub frozen: BTreeSet<u32>,
    /// The containers that run.
    pub containers: BTreeSet<u32>,
}

/// What the node does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnershipAction {
    /// Ask again later, because these frozen guests may yet be given back.
    Wait(BTreeSet<u32>),
    /// Reset the node, because its mounts may hold old writes to the shared disks of these guests.
    Reset(BTreeSet<u32>),
    /// Take a new lease.
    Resume {
        /// VMs to kill first, because they belong to other nodes.
        kill: BTreeSet<u32>,
        /// VMs to take off the network first. They were restored elsewhere, and are shut down
        /// cleanly later.
        disconnect: BTreeSet<u32>,
    },
}

/// Compares the guests on a node with the Master's reply. [`OwnershipAction::Wait`] is returned
/// only if `may_wait`.
pub fn decide(reply: &OwnershipReply, present: &PresentGuests, may_wait: bool) -> OwnershipAction {
    let GuestOwnership {
        owned,
        taken,
        superseded,
    } = &reply.ownership;

    let was_here = |id: &u32| {
        present.vms.contains(id) || present.frozen.contains(id) || present.containers.contains(id)
    };
    let taken: BTreeSet<u32> = taken.iter().copied().filter(was_here).collect();
    if !taken.is_empty() {
        let may_come_back = taken.is_subset(&reply.starting) && taken.is_subset(&present.frozen);
        return if may_come_back && may_wait {
            OwnershipAction::Wait(taken)
        } else {
            OwnershipAction::Reset(taken)
        };
    }

    let (disconnect, kill) = present
        .vms
        .difference(owned)
        .partition(|id| superseded.contains(id));
    OwnershipAction::Resume { kill, disconnect }
}

/// The guests that the node's own `/etc/pve` still lists, although they have moved. Such a node has
/// formed a cluster apart from the Master. It gets no lease, because Proxmox VE could start those
/// guests there at any time.
pub fn stale_guests(reply: &OwnershipReply, listed_here: &BTreeSet<u32>) -> BTreeSet<u32> {
    let GuestOwnership {
        taken, superseded, ..
    } = &reply.ownership;
    taken
        .union(superseded)
        .copied()
        .filter(|id| listed_here.contains(id))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(json: &str) -> OwnershipReply {
        serde_json::from_str(json).unwrap()
    }

    fn frozen(ids: &[u32]) -> PresentGuests {
        let ids: BTreeSet<u32> = ids.iter().copied().collect();
        PresentGuests {
            vms: ids.clone(),
            frozen: ids,
            ..PresentGuests::default()
        }
    }

    #[test]
    fn a_node_is_reset_for_a_taken_guest_whether_or_not_it_had_frozen_it() {
        // As a Master of an earlier version sends it.
        let taken = answer(r#"{"owned":[102],"taken":[101]}"#);
        let running = PresentGuests {
            vms: [101, 102].into(),
            ..PresentGuests::default()
        };
        let container = PresentGuests {
            containers: [101].into(),
            ..PresentGuests::default()
        };

        for present in [frozen(&[101, 102]), running, container] {
            assert_eq!(
                decide(&taken, &present, true),
                OwnershipAction::Reset([101].into()),
                "{present:?}"
            );
        }
        let after_boot = decide(&taken, &PresentGuests::default(), true);
        assert_eq!(
            after_boot,
            OwnershipAction::Resume {
                kill: [].into(),
                disconnect: [].into()
            }
        );
    }

    #[test]
    fn a_node_is_not_reset_while_its_frozen_guest_may_fail_to_start_elsewhere() {
        let starting = answer(r#"{"owned":[],"taken":[101],"starting":[101]}"#);
        let running = PresentGuests {
            vms: [101].into(),
            ..PresentGuests::default()
        };

        assert_eq!(
            decide(&starting, &frozen(&[101]), true),
            OwnershipAction::Wait([101].into())
        );
        assert_eq!(
            decide(&starting, &frozen(&[101]), false),
            OwnershipAction::Reset([101].into())
        );
        assert_eq!(
            decide(&starting, &running, true),
            OwnershipAction::Reset([101].into())
        );
    }

    #[test]
    fn a_node_whose_own_files_still_list_a_moved_guest_is_outdated() {
        let moved = answer(r#"{"owned":[103],"taken":[101],"superseded":[102]}"#);
        assert_eq!(
            stale_guests(&moved, &[101, 102, 103].into()),
            [101, 102].into()
        );
        assert_eq!(stale_guests(&moved, &[103].into()), [].into());
    }

    #[test]
    fn the_original_of_a_restored_guest_is_not_killed() {
        let restored = answer(r#"{"owned":[101],"taken":[],"superseded":[102]}"#);
        let action = decide(&restored, &frozen(&[101, 102, 103]), true);
        assert_eq!(
            action,
            OwnershipAction::Resume {
                kill: [103].into(),
                disconnect: [102].into()
            }
        );
    }
}
