//! Whether this node hears the other nodes, a Master and the witness.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers::{self, ClusterPeer};
use cias_cluster::voting::view::{ElectorView, FailoverReport};
use cias_election::master::state::ElectorPhase;
use cias_guests::outlook;
use cias_host::clock;
use cias_host::system::{Sysroot, System};
use cias_host::wait::within;
use cias_platform::capabilities;
use cias_platform::cluster::members::Members;
use cias_state::role::is_voting;
use cias_status_page::format::describe_unreachable;
use cias_status_page::problem::{FindingKind, NO_MASTER_PROBLEM, Problem, UNREACHABLE_PROBLEM};
use cias_status_page::promises::PromiseState;

use super::{Check, Outcome, ProbedNode, warning};
use crate::status::votes::{ElectionStatus, failover_warning};

/// How long a boot, or the second node's join, may leave a node without the others.
const FORMING_TIME: Duration = Duration::from_mins(3);

/// How long the alert about a lost node waits to learn what becomes of its guests. The alert is mailed only
/// once, and a busy node needs several seconds for the reading. But `/etc/pve` may hang, so the wait must end.
const GUESTS_TIMEOUT: Duration = Duration::from_secs(10);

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

/// The `members` that are unreachable or in maintenance.
pub(crate) fn absent_nodes(root: &Sysroot, members: &[ClusterPeer]) -> BTreeSet<String> {
    let view = ElectorView::read_fresh(root);
    let is_reachable = |name| view.as_ref().is_none_or(|view| view.is_reachable(name));
    let absent = members
        .iter()
        .filter(|it| it.in_maintenance || !is_reachable(&it.name));
    absent.map(|it| it.name.clone()).collect()
}

/// The problem that the node `name` is lost. The sentences in `guests` say what becomes of those. The
/// first has their counts, and the remedy follows it, because a chat cuts off a long message's end.
pub(crate) fn unreachable(name: &str, guests: &[String]) -> Problem {
    let remedy = format!(
        "check its power and cables, and if it is off and stays off, say so with `cias dead {name}`"
    );
    let mut sentences = guests.to_vec();
    sentences.insert(guests.len().min(1), remedy);
    let message = format!("{name} is unreachable: {}", sentences.join("; "));
    let id = format!("{UNREACHABLE_PROBLEM}:{name}");
    Problem::of_kind(FindingKind::Silent, id, message)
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

/// Names the lost nodes, because without a Master no other alert does.
#[expect(clippy::unnecessary_wraps, reason = "the signature of its neighbours")]
pub(super) fn check_master(
    root: &Sysroot,
    _: &ProbedNode,
    unheard: &Unheard,
) -> Result<Vec<Problem>> {
    let message = match HeardMaster::read(root) {
        HeardMaster::Founder | HeardMaster::Elected => return Ok(Vec::new()),
        HeardMaster::TakingOver(name) => format!("there is no Master yet: {name} is taking over"),
        HeardMaster::Missing => describe_no_master(root),
    };
    let message = if unheard.lost.is_empty() {
        message
    } else {
        format!("{}, and {message}", describe_unreachable(&unheard.lost))
    };
    Ok(vec![
        Problem::of_kind(FindingKind::NoMaster, NO_MASTER_PROBLEM, message)
            .with_command("cias doctor"),
    ])
}

/// The Master as this node hears it. The monitor and the node's report to the doctor both go by this.
enum HeardMaster {
    /// The nodes do not vote yet.
    Founder,
    Elected,
    TakingOver(String),
    Missing,
}

impl HeardMaster {
    fn read(root: &Sysroot) -> Self {
        if !is_voting(root) {
            return Self::Founder;
        }
        let view = ElectorView::read_fresh(root);
        match view.as_ref().and_then(ElectorView::leader) {
            Some((_, leader)) if leader.phase == ElectorPhase::Master => Self::Elected,
            Some((_, leader)) => Self::TakingOver(leader.name.clone()),
            None => Self::Missing,
        }
    }
}

/// Whether a node has the role, or is taking it. `None` while the nodes do not vote.
pub(crate) fn hears_master(root: &Sysroot) -> Option<bool> {
    match HeardMaster::read(root) {
        HeardMaster::Founder => None,
        HeardMaster::Elected | HeardMaster::TakingOver(_) => Some(true),
        HeardMaster::Missing => Some(false),
    }
}

pub(crate) fn describe_no_master(root: &Sysroot) -> String {
    let effect = if capabilities::of(root).fences_guests {
        "MooseFS waits and guests may be frozen"
    } else {
        "guests with a disk on MooseFS may wait"
    };
    let reason = ElectorView::read_fresh(root)
        .and_then(|view| failover_warning(&view, &FailoverReport::read_last(root)));
    match reason {
        Some(reason) => format!("no Master is heard: {effect}; {reason}"),
        None => format!("no Master is heard: {effect}"),
    }
}

pub(super) fn check_witness(system: &System, _: &ProbedNode) -> Option<Problem> {
    let witness = ElectionStatus::read(&system.root)?.witness?;
    if witness.is_heard {
        return None;
    }

    let message = format!(
        "the witness at {} is unreachable: check that `cias witness` runs there",
        witness.address
    );
    Some(warning("witness", message))
}
