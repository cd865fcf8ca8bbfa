//! Guests that would not survive their node. This probe also publishes each guest's answer for the page.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers;
use cias_guests::moves;
use cias_guests::outlook::{self, Fate, GuestOutlook, ObstacleKind, list_guests};
use cias_host::clock;
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::liveness;
use cias_platform::guests::config;
use cias_platform::json_file::{JsonFile, Replaceable};
use cias_platform::pmxcfs;
use cias_status_page::promises::Problem;
use cias_status_page::readings::{Reading, SurvivalReading};

use super::redundancy::expects_failover;
use super::{Check, Outcome, ProbedNode, members, pending, warning};
use crate::acknowledged;
use crate::status::guests::survival_of;

/// Below `/etc/pve`: the ids of the guests that would have restarted at some time.
static PROTECTED_GUESTS_FILE: JsonFile<BTreeSet<u32>, Replaceable> =
    JsonFile::shared(pmxcfs::cias::PROTECTED_GUESTS);

/// A guest that migrates takes memory on two nodes for a moment.
const PLACEMENT_GRACE: Duration = Duration::from_secs(20);

/// How long ha-manager, a watchdog or a QDevice may take to get ready.
const ARMING_GRACE: Duration = Duration::from_mins(5);

/// The list of guests becomes part of a mail's subject.
const MAX_LIST_BYTES: usize = 100;

#[derive(Default)]
pub(super) struct Survival {
    /// Since when each problem has lasted, by id.
    first_seen: BTreeMap<String, Duration>,
    skipped_ids: Vec<String>,
}

#[derive(Default)]
struct SiteFacts {
    /// The site is large enough for failover, and has not turned it off.
    expects_failover: bool,
    once_protected: BTreeSet<u32>,
    /// The nodes that are unreachable or in maintenance, which other probes report.
    absent_nodes: BTreeSet<String>,
}

impl Check for Survival {
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome> {
        let root = &system.root;
        let guests = outlook::of_cluster(root, &node.site)?;
        let answers = guests.iter().map(|it| (it.id, survival_of(&it.fate)));
        Reading::now(SurvivalReading(answers.collect())).publish(root)?;

        withdraw_acknowledgements(root, &guests)?;

        let members = peers::all(root)?;
        let facts = SiteFacts {
            expects_failover: expects_failover(&members, node)
                && node.site.guests.restarts_elsewhere(),
            // Of two nodes only one can be lost, which protects nothing for good.
            once_protected: record_protected(root, &guests, expects_failover(&members, node))?,
            absent_nodes: members::absent_nodes(root, &members),
        };

        self.skipped_ids = skipped_ids(&guests);
        let problems = self.problems(&guests, &facts, clock::monotonic());
        Ok((facts.expects_failover || !problems.is_empty()).then_some(problems))
    }

    fn skipped_ids(&self) -> Vec<String> {
        self.skipped_ids.clone()
    }
}

/// The forecast says nothing about a guest that is off, nor about a node or site whose guests all are.
fn skipped_ids(guests: &[GuestOutlook]) -> Vec<String> {
    let mut is_all_off = BTreeMap::new();
    for guest in guests {
        for subject in [guest.id.to_string(), guest.node.clone(), "site".to_owned()] {
            *is_all_off.entry(subject).or_insert(true) &= guest.fate == Fate::Off;
        }
    }
    is_all_off.retain(|_, is_off| *is_off);
    let subjects = is_all_off.into_keys();
    subjects.map(|it| format!("failover:{it}")).collect()
}

/// An accepted warning ends with its cause, so that the guest's next loss of protection is reported,
/// and so is a new guest with its id.
fn withdraw_acknowledgements(root: &Sysroot, guests: &[GuestOutlook]) -> Result<()> {
    let mut ended = BTreeSet::new();
    for problem in acknowledged::read(root)? {
        let Some(Ok(id)) = problem.strip_prefix("failover:").map(str::parse::<u32>) else {
            continue;
        };
        let has_ended = match guests.iter().find(|it| it.id == id) {
            Some(guest) => guest.fate == Fate::Restarts,
            // A guest that is being moved or restored is on no node for a moment.
            None => moves::find(root, id)?.is_none() && config::find_guest(root, id)?.is_none(),
        };
        if has_ended {
            ended.insert(problem);
        }
    }
    if ended.is_empty() || !liveness::is_writable(root) {
        return Ok(());
    }
    acknowledged::write(root, &(&acknowledged::read(root)? - &ended))
}

