//! Logs the election daemon's decisions with their reasons, each one once.
//!
//! The daemon must never wait for a disk or a console, or it could lose its lease. So it only
//! queues the lines, and a thread of normal priority writes them. When the queue is full, lines are
//! dropped. The thread holds no lock that the daemon needs while it waits for the disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::Duration;

use cias_cluster::voting::view::ElectorView;
use cias_election::founder::MachineId;
use cias_election::master::message::{NO_TERM, Term};
use cias_election::master::self_fencing::FencingState;
use cias_election::master::state::{ElectionDecision, ElectorPhase};
use cias_election::master::voter_set::{VoterSet, is_forced_between};
use cias_election::master::voters::WITNESS_ID;
use cias_election::master::wire::CampaignObstacle;
use cias_host::clock;

const QUEUE_CAPACITY: usize = 256;

/// How often a lasting problem is logged. A daemon that fails starts again every few seconds.
const PROBLEM_REPEAT_INTERVAL: Duration = Duration::from_mins(10);

/// Small, because all the daemon's memory is locked.
const WRITER_STACK_SIZE: usize = 256 << 10;

/// Starts the thread that appends queued lines to `log_file`. Call this before the daemon gets its
/// real-time priority, which a new thread would inherit.
pub(super) fn spawn_writer(log_file: PathBuf) -> SyncSender<String> {
    let (sender, receiver) = mpsc::sync_channel(QUEUE_CAPACITY);
    let spawned = std::thread::Builder::new()
        .stack_size(WRITER_STACK_SIZE)
        .spawn(move || write_lines(&log_file, &receiver));
    if let Err(error) = spawned {
        log::warn!("the election's decisions will not be logged: {error}");
    }
    sender
}

fn write_lines(log_file: &Path, lines: &Receiver<String>) {
    for line in lines {
        // The file is not kept open: the daemon outlives a shutdown's other processes, and an open
        // file would prevent the read-only remount of the root file system. If it cannot be opened,
        // the line still reaches standard error with `--verbose`.
        let _log = cias_platform::command::open_log(log_file);
        log::debug!("election: {line}");
    }
}

/// Turns decisions and changes of the published view into log lines.
pub(super) struct DecisionLog {
    queue: SyncSender<String>,
    previous: Option<ElectorView>,
    /// The fencing state that the log has last described.
    fencing: FencingState,
    /// When each recent problem was logged.
    problems: BTreeMap<String, Duration>,
    dropped_lines: usize,
}

impl DecisionLog {
    pub(crate) fn new(queue: SyncSender<String>) -> Self {
        Self {
            queue,
            previous: None,
            fencing: FencingState::default(),
            problems: BTreeMap::new(),
            dropped_lines: 0,
        }
    }

    /// Sets the state that a restarted daemon has found, so that what it freezes at once is logged.
    pub(crate) fn resume_from(&mut self, fencing: FencingState) {
        self.fencing = fencing;
    }

    /// Logs `decisions`, and whatever else has changed since the previous `view`.
    pub(crate) fn record(
        &mut self,
        decisions: &[ElectionDecision],
        thaw_reasons: &BTreeMap<u32, &str>,
        view: ElectorView,
    ) {
        let mut lines: Vec<String> = decisions
            .iter()
            .map(|decision| describe(*decision, &view))
            .collect();
        let previous = self.previous.as_ref();

        if let Some(voter_set) = &view.voter_set
            && previous.is_none_or(|old| old.voter_set != view.voter_set)
        {
            if let Some(old_set) = previous.and_then(|old| old.voter_set.as_ref()) {
                describe_voter_changes(old_set, voter_set, &view, &mut lines);
            }
            lines.push(describe_voter_set(voter_set, &view));
        }
        if view.voter_set.is_some()
            && previous.is_none_or(|old| old.vip_refusal != view.vip_refusal)
        {
            lines.push(match &view.vip_refusal {
                Some(reason) => format!("this node cannot be the Master, because {reason}"),
                None => "this node can be the Master".to_owned(),
            });
        }
        if view.voter_set.is_some() {
            describe_fencing(&self.fencing, &view.fencing, thaw_reasons, &mut lines);
            describe_watchdog(&self.fencing, &view.fencing, &mut lines);
        }

        for line in lines {
            self.push(line);
        }
        self.fencing.clone_from(&view.fencing);
        self.previous = Some(view);
    }

    /// Logs a problem, unless it was logged recently.
    pub(crate) fn report_problem(&mut self, problem: String) {
        self.problems
            .retain(|_, logged_at| clock::since(*logged_at) < PROBLEM_REPEAT_INTERVAL);
        if self.problems.contains_key(&problem) {
            return;
        }

        self.push(problem.clone());
        self.problems.insert(problem, clock::monotonic());
    }

