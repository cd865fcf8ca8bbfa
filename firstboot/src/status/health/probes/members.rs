//! Whether this node hears the other nodes, a Master and the witness, and has quorum.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;
use cias_host::clock;
use cias_host::system::{Sysroot, System};
use cias_host::wait::within;
use cias_platform::cluster::members::Members;
use cias_platform::fencing;
use cias_status_page::problem::{
    FindingKind, NO_MASTER_PROBLEM, NO_QUORUM_PROBLEM, Problem, UNREACHABLE_PROBLEM,
};
use cias_status_page::promises::PromiseState;

use super::{Check, Outcome, ProbedNode, warning};
use crate::cluster::peers;
use crate::master::elector::view::ElectorView;
use crate::master::guests::outlook;
use crate::state::role::is_voting;
use crate::status::votes::ElectionStatus;

/// How long a boot, or the second node's join, may leave a node without the others.
const FORMING_TIME: Duration = Duration::from_mins(3);

/// `/etc/pve` may hang after the loss of a node, which must be reported all the same.
const GUESTS_TIMEOUT: Duration = Duration::from_secs(3);

/// The other members that are in service, and that the election daemon does not hear.
#[derive(Default)]
pub(super) struct Unheard {
    /// The daemon has heard these since it started.
    lost: Vec<String>,
    never_heard: Vec<String>,
}

type MembersCheck = fn(&Sysroot, &ProbedNode, &Unheard) -> Result<Vec<Problem>>;

/// Keeps the problems of `check` pending while the cluster may be forming.
pub(super) fn with_grace(check: MembersCheck) -> Box<dyn Check> {
    Box::new(WithGrace {
        check,
        last_ok: clock::monotonic(),
    })
}

struct WithGrace {
    check: MembersCheck,
    last_ok: Duration,
}

impl Check for WithGrace {
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome> {
        let root = &system.root;
        let view = ElectorView::read_fresh(root);
        let members = peers::all(root)?;
        let mut unheard = Unheard::default();
        for peer in members
            .iter()
            .filter(|it| !it.in_maintenance && it.name != node.identity.name)
        {
            let name = peer.name.clone();
            match &view {
                Some(view) if view.is_reachable(&name) => {}
                Some(view) if view.peers.values().any(|it| it.status.name == name) => {
                    unheard.lost.push(name);
                }
                _ => unheard.never_heard.push(name),
            }
        }

        let mut problems = (self.check)(root, node, &unheard)?;
        if problems.is_empty() {
            self.last_ok = clock::monotonic();
        }

        let is_first_term = view.map_or(!is_voting(root), |view| view.status.ballot.term <= 1);
        let is_forming = node.is_setting_up || (members.len() <= 2 && is_first_term);
        if is_forming && unheard.lost.is_empty() && clock::since(self.last_ok) < FORMING_TIME {
            for problem in &mut problems {
                problem.state = PromiseState::Pending;
            }
        }
        Ok(Some(problems))
    }
}

/// The problem that the node `name` is lost. The sentences in `guests` say what becomes of those.
pub(crate) fn unreachable(name: &str, guests: &[String]) -> Problem {
    let guests: String = guests
        .iter()
        .flat_map(|sentence| [sentence, "; "])
        .collect();
    let message = format!(
        "{name} is unreachable: {guests}check its power and cables, and if it is off and stays off, say so with `cias dead {name}`"
    );
    Problem::of_kind(
        FindingKind::Silent,
        format!("{UNREACHABLE_PROBLEM}:{name}"),
        message,
    )
}

pub(super) fn check_reachable(
    root: &Sysroot,
    node: &ProbedNode,
    unheard: &Unheard,
) -> Result<Vec<Problem>> {
    let mut names: Vec<&String> = unheard.lost.iter().collect();
    if !unheard.never_heard.is_empty()
        && let Some(members) = Members::read(root)?
    {
        names.extend(
            unheard
                .never_heard
                .iter()
                .filter(|name| !members.is_online(name)),
        );
    }

    let problem = |name: &String| unreachable(name, &describe_guests(root, node, name));
    Ok(names.into_iter().map(problem).collect())
}

fn describe_guests(root: &Sysroot, node: &ProbedNode, lost: &str) -> Vec<String> {
    /// Keeps threads from piling up behind one that hangs.
    static READING: Mutex<()> = Mutex::new(());

    let root = root.clone();
    let site = Arc::clone(&node.site);
    let lost = lost.to_owned();
    let sentences = within(GUESTS_TIMEOUT, move || {
        let _reading = READING.try_lock().ok()?;
        Some(outlook::describe_loss(&root, &site, &lost))
    });
    let unknown = || vec!["what becomes of its guests is not known yet".to_owned()];
    sentences.flatten().unwrap_or_else(unknown)
}

pub(super) fn check_quorum(root: &Sysroot, node: &ProbedNode, _: &Unheard) -> Result<Vec<Problem>> {
    let message = match Members::read(root)? {
        Some(members) if members.is_quorate_in(&node.site.site.cluster_name) => {
            return Ok(Vec::new());
        }
        Some(_) => "Proxmox VE has no quorum: no guest can be started or changed there",
        None => "pmxcfs does not run: no guest can be started or changed there",
    };
    Ok(vec![no_quorum(message)])
}

pub(super) fn no_quorum(message: &str) -> Problem {
    Problem::of_kind(FindingKind::NoQuorum, NO_QUORUM_PROBLEM, message).with_command("cias doctor")
}

/// Names the lost nodes, because without a Master no other alert does.
#[expect(clippy::unnecessary_wraps, reason = "the signature of its neighbours")]
pub(super) fn check_master(
    root: &Sysroot,
    _: &ProbedNode,
    unheard: &Unheard,
) -> Result<Vec<Problem>> {
    if ElectionStatus::read(root).is_none_or(|it| !it.active || it.master.is_some()) {
        return Ok(Vec::new());
    }

    let cause = match unheard.lost.as_slice() {
        [] => String::new(),
        [only] => format!("{only} is unreachable, and "),
        several => format!("{} are unreachable, and ", several.join(", ")),
    };
    let view = ElectorView::read_fresh(root);
    let message = match view.as_ref().and_then(ElectorView::leader) {
        Some((_, successor)) => format!(
            "{cause}there is no Master yet: {} is taking over",
            successor.name
        ),
        None => format!("{cause}there is no Master: {}", effect_of_no_master(root)),
    };
    Ok(vec![
        Problem::of_kind(FindingKind::NoMaster, NO_MASTER_PROBLEM, message)
            .with_command("cias doctor"),
    ])
}

/// Until the nodes vote, the founder is the Master.
pub(super) fn hears_master(root: &Sysroot) -> bool {
    !is_voting(root) || ElectorView::read_fresh(root).is_some_and(|view| view.leader().is_some())
}

pub(crate) fn effect_of_no_master(root: &Sysroot) -> &'static str {
    if fencing::of(root).fences_guests() {
        "MooseFS waits and guests may be frozen"
    } else {
        "guests with a disk on MooseFS may wait"
    }
}

#[expect(clippy::unnecessary_wraps, reason = "the signature of every probe")]
pub(super) fn check_witness(system: &System, _: &ProbedNode) -> Result<Outcome> {
    let witness = ElectionStatus::read(&system.root).and_then(|it| it.witness);
    let problem = witness.filter(|it| !it.is_heard).map(|witness| {
        warning(
            "witness",
            format!(
                "the witness at {} is unreachable: check that `cias witness` runs there",
                witness.address
            ),
        )
    });
    Ok(Some(Vec::from_iter(problem)))
}