/// Forgets destroyed guests, and adds those that would restart now if it `may_add`.
fn record_protected(
    root: &Sysroot,
    guests: &[GuestOutlook],
    may_add: bool,
) -> Result<BTreeSet<u32>> {
    let recorded = PROTECTED_GUESTS_FILE.read_or_default(root)?;
    let protected: BTreeSet<u32> = guests
        .iter()
        .filter(|it| recorded.contains(&it.id) || (may_add && it.fate == Fate::Restarts))
        .map(|it| it.id)
        .collect();
    if protected != recorded && liveness::is_writable(root) {
        PROTECTED_GUESTS_FILE.write(root, &protected)?;
    }
    Ok(protected)
}

impl Survival {
    /// Guests with a common cause share one problem.
    fn problems(
        &mut self,
        guests: &[GuestOutlook],
        facts: &SiteFacts,
        now: Duration,
    ) -> Vec<Problem> {
        let mut groups: BTreeMap<String, (ObstacleKind, Vec<&GuestOutlook>)> = BTreeMap::new();
        for guest in guests.iter().filter(|it| facts.should_survive(it)) {
            let Some(kind) = guest.fate.obstacle().map(|it| it.kind) else {
                continue;
            };
            let id = match kind {
                ObstacleKind::Setting | ObstacleKind::Placement => format!("failover:{}", guest.id),
                ObstacleKind::Memory => "memory".to_owned(),
                ObstacleKind::Unarmed => format!("failover:{}", guest.node),
                ObstacleKind::Site => "failover:site".to_owned(),
                ObstacleKind::Circumstance => continue,
            };
            groups.entry(id).or_insert((kind, Vec::new())).1.push(guest);
        }

        let seen_before = std::mem::take(&mut self.first_seen);
        let mut problems = Vec::new();
        for (id, (kind, guests)) in groups {
            let node = common_node(&guests).unwrap_or_default();
            let message = describe(kind, &guests);
            let Some(grace) = facts.grace(kind, &guests[0].node) else {
                problems.push(pending(id, message).reported_by(node));
                continue;
            };
            let since = seen_before.get(&id).copied().unwrap_or(now);
            self.first_seen.insert(id.clone(), since);
            let problem = if now < since + grace {
                pending
            } else {
                warning
            };
            problems.push(problem(id, message).reported_by(node));
        }
        problems
    }
}

impl SiteFacts {
    fn should_survive(&self, guest: &GuestOutlook) -> bool {
        let is_expected = self.expects_failover && guest.has_shared_disks;
        !guest.is_gateway && (is_expected || self.once_protected.contains(&guest.id))
    }

    /// How long an obstacle on `node` must last to be a warning; `None` while an absent node explains it.
    fn grace(&self, kind: ObstacleKind, node: &str) -> Option<Duration> {
        match kind {
            ObstacleKind::Setting => Some(Duration::ZERO),
            ObstacleKind::Placement | ObstacleKind::Memory => {
                self.absent_nodes.is_empty().then_some(PLACEMENT_GRACE)
            }
            ObstacleKind::Unarmed => (!self.absent_nodes.contains(node)).then_some(ARMING_GRACE),
            ObstacleKind::Site => Some(ARMING_GRACE),
            ObstacleKind::Circumstance => None,
        }
    }
}

fn common_node<'g>(guests: &[&'g GuestOutlook]) -> Option<&'g str> {
    let node = guests[0].node.as_str();
    guests.iter().all(|it| it.node == node).then_some(node)
}

fn describe(kind: ObstacleKind, guests: &[&GuestOutlook]) -> String {
    let names = guests.iter().map(|it| (it.id, it.name.clone()));
    let list = list_guests(names, MAX_LIST_BYTES);
    let owner = if guests.len() == 1 { "its" } else { "their" };
    let node = match common_node(guests) {
        Some(name) => format!("{owner} node {name}"),
        None => "their node".to_owned(),
    };

    let survival = survival_of(&guests[0].fate);
    let remedy = survival.remedy.unwrap_or_default();
    if kind == ObstacleKind::Memory {
        return format!(
            "the other nodes lack the memory to restart {list} if {node} failed: {remedy}"
        );
    }
    let prediction = survival.outcome.prediction();
    let cause = survival.cause.unwrap_or_default();
    format!("{list} {prediction} if {node} failed: {cause}; {remedy}")
}

#[cfg(test)]
mod tests {
    use cias_guests::outlook::Obstacle;
    use cias_host::testing::Tree;

    use super::*;

    fn guest(id: u32, kind: ObstacleKind) -> GuestOutlook {
        GuestOutlook {
            id,
            name: "web".to_owned(),
            node: "b".to_owned(),
            is_gateway: false,
            has_shared_disks: true,
            fate: Fate::StaysDown(Obstacle::new(kind, "cause", "remedy")),
        }
    }

