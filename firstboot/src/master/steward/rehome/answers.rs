//! Answers the other nodes' requests about guests.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::cluster::cman;
use crate::cluster::members::Members;
use crate::election::MachineId;
use crate::host::clock;
use crate::host::runner::Host;
use crate::host::wait::await_soon;
use crate::master::guard::view::View;
use crate::master::guests::comparison::Answer;
use crate::master::guests::life::LIFE;
use crate::master::guests::moves::{self, Move, Ownership, Way};
use crate::master::guests::silence::{self, LocalGuests};
use crate::master::guests::taken_from;
use crate::master::steward::{Steward, locked};

/// How long the Master may take to write the moves of a restore.
const RESTORE_BEGINS: Duration = Duration::from_mins(1);

/// Waits until this node hears `node` once more, and returns its name. From then on this node takes none of its
/// guests for longer than a lease lasts.
fn await_heartbeat(steward: &Steward, node: MachineId, must_lead: bool) -> Result<Option<String>> {
    let asked = clock::monotonic();
    await_soon(&Host::new(|_| ()), LIFE / 2, || {
        let view =
            View::read(&steward.node.root).filter(|view| view.leads.is_some() || !must_lead)?;
        let (heard, card) = if node == view.me {
            (view.at, &view.card)
        } else {
            view.peers.get(&node).map(|peer| (peer.heard, &peer.card))?
        };
        (heard > asked).then(|| card.name.clone())
    })
}

/// Tells a node whose lease has ended which guests are its own.
pub(in crate::master::steward) fn ownership(steward: &Steward, node: MachineId) -> Result<Answer> {
    let root = &steward.node.root;
    // Failing at once leaves the node time to ask all members instead.
    steward.quorate_members()?;
    let name = await_heartbeat(steward, node, true)?
        .context("it is no longer the Master, or does not hear this node")?;

    // No caller queues up behind a hanging `/etc/pve`.
    let owners = await_soon(&Host::new(|_| ()), LIFE / 2, || {
        steward.owners.try_lock().ok()
    })?;
    let _owners = owners.context("its /etc/pve is busy")?;
    steward.proven_members()?;
    moves::give_back(root, &name)?;

    let is_starting = |open: &Move| open.from == name && open.way == Way::Shared;
    let starting = moves::open(root)
        .into_iter()
        .filter(is_starting)
        .map(|open| open.id)
        .collect();
    Ok(Answer {
        ownership: Ownership::read(root, &name)?,
        starting,
    })
}

/// Succeeds if this node has taken no guest from `node` since that last compared ownership. It needs no `/etc/pve`.
pub(in crate::master::steward) fn confirm_untouched(
    steward: &Steward,
    node: MachineId,
) -> Result<()> {
    let name = await_heartbeat(steward, node, false)?.context("it does not hear this node")?;

    let _silence = locked(&steward.silence);
    ensure!(
        !taken_from::has(&steward.node.root, &name),
        "it has taken guests of {name}"
    );
    Ok(())
}

/// The Master's view and its list of members, unless one of them shows that the node `name` is alive.
fn require_silence(steward: &Steward, name: &str) -> Result<(View, Members)> {
    let root = &steward.node.root;
    let members = Members::read(root)?.context("/etc/pve is not mounted on the Master")?;
    let view = View::read(root)
        .filter(|view| view.is_master)
        .context("the Master changes just now")?;
    ensure!(
        view.hears(name) || !cman::has_ended(root),
        "cman has ended on the Master, so it cannot tell who is online: `cias doctor`"
    );
    silence::refuse_living(&view, &members, name)?;
    Ok((view, members))
}

/// Takes a person's word that this node is off; the error says what speaks against it.
pub(in crate::master::steward) fn declare(steward: &Steward, name: &str) -> Result<()> {
    let (_, members) = require_silence(steward, name)?;

    let mut silence = locked(&steward.silence);
    // `cias remove` goes on to move guests by itself.
    if members.nodes.contains_key(name) {
        taken_from::note(&steward.node.root, name)?;
    }
    silence.declare(name, clock::monotonic());
    Ok(())
}

/// Has the guests with a local disk of this node restored, if that is due and the node has surely frozen them.
pub(in crate::master::steward) fn request_restore(steward: &Steward, name: &str) -> Result<()> {
    let site = &steward.node.site;
    let (view, members) = require_silence(steward, name)?;
    let Some(delay) = site.local_restore_delay() else {
        bail!("guests have their disks on it, and this site never restores them by itself");
    };

    let mut silence = locked(&steward.silence);
    let gone = silence.gone(site, &view, &members);
    match gone.get(name).map(|gone| gone.local_guests) {
        None | Some(LocalGuests::MayRun) => {
            bail!("guests have their disks on it, and may still run")
        }
        Some(LocalGuests::Frozen) => bail!(
            "guests have their disks on it, and this Master restores them only after {} minutes",
            delay.as_secs() / 60
        ),
        Some(LocalGuests::Overdue | LocalGuests::ToRestore) => {
            silence.request_restore(name, clock::monotonic());
        }
    }
    drop(silence);

    let has_begun = || {
        locked(&steward.silence)
            .has_restore_begun(name)
            .then_some(())
    };
    await_soon(&Host::new(|_| ()), RESTORE_BEGINS, has_begun)?
        .context("the restore of its guests has not begun")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::cluster::liveness::tests::{freeze, member};
    use crate::master::guard::state::Phase;
    use crate::master::guard::view::{self, Report, tests::alone};
    use crate::master::guests::config;
    use crate::master::resident::Node;
    use crate::services::moosefs::dialect::V3_0;
    use crate::state::role::VIEW;
    use crate::tree::Tree;
    use crate::tree::cluster::put;

    const ME: MachineId = MachineId([0; 16]);

    /// The Master a, which has the guest 101.
    fn master(tree: &Tree) -> Arc<Steward> {
        let root = tree.root();
        put(&root.path(&config::file("a", 101)), "memory: 32\n");
        // The Master must have heard the node after its question.
        let at = clock::monotonic() + Duration::from_mins(10);
        view::publish(
            &root,
            VIEW,
            &View {
                at,
                leads: Some(Duration::ZERO),
                ..alone(Phase::Master)
            },
        )
        .unwrap();
        Steward::new(Node::example(root), &V3_0, Report::default())
    }

    #[test]
    fn a_master_whose_pmxcfs_is_frozen_tells_nobody_which_guests_are_theirs() {
        let tree = member();
        let steward = master(&tree);
        assert_eq!(
            ownership(&steward, ME).unwrap().ownership.owned,
            [101].into()
        );

        freeze(&tree.root());
        let refusal = ownership(&steward, ME).err().unwrap();
        assert!(
            refusal.to_string().contains("takes no writes"),
            "{refusal:#}"
        );
    }

    #[test]
    fn without_pmxcfs_a_node_still_tells_whether_it_has_taken_guests() {
        let tree = member();
        let steward = master(&tree);
        freeze(&tree.root());
        confirm_untouched(&steward, ME).unwrap();

        taken_from::note(&tree.root(), "a").unwrap();
        assert!(confirm_untouched(&steward, ME).is_err());
    }
}
