//! Why new servers listen for a full minute: each shortcut splits sites that the election keeps
//! whole. What an installer would hear is worked out from the plan, as if no frame were lost.

use std::ops::Range;
use std::time::Duration;

use super::Installation;
use crate::founder::simulate::node::SimulatedNode;
use crate::founder::simulate::plan::{Haste, Partition, RunPlan, Story};
use crate::founder::simulate::world::{self, RunOutcome};
use crate::founder::timing::DiscoveryTiming;

const SECOND: Duration = Duration::from_secs(1);

/// How long the router or another server takes to answer, once the switch ports forward.
const ANSWER_TIME: Duration = Duration::from_secs(2);

/// Enough for a reboot.
const ROLL_LIFETIME: Duration = Duration::from_mins(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shortcut {
    /// A server whose installer has heard no cluster claims as soon as the router answers.
    TrustInstaller,
    /// The best of the servers that were installed together claims once all of them have answered.
    RollCall,
    /// As before, but it assigns no address until an ordinary election would have ended.
    RollCallWithProbation,
}

struct Site {
    plan: RunPlan,
    installations: Vec<Installation>,
}

impl Site {
    /// When `server` first hears one of the frames that `other` sends in the period `sending`.
    fn first_heard(
        &self,
        (server, listening): (usize, &Range<Duration>),
        (other, sending): (usize, &Range<Duration>),
    ) -> Option<Duration> {
        let mut at = listening.start.max(sending.start) + self.plan.port_delay;
        if let Some(cut) = self.plan.partition
            && (cut.from..cut.to).contains(&at)
            && (server < cut.split_at) != (other < cut.split_at)
        {
            at = cut.to;
        }
        (server != other && at < listening.end.min(sending.end)).then_some(at)
    }

    /// The installers that `server` hears while it is `listening`, and since when.
    fn installers_heard(
        &self,
        server: usize,
        listening: &Range<Duration>,
    ) -> Vec<(usize, Duration)> {
        let all = self.installations.iter().enumerate();
        all.filter_map(|other| Some((other.0, self.first_heard((server, listening), other)?)))
            .collect()
    }

    /// The installed servers that `server` hears while it is `listening`.
    fn agents_heard(&self, server: usize, listening: &Range<Duration>) -> Vec<usize> {
        let is_heard = |other: &usize| {
            let running = self.plan.boots[*other]..Duration::MAX;
            self.first_heard((server, listening), (*other, &running))
                .is_some()
        };
        (0..self.plan.boots.len()).filter(is_heard).collect()
    }

    /// The others that `server` has heard during its installation. `None` unless it has heard
    /// installers for a minute and nothing else, and boots in time.
    fn roll(&self, server: usize) -> Option<Vec<usize>> {
        let installation = &self.installations[server];
        let heard = self.installers_heard(server, installation);
        let since = heard.iter().map(|(_, at)| *at).min()?;
        let is_valid = since + DiscoveryTiming::default().listen <= installation.end
            && self.agents_heard(server, installation).is_empty()
            && self.plan.boots[server] <= installation.end + ROLL_LIFETIME;
        is_valid.then(|| heard.into_iter().map(|(other, _)| other).collect())
    }

    /// How long after its boot `server` wins the roll call. All on its `roll` must answer while they
    /// still listen, and no other server may be heard.
    fn roll_call_time(&self, server: usize, roll: &[usize]) -> Option<Duration> {
        let timing = DiscoveryTiming::default();
        let boot = self.plan.boots[server];
        let boots = || {
            roll.iter()
                .map(|other| self.plan.boots[*other])
                .chain([boot])
        };
        let end = boots().max()? + self.plan.port_delay + ANSWER_TIME;
        let rank = |number: usize| SimulatedNode::new(number, 50).id();

        let has_won = self.plan.priorities[server] == 50
            && roll.iter().all(|other| rank(server) > rank(*other))
            && roll.iter().all(|other| self.roll(*other).is_some())
            && self.agents_heard(server, &(boot..end)) == roll
            && self.installers_heard(server, &(boot..end)).is_empty()
            && end + timing.claim <= boots().min()? + timing.listen;
        has_won.then(|| end.saturating_sub(boot))
    }

    fn haste(&self, server: usize, shortcut: Shortcut) -> Option<Haste> {
        let timing = DiscoveryTiming::default();
        let roll = self.roll(server)?;
        let listen = match shortcut {
            Shortcut::TrustInstaller => self.plan.port_delay + ANSWER_TIME,
            _ => self.roll_call_time(server, &roll)?,
        };
        let probation = match shortcut {
            Shortcut::RollCallWithProbation => timing.listen + timing.claim,
            _ => Duration::ZERO,
        };
        Some(Haste { listen, probation })
    }

    /// `None` if no server can take the `shortcut`.
    fn run_with(&self, shortcut: Shortcut) -> Option<RunOutcome> {
        let mut plan = self.plan.clone();
        plan.hasty = (0..plan.boots.len())
            .filter_map(|server| Some((server, self.haste(server, shortcut)?)))
            .collect();
        (!plan.hasty.is_empty()).then(|| world::run(&plan, false))
    }
}

/// The first sites of this story, with 3 to 8 servers.
fn drawn_sites(count: usize) -> impl Iterator<Item = Site> {
    let all = (1..).map(|seed| RunPlan::draw(seed, u16::try_from(3 + seed % 6).ok(), None));
    all.filter(|plan| matches!(plan.story, Some(Story::InstalledTogether { .. })))
        .take(count)
        .map(|mut plan| Site {
            installations: plan.install_together(),
            plan,
        })
}

/// Two servers have a cluster. Two more are installed behind a cut, which ends `cut_seconds` after
/// their boot.
fn late_pair(seed: u64, cut_seconds: u32) -> Site {
    let starts = [0, 0, 300, 300].map(|start| start * SECOND);
    let boots = starts.map(|start| start + 150 * SECOND);
    let plan = RunPlan {
        boots: boots.into(),
        priorities: vec![50; 4],
        crashes: Vec::new(),
        partition: Some(Partition {
            from: Duration::ZERO,
            to: boots[3] + cut_seconds * SECOND,
            split_at: 2,
        }),
        port_delay: Duration::ZERO,
        loose_cable: None,
        story: Some(Story::InstalledTogether {
            has_quick_steps: true,
        }),
        ..RunPlan::draw(seed, Some(4), None)
    };
    Site {
        plan,
        installations: starts.map(|start| start..start + 120 * SECOND).into(),
    }
}

#[test]
fn each_shortcut_splits_a_site_that_the_election_keeps_whole() {
    for (shortcut, cut_seconds, splits) in [
        (Shortcut::TrustInstaller, 50, true),
        (Shortcut::RollCall, 50, true),
        (Shortcut::RollCallWithProbation, 50, false),
        // An ordinary founder is still alone during its setup, and can give way.
        (Shortcut::RollCallWithProbation, 78, true),
    ] {
        let is_worse = |site: Site| {
            let ordinary = world::run(&site.plan, false);
            assert_eq!(ordinary.violation, None);
            site.run_with(shortcut).unwrap().is_split && !ordinary.is_split
        };
        let mut sites = (1..=5).map(|seed| late_pair(seed, cut_seconds));
        assert_eq!(sites.any(is_worse), splits, "{shortcut:?}, {cut_seconds} s");
    }
}

#[test]
fn only_a_cut_that_outlasts_the_listening_splits_a_site() {
    for site in drawn_sites(20) {
        let outcome = world::run(&site.plan, false);
        assert_eq!(outcome.violation, None, "seed {}", outcome.seed);
    }

    let outcome = world::run(&late_pair(1, 180).plan, false);
    assert!(outcome.is_split);
    assert_eq!(outcome.violation, None);
}

#[test]
#[ignore = "takes minutes; docs/dev/joining.md has the command"]
fn compare_shortcuts() {
    let sites: Vec<Site> = drawn_sites(5000).collect();
    let run = |site: &Site| world::run(&site.plan, false);
    let ordinary: Vec<RunOutcome> = sites.iter().map(run).collect();
    let splits = ordinary.iter().filter(|outcome| outcome.is_split).count();
    println!("the election: {splits} of {} sites split", sites.len());

    for shortcut in [
        Shortcut::TrustInstaller,
        Shortcut::RollCall,
        Shortcut::RollCallWithProbation,
    ] {
        let mut cuts = Vec::new();
        let mut fewer = 0;
        let mut gains = Vec::new();
        for (site, ordinary) in sites.iter().zip(&ordinary) {
            let Some(outcome) = site.run_with(shortcut) else {
                continue;
            };
            if outcome.is_split && !ordinary.is_split {
                cuts.push(site.plan.time_apart());
            }
            fewer += usize::from(ordinary.is_split && !outcome.is_split);
            if let (Some(before), Some(now)) = (ordinary.settle_time, outcome.settle_time) {
                gains.push(before.saturating_sub(now));
            }
        }

        gains.sort();
        println!(
            "{shortcut:?}: {} more split (shortest cut {:.0?}), {fewer} fewer; median gain {:.0?} in the {} sites that take it",
            cuts.len(),
            cuts.iter().min().copied().unwrap_or_default(),
            gains[gains.len() / 2],
            gains.len()
        );
    }

    let broken = ordinary.iter().filter(|it| it.violation.is_some());
    let broken: Vec<&RunOutcome> = broken.collect();
    assert!(broken.is_empty(), "{broken:?}");
}