    fn warnings_after(seconds: u64, guests: &[GuestOutlook], facts: &SiteFacts) -> Vec<String> {
        let mut probe = Survival::default();
        probe.problems(guests, facts, Duration::ZERO);
        let mut problems = probe.problems(guests, facts, Duration::from_secs(seconds));
        problems.retain(|it| it.state.needs_attention());
        problems.into_iter().map(|it| it.id).collect()
    }

    #[test]
    fn a_warning_has_the_guests_name_and_its_own_node() {
        let facts = SiteFacts {
            expects_failover: true,
            ..SiteFacts::default()
        };
        let guests = [guest(101, ObstacleKind::Setting)];
        let problems = Survival::default().problems(&guests, &facts, Duration::ZERO);
        assert_eq!(
            (problems[0].node.as_str(), problems[0].message.as_str()),
            (
                "b",
                "guest 101 (web) would stay down if its node b failed: cause; remedy"
            )
        );
    }

    #[test]
    fn a_guest_that_is_off_is_skipped_and_so_is_a_node_or_site_without_a_running_one() {
        let mut guests = [101, 102].map(|id| guest(id, ObstacleKind::Setting));
        guests[0].fate = Fate::Off;
        assert_eq!(skipped_ids(&guests), ["failover:101"]);
        assert_eq!(
            skipped_ids(&guests[..1]),
            ["failover:101", "failover:b", "failover:site"]
        );
    }

    #[test]
    fn an_acknowledgement_ends_when_its_guest_is_protected_or_destroyed() {
        let tree = Tree::from_text("/run/cias/\n");
        let root = tree.root();
        cias_host::testing::cluster::join(tree.path(), "a", 1, &[("a", 1)]);
        let ids = ["failover:101", "failover:102", "failover:103", "memory"];
        acknowledged::write(&root, &ids.map(str::to_owned).into()).unwrap();
        let mut guests = [101, 102].map(|id| guest(id, ObstacleKind::Setting));
        guests[1].fate = Fate::Restarts;

        withdraw_acknowledgements(&root, &guests).unwrap();
        assert_eq!(
            Vec::from_iter(acknowledged::read(&root).unwrap()),
            ["failover:101", "memory"]
        );
    }

    #[test]
    fn each_cause_is_one_warning_once_it_lasts_and_no_absent_node_explains_it() {
        let guests = [
            guest(101, ObstacleKind::Setting),
            guest(102, ObstacleKind::Memory),
            guest(103, ObstacleKind::Memory),
            guest(104, ObstacleKind::Unarmed),
            guest(105, ObstacleKind::Circumstance),
        ];
        let mut facts = SiteFacts {
            expects_failover: true,
            ..SiteFacts::default()
        };
        assert_eq!(warnings_after(0, &guests, &facts), ["failover:101"]);
        assert_eq!(
            warnings_after(20, &guests, &facts),
            ["failover:101", "memory"]
        );
        assert_eq!(
            warnings_after(300, &guests, &facts),
            ["failover:101", "failover:b", "memory"]
        );

        facts.absent_nodes.insert("b".to_owned());
        assert_eq!(warnings_after(300, &guests, &facts), ["failover:101"]);
    }

    #[test]
    fn a_local_disk_or_a_small_site_is_a_warning_only_for_a_guest_that_was_protected() {
        let tree = Tree::from_text("/run/cias/\n");
        cias_host::testing::cluster::join(tree.path(), "a", 1, &[("a", 1)]);
        let local = GuestOutlook {
            has_shared_disks: false,
            ..guest(101, ObstacleKind::Setting)
        };

        for (now, expects_failover, id) in [
            (local, true, "failover:101"),
            (guest(101, ObstacleKind::Site), false, "failover:site"),
        ] {
            let warnings = |guests: &[GuestOutlook]| {
                let once_protected = record_protected(&tree.root(), guests, true).unwrap();
                warnings_after(
                    300,
                    guests,
                    &SiteFacts {
                        expects_failover,
                        once_protected,
                        ..SiteFacts::default()
                    },
                )
            };
            let before = [GuestOutlook {
                fate: Fate::Restarts,
                ..now.clone()
            }];
            let now = [now];
            assert_eq!(warnings(&now), [""; 0]);
            assert_eq!(warnings(&before), [""; 0]);
            assert_eq!(warnings(&now), [id]);
            // The guest is destroyed, so the next one with its id starts afresh.
            assert_eq!(warnings(&[]), [""; 0]);
        }
    }
}