    /// Queues a line. Never blocks.
    fn push(&mut self, mut line: String) {
        if self.dropped_lines > 0 {
            line = format!("{line} ({} earlier lines were dropped)", self.dropped_lines);
        }
        match self.queue.try_send(line) {
            Ok(()) => self.dropped_lines = 0,
            Err(_) => self.dropped_lines += 1,
        }
    }
}

fn describe(decision: ElectionDecision, view: &ElectorView) -> String {
    match decision {
        ElectionDecision::PhaseChanged {
            from,
            to,
            term,
            reason,
        } => {
            let from = phase_name(from);
            let to = phase_name(to);
            format!("{from} -> {to} (last vote in term {term}): {reason}")
        }
        ElectionDecision::TermEnded { term, reason } => format!("gives up term {term}: {reason}"),
        ElectionDecision::VoteGranted {
            candidate,
            term,
            reason,
        } => {
            let candidate = name_of(candidate, view);
            if view.status.obstacle == Some(CampaignObstacle::CannotSave) {
                format!("would vote for {candidate} in term {term}, but cannot save its vote")
            } else {
                format!("votes for {candidate} in term {term}: {reason}")
            }
        }
        ElectionDecision::VoteRefused {
            candidate,
            term,
            reason,
        } => describe_refusal(&name_of(candidate, view), term, reason),
    }
}

pub(crate) fn describe_refusal(candidate: &str, term: Term, reason: &str) -> String {
    if term == NO_TERM {
        format!("refuses {candidate} its pre-vote: {reason}")
    } else {
        format!("refuses {candidate} its vote in term {term}: {reason}")
    }
}

fn phase_name(phase: ElectorPhase) -> &'static str {
    match phase {
        ElectorPhase::Voter => "voter",
        ElectorPhase::Candidate => "candidate",
        ElectorPhase::TakingOver => "taking over",
        ElectorPhase::Master => "Master",
        ElectorPhase::LeaseExpired => "lease expired",
    }
}

/// The host name of a machine, or its id if it has not been heard.
fn name_of(id: MachineId, view: &ElectorView) -> String {
    match view.peers.get(&id) {
        _ if id == view.me => view.status.name.clone(),
        _ if id == WITNESS_ID => "the witness".to_owned(),
        Some(peer) => peer.status.name.clone(),
        None => id.to_string(),
    }
}

/// Names each machine that has gained or lost its vote. The reason is inferred from the rules by
/// which a Master changes the set, because the set does not carry one.
fn describe_voter_changes(
    old: &VoterSet,
    new: &VoterSet,
    view: &ElectorView,
    lines: &mut Vec<String>,
) {
    for (id, _) in new
        .voters
        .weights()
        .filter(|(id, _)| !old.voters.contains(*id))
    {
        let reason = if new.is_forced {
            "it was promoted alone"
        } else {
            "it follows the Master"
        };
        lines.push(format!("{} gets a vote: {reason}", name_of(id, view)));
    }

    for (id, _) in old
        .voters
        .weights()
        .filter(|(id, _)| !new.voters.contains(*id))
    {
        let is_leaving = view
            .reachable()
            .any(|(reachable, status)| reachable == id && status.is_leaving);
        let reason = if is_forced_between(old.version.0, new.version.0) {
            "a node was promoted alone"
        } else if is_leaving {
            "it is shutting down"
        } else if id == WITNESS_ID {
            "the Master does not use it to break a tie"
        } else {
            "it was removed from the cluster, or has shut down"
        };
        lines.push(format!("{} loses its vote: {reason}", name_of(id, view)));
    }
}

fn describe_voter_set(voter_set: &VoterSet, view: &ElectorView) -> String {
    let voters: Vec<String> = voter_set
        .voters
        .weights()
        .map(|(id, weight)| match weight {
            1 => name_of(id, view),
            _ => format!("{} ({weight} votes)", name_of(id, view)),
        })
        .collect();
    let voters = voters.join(", ");
    let (term, change) = voter_set.version;
    let origin = if voter_set.is_forced {
        "forced by `cias promote --alone`"
    } else {
        "set by the Master"
    };
    let sole_copy = match voter_set.sole_copy {
        Some(term) => format!("; the Master of term {term} confirms changes alone"),
        None => String::new(),
    };
    format!("the voters are {voters}: {origin} in term {term}, change {change}{sole_copy}")
}

