//! Answers the other nodes' requests about guests.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cias_cluster::voting::view::ElectorView;
use cias_election::founder::MachineId;
use cias_election::master::guest_lease::GUEST_LEASE;
use cias_guests::failover_context::lock;
use cias_guests::moves::{self, GuestOwnership};
use cias_guests::takeover::absence::{self, LocalGuestState};
use cias_guests::takeover::ownership_check::OwnershipReply;
use cias_guests::takeover::taken_from;
use cias_guests::{GuestMove, MoveMethod, Plan};
use cias_host::clock;
use cias_host::wait::Wait;
use cias_platform::cluster::members::Members;
use cias_platform::cluster::{self, daemon};
use cias_platform::programs::quiet_runner;

use crate::manager::FailoverManager;

/// How long the Master may take to record the moves of a restore.
const RESTORE_START_TIMEOUT: Duration = Duration::from_mins(1);

/// Waits until this node hears `node` once more, and returns its name. Afterwards this node takes
/// none of its guests for longer than a lease lasts. With `must_lead` only a heartbeat counts that
/// is heard with a majority.
fn wait_for_heartbeat(
    manager: &FailoverManager,
    node: MachineId,
    must_lead: bool,
) -> Result<Option<String>> {
    let asked_at = clock::monotonic();
    Wait::fast(&quiet_runner(), GUEST_LEASE / 2).until_some(|| {
        let view = ElectorView::read_fresh(&manager.node.root)
            .filter(|view| view.leading_since.is_some() || !must_lead);
        Ok(view.and_then(|view| name_if_heard_after(&view, node, asked_at)))
    })
}

fn name_if_heard_after(view: &ElectorView, node: MachineId, time: Duration) -> Option<String> {
    let (heard_at, status) = if node == view.me {
        (view.written_at, &view.status)
    } else {
        let peer = view.peers.get(&node)?;
        (peer.last_heard, &peer.status)
    };
    (heard_at > time).then(|| status.name.clone())
}

/// Tells a node whose lease has expired which guests are still its own.
pub(crate) fn guest_ownership(
    manager: &FailoverManager,
    node: MachineId,
) -> Result<OwnershipReply> {
    let root = &manager.node.root;
    // Failing at once leaves the node time to ask all members instead.
    manager.quorate_members()?;
    let name = wait_for_heartbeat(manager, node, true)?
        .context("it is no longer the Master, or does not hear this node")?;

    // The lock is polled with a timeout, so that requests do not queue up behind a hanging
    // `/etc/pve`.
    let ownership_lock = Wait::fast(&quiet_runner(), GUEST_LEASE / 2)
        .until_some(|| Ok(manager.ownership_lock.try_lock().ok()))?
        .context("its /etc/pve is busy")?;
    manager.proven_members()?;
    let cancelled = moves::cancel_restores(root, &name)?;

    let is_starting =
        |guest_move: &GuestMove| guest_move.from == name && guest_move.method == MoveMethod::Shared;
    let starting = moves::open(root)?
        .into_iter()
        .map(|record| record.planned)
        .filter(is_starting)
        .map(|guest_move| guest_move.id)
        .collect();
    let ownership = GuestOwnership::read(root, &name)?;
    drop(ownership_lock);

    for id in cancelled {
        manager.log_line(&format!(
            "guests: the restore of {id} is cancelled, because {name} is back"
        ));
    }
    Ok(OwnershipReply {
        ownership,
        starting,
    })
}

/// Succeeds if this node has taken no guest from `node` since that node last checked which guests
/// it owns. Does not need `/etc/pve`.
pub(crate) fn confirm_no_guest_taken(manager: &FailoverManager, node: MachineId) -> Result<()> {
    let name = wait_for_heartbeat(manager, node, false)?.context("it does not hear this node")?;

    let _absences_lock = lock(&manager.absences);
    ensure!(
        !taken_from::contains(&manager.node.root, &name)?,
        "it has taken guests of {name}"
    );
    Ok(())
}

/// Returns the Master's view and its list of members. Fails if either shows that the node `name` is
/// alive.
fn ensure_unreachable(manager: &FailoverManager, name: &str) -> Result<(ElectorView, Members)> {
    let root = &manager.node.root;
    let members = Members::read(root)?.context("/etc/pve is not mounted on the Master")?;
    let view = ElectorView::read_fresh(root)
        .filter(|view| view.is_master)
        .context("the Master changes just now")?;

    ensure!(
        view.is_reachable(name) || !daemon::has_exited(root),
        "{} has ended on the Master, so it cannot tell who is online: `cias doctor`",
        cluster::of(root).daemon
    );
    absence::ensure_no_sign_of_life(&view, &members, name)?;
    Ok((view, members))
}

