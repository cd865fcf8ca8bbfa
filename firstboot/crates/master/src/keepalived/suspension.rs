//! When a node's keepalived stays stopped because the VRRP settings change.
//!
//! Two keepaliveds with different passwords or router IDs do not hear each other, so both take the
//! VIP. A node therefore stands by for as long as it hears a Master with other settings. That needs
//! no command, and leaves the node free to take over.

use std::time::Duration;

use anyhow::Result;
use cias_cluster::voting::view::ElectorView;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, files};

use super::conf::{self, KEEPALIVED_CONF};
use super::service::{self, KeepalivedState};

/// The failover manager starts keepalived again only if this file exists, so one that the
/// administrator has stopped stays so. After [`suspend`], it has the monotonic time of the start.
pub const RESTART_MARKER: &str = "/run/cias/keepalived-rests";

/// The election daemons restart with the new site file meanwhile, which is not to move the role.
const SUSPENSION_TIME: Duration = Duration::from_secs(30);

/// Stops keepalived for a command that changes the VRRP settings. If no `cias run` follows, the
/// failover manager starts it again.
pub fn suspend(system: &System) -> Result<()> {
    if service::keepalived_state(&system.root) == KeepalivedState::Stopped {
        return Ok(());
    }
    let end = clock::monotonic() + SUSPENSION_TIME;
    let marker = system.root.path(RESTART_MARKER);
    files::write(&marker, serde_json::to_vec(&end)?, 0o644)?;
    service::stop_keepalived(system)
}

/// Whether the stop of [`suspend`] still lasts.
pub fn is_suspended(root: &Sysroot, view: &ElectorView) -> bool {
    // ONLY-FOR-0.5.0: such a Master does not tell its settings.
    let is_master_unknown = view
        .leader()
        .is_some_and(|(id, leader)| id != view.me && leader.vrrp_checksum.is_none());
    root.read_json::<Duration>(RESTART_MARKER)
        .is_some_and(|end| view.written_at < end || is_master_unknown)
}

/// Whether the failover manager starts keepalived as soon as the election allows that.
pub(crate) fn is_start_pending(root: &Sysroot) -> bool {
    root.read_trimmed(RESTART_MARKER).as_deref() == Some("")
        && ElectorView::read_fresh(root).is_some()
}

/// Whether another node has the role, with other VRRP settings than this one.
pub fn stands_by(root: &Sysroot, view: &ElectorView) -> bool {
    // The view's own status is too old: `cias run` starts keepalived right after writing the file.
    root.read_trimmed(KEEPALIVED_CONF)
        .is_some_and(|config| differs_from_master(view, conf::vrrp_checksum(&config)))
}

/// Whether the VRRP settings with this `checksum` differ from those of another node that has the role.
pub fn differs_from_master(view: &ElectorView, checksum: Option<u16>) -> bool {
    let leader = view.leader().filter(|(id, _)| *id != view.me);
    let theirs = leader.and_then(|(_, leader)| leader.vrrp_checksum);
    checksum
        .zip(theirs)
        .is_some_and(|(own, theirs)| own != theirs)
}

#[cfg(test)]
pub(super) mod tests {
    use cias_cluster::testing::voting::single_voter_view;
    use cias_election::founder::MachineId;
    use cias_election::master::participant::ElectionPeer;
    use cias_election::master::state::ElectorPhase;
    use cias_election::master::wire::PeerStatus;
    use cias_host::testing::Tree;

    use super::*;

    fn config(vrid: u8, password: &str) -> String {
        let header = conf::GENERATED_HEADER;
        format!("{header}\n  virtual_router_id {vrid}\n  auth_pass {password}\n")
    }

    /// The view of a voter whose Master has this configuration.
    pub(crate) fn view_of_master_with(config: &str) -> ElectorView {
        let mut view = single_voter_view(ElectorPhase::Voter);
        let master = ElectionPeer {
            status: PeerStatus {
                phase: ElectorPhase::Master,
                vrrp_checksum: conf::vrrp_checksum(config),
                ..PeerStatus::default()
            },
            last_heard: view.written_at,
            heartbeat: None,
        };
        view.peers.insert(MachineId([1; 16]), master);
        view
    }

    #[test]
    fn a_node_stands_by_only_while_it_hears_a_master_with_other_settings() {
        let tree = Tree::from_text("/etc/keepalived/\n");
        let root = tree.root();
        std::fs::write(root.path(KEEPALIVED_CONF), config(1, "old")).unwrap();

        assert!(stands_by(&root, &view_of_master_with(&config(1, "new"))));
        assert!(stands_by(&root, &view_of_master_with(&config(2, "old"))));
        assert!(!stands_by(&root, &view_of_master_with(&config(1, "old"))));
        assert!(!stands_by(&root, &view_of_master_with("")));
        assert!(!stands_by(&root, &single_voter_view(ElectorPhase::Voter)));

        // On a node with the priority 0, the administrator uses keepalived for something else.
        let foreign = config(9, "own").replace(conf::GENERATED_HEADER, "");
        std::fs::write(root.path(KEEPALIVED_CONF), foreign).unwrap();
        assert!(!stands_by(&root, &view_of_master_with(&config(1, "old"))));
    }

    #[test]
    fn a_suspension_ends_by_itself_but_not_under_a_master_with_unknown_settings() {
        let tree = Tree::from_text("/run/cias/\n");
        let root = tree.root();
        let suspend_until = |end: Duration| {
            std::fs::write(root.path(RESTART_MARKER), serde_json::to_vec(&end).unwrap()).unwrap();
        };
        let view = view_of_master_with(&config(1, "old"));

        suspend_until(view.written_at + SUSPENSION_TIME);
        assert!(is_suspended(&root, &view));

        suspend_until(Duration::ZERO);
        assert!(!is_suspended(&root, &view));
        assert!(is_suspended(&root, &view_of_master_with("")));
        assert!(!is_suspended(
            &root,
            &single_voter_view(ElectorPhase::Voter)
        ));
    }
}