fn describe_fencing(
    old: &FencingState,
    new: &FencingState,
    thaw_reasons: &BTreeMap<u32, &str>,
    lines: &mut Vec<String>,
) {
    if new.heartbeat.has_lease != old.heartbeat.has_lease {
        let line = if new.heartbeat.has_lease {
            "this node has a guest lease: its guests are known to be its own"
        } else {
            "the guest lease has ended: no Master has extended it, or another node was promoted"
        };
        lines.push(line.to_owned());
    }

    for guest in new.frozen.difference(&old.frozen) {
        lines.push(format!(
            "freezes guest {guest}: this node has no guest lease"
        ));
    }
    for guest in old.frozen.difference(&new.frozen) {
        lines.push(match thaw_reasons.get(guest) {
            Some(reason) => format!("thaws guest {guest}: {reason}"),
            None => format!("guest {guest} is no longer frozen: its process has exited"),
        });
    }

    if new.must_block_writes() != old.must_block_writes() {
        let line = if new.must_block_writes() {
            "blocks writes to shared storage: its frozen guests may run elsewhere"
        } else {
            "allows writes to shared storage again"
        };
        lines.push(line.to_owned());
    }
}

fn describe_watchdog(old: &FencingState, new: &FencingState, lines: &mut Vec<String>) {
    if new.is_watchdog_armed != old.is_watchdog_armed && new.watchdog_error.is_none() {
        let line = if new.is_watchdog_armed {
            "arms the watchdog: it resets this node if the daemon hangs"
        } else {
            "disarms the watchdog: the daemon or the services end, or the site file wants none"
        };
        lines.push(line.to_owned());
    }
    if let Some(error) = &new.watchdog_error
        && new.watchdog_error != old.watchdog_error
    {
        lines.push(format!("the watchdog cannot be armed: {error}"));
    }
}

#[cfg(test)]
mod tests {
    use cias_cluster::testing::voting::single_voter_view;

    use super::*;

    #[test]
    fn only_changes_are_logged() {
        let (sender, receiver) = mpsc::sync_channel(QUEUE_CAPACITY);
        let mut log = DecisionLog::new(sender);
        let mut view = single_voter_view(ElectorPhase::Master);
        log.record(&[], &BTreeMap::new(), view.clone());
        assert_eq!(receiver.try_iter().count(), 2);

        view.fencing.frozen.extend([101, 102]);
        log.record(&[], &BTreeMap::new(), view.clone());
        log.record(&[], &BTreeMap::new(), view.clone());
        view.fencing.frozen.clear();
        log.record(&[], &[(101, "`cias thaw` was run")].into(), view);

        let lines: Vec<String> = receiver.try_iter().collect();
        assert_eq!(
            lines,
            [
                "freezes guest 101: this node has no guest lease",
                "freezes guest 102: this node has no guest lease",
                "blocks writes to shared storage: its frozen guests may run elsewhere",
                "thaws guest 101: `cias thaw` was run",
                "guest 102 is no longer frozen: its process has exited",
                "allows writes to shared storage again",
            ]
        );
    }

    #[test]
    fn a_freeze_in_the_first_tick_is_logged() {
        let (sender, receiver) = mpsc::sync_channel(QUEUE_CAPACITY);
        let mut log = DecisionLog::new(sender);
        let mut view = single_voter_view(ElectorPhase::Voter);
        view.fencing.frozen.insert(101);
        log.resume_from(view.fencing.clone());

        view.fencing.frozen.insert(102);
        log.record(&[], &BTreeMap::new(), view);
        let lines: Vec<String> = receiver.try_iter().skip(2).collect();
        assert_eq!(lines, ["freezes guest 102: this node has no guest lease"]);
    }

    #[test]
    fn a_lasting_problem_does_not_flood_the_log() {
        let (sender, receiver) = mpsc::sync_channel(QUEUE_CAPACITY);
        let mut log = DecisionLog::new(sender);
        for problem in ["one", "two", "one", "two"] {
            log.report_problem(problem.to_owned());
        }
        assert_eq!(receiver.try_iter().count(), 2);
    }

    #[test]
    fn a_full_queue_drops_lines_instead_of_blocking() {
        let (sender, receiver) = mpsc::sync_channel(1);
        let mut log = DecisionLog::new(sender);
        for line in ["one", "two", "three"] {
            log.push(line.to_owned());
        }
        assert_eq!(receiver.try_recv().unwrap(), "one");

        log.push("four".to_owned());
        assert_eq!(
            receiver.try_recv().unwrap(),
            "four (2 earlier lines were dropped)"
        );
    }
}