/// Accepts the administrator's declaration that the node `name` is off. An error says what speaks
/// against it.
pub(crate) fn accept_dead_node(manager: &FailoverManager, name: &str, shown: Plan) -> Result<()> {
    let (_, members) = ensure_unreachable(manager, name)?;

    let mut absences = lock(&manager.absences);
    // `cias remove` goes on to move guests by itself, so the node is recorded now.
    if members.nodes.contains_key(name) {
        taken_from::record(&manager.node.root, name)?;
    }
    absences.shown_plans.insert(name.to_owned(), shown);
    absences.declare_dead(name, clock::monotonic());
    // `cias remove` waits for this report, and must not find that of an earlier declaration.
    manager.update_report(|report| {
        report.lost_nodes.remove(name);
    })?;
    drop(absences);

    manager.log_line(&format!("guests: {name} is declared dead"));
    Ok(())
}

/// Starts the restore of the guests that have a local disk on the node `name`, if that is due and
/// the node has certainly frozen them.
pub(crate) fn restore_local_guests(manager: &FailoverManager, name: &str) -> Result<()> {
    let site = &manager.node.site;
    let (view, members) = ensure_unreachable(manager, name)?;
    let Some(delay) = site.local_restore_delay() else {
        bail!("guests have their disks on it, and this site never restores them by itself");
    };

    let mut absences = lock(&manager.absences);
    let lost = absences.lost_nodes(site, &view, &members);
    match lost.get(name).map(|lost| lost.local_guests) {
        None | Some(LocalGuestState::MayRun) => {
            bail!("guests have their disks on it, and may still run")
        }
        Some(LocalGuestState::Frozen) => bail!(
            "guests have their disks on it, and this Master restores them only after {} minutes",
            delay.as_secs() / 60
        ),
        Some(LocalGuestState::Overdue | LocalGuestState::ToRestore) => {
            absences.request_restore(name, clock::monotonic());
        }
    }
    drop(absences);

    let has_begun = || Ok(lock(&manager.absences).has_restore_begun(name));
    ensure!(
        Wait::fast(&quiet_runner(), RESTORE_START_TIMEOUT).until(has_begun)?,
        "the restore of its guests has not begun"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cias_cluster::testing::voting::single_voter_view;
    use cias_cluster::voting::node::VotingNode;
    use cias_cluster::voting::view::{self, FailoverReport};
    use cias_election::master::state::ElectorPhase;
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_platform::cluster::liveness::testing::{freeze, quorate_member};
    use cias_platform::guests::config;
    use cias_state::role::ELECTOR_VIEW_FILE;
    use cias_storage::moosefs::dialect::V3_0;

    use super::*;

    const ME: MachineId = MachineId([0; 16]);

    /// The Master a, which has the guest 101.
    fn master(tree: &Tree) -> Arc<FailoverManager> {
        let root = tree.root();
        put(
            &root.path(&config::vm_config_file("a", 101)),
            "memory: 32\n",
        );
        // The Master must have heard the node after the request.
        let written_at = clock::monotonic() + Duration::from_mins(10);
        view::publish(
            &root,
            ELECTOR_VIEW_FILE,
            &ElectorView {
                written_at,
                leading_since: Some(Duration::ZERO),
                ..single_voter_view(ElectorPhase::Master)
            },
        )
        .unwrap();
        FailoverManager::new(
            VotingNode::example(root),
            Some(&V3_0),
            FailoverReport::default(),
        )
    }

    #[test]
    fn a_master_whose_pmxcfs_is_frozen_tells_nobody_which_guests_are_theirs() {
        let tree = quorate_member();
        let manager = master(&tree);
        assert_eq!(
            guest_ownership(&manager, ME).unwrap().ownership.owned,
            [101].into()
        );

        freeze(&tree.root());
        let refusal = guest_ownership(&manager, ME).err().unwrap();
        assert!(
            refusal.to_string().contains("takes no writes"),
            "{refusal:#}"
        );
    }

    #[test]
    fn without_pmxcfs_a_node_still_tells_whether_it_has_taken_guests() {
        let tree = quorate_member();
        let manager = master(&tree);
        freeze(&tree.root());
        confirm_no_guest_taken(&manager, ME).unwrap();

        taken_from::record(&tree.root(), "a").unwrap();
        assert!(confirm_no_guest_taken(&manager, ME).is_err());
    }

    #[test]
    fn a_node_whose_list_is_unreadable_may_have_taken_guests() {
        let tree = quorate_member();
        put(&tree.root().path("/var/lib/cias/taken-from"), "");
        let error = confirm_no_guest_taken(&master(&tree), ME).unwrap_err();
        assert!(error.to_string().contains("taken-from"), "{error}");
    }
}
