//! Checks whether the services that `cias run` started still run. This has a thread of its own,
//! because a network file system may block it.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_guests::local::autostart;
use cias_health::status::{CurrentStep, NodeStatus, OverallState, is_journal_locked};
use cias_host::system::{Sysroot, System};
use cias_platform::cluster::liveness;
use cias_platform::init;
use cias_setup::provision;
use cias_site::Site;
use cias_state::backoff::Backoff;
use cias_state::engine;
use cias_state::journal::{self, JournalState};
use cias_state::node::Node;
use cias_state::repeated_error::RepeatedError;
use cias_state::role::MasterRole;
use cias_storage::moosefs::{daemon, steps};

const SUPERVISION_INTERVAL: Duration = Duration::from_secs(15);

/// Receives the losses that the thread reports. The thread ends when this is dropped.
pub(crate) struct Supervisor {
    losses: Receiver<String>,
    _stop_on_drop: Sender<()>,
}

impl Supervisor {
    /// Starts the thread. `time_scale` divides all waits.
    pub(crate) fn start(root: &Sysroot, site: &Site, time_scale: u32) -> Self {
        let (root, site) = (root.clone(), site.clone());
        let (stop_sender, stop_receiver) = channel();
        let (loss_sender, losses) = channel();
        std::thread::spawn(move || {
            supervise(&stop_receiver, &loss_sender, time_scale, || {
                find_missing(&root, &site)
            });
        });
        Self {
            losses,
            _stop_on_drop: stop_sender,
        }
    }

    /// What was lost since the last call, if anything.
    pub(crate) fn latest_loss(&self) -> Option<String> {
        self.losses.try_iter().last()
    }
}

/// What is missing of all that `cias run` has set up. Nothing counts until that run is done,
/// because the agent repeats its own unfinished run anyway.
fn find_missing(root: &Sysroot, site: &Site) -> Result<Vec<String>> {
    let state = journal::read(root)?.unwrap_or_default();
    if was_run_killed(root, &state) {
        return Ok(vec!["the rest of a killed `cias run`".to_owned()]);
    }
    if !is_supervised(root, &state) {
        return Ok(Vec::new());
    }
    let (Some(role), Some(identity)) = (state.role, &state.identity) else {
        return Ok(Vec::new());
    };

    // Successful commands do not belong in the log four times a minute.
    let runner = cias_platform::programs::quiet_runner();
    let system = System::new(root.clone(), &runner);
    let master_role = MasterRole::of(root, Some(role));
    let node = Node::new(root, site.clone(), identity.clone());
    let mut lost = steps::needed_repairs(&node, master_role, &system)?;
    if master_role == MasterRole::Elected && liveness::is_writable(root) {
        lost.extend(master_steps_not_yet_run(&node, &state));
    }
    Ok(lost)
}

/// The Master's steps that the last `cias run` lacked, because the node was not the Master then.
fn master_steps_not_yet_run(node: &Node, state: &JournalState) -> Vec<String> {
    let has_run = |name: &str| {
        state
            .stages
            .iter()
            .flat_map(|stage| &stage.steps)
            .any(|step| step.name == name)
    };
    let steps_as = |role| provision::steps(&node.root, &node.site, state, role);
    let ordinary_steps = steps_as(MasterRole::NotMaster);
    let names = steps_as(MasterRole::Elected)
        .into_iter()
        .map(|step| step.name().to_owned());
    names
        .filter(|name| !has_run(name) && ordinary_steps.iter().all(|step| step.name() != name))
        .collect()
}

/// Was a run killed in this boot, such as one that `cias recover` or `cias site apply` had started?
/// Nobody else would finish it. A run that the administrator ends with Ctrl-C clears the boot's id.
fn was_run_killed(root: &Sysroot, state: &JournalState) -> bool {
    let status = NodeStatus::from_journal(state, is_journal_locked(root));
    status.state == OverallState::Interrupted
        && status.stage.as_deref() == Some(journal::PROVISION_STAGE)
        && state.boot_id.is_some()
        && state.boot_id == engine::current_boot_id(root)
        && !init::is_shutting_down(root)
        && !daemon::services_were_stopped(root)
}

/// Has `cias run` finished, apart from guests that do not start?
fn is_supervised(root: &Sysroot, state: &JournalState) -> bool {
    NodeStatus::from_journal(state, false).state == OverallState::Done
        || waits_only_for_guests(root, state)
}

/// Did all steps of this boot finish except the last, because guests do not start yet? That one is
/// retried after long pauses, and the services that guests need must not wait for it.
pub(super) fn waits_only_for_guests(root: &Sysroot, state: &JournalState) -> bool {
    let status = NodeStatus::from_journal(state, false);
    let is_last = |step: CurrentStep| {
        step.number == step.step_count && step.name == autostart::START_GUESTS_STEP
    };
    status.state == OverallState::Waiting
        && status.step.is_some_and(is_last)
        && state.boot_id.is_some()
        && state.boot_id == engine::current_boot_id(root)
        && !is_journal_locked(root)
}

/// Checks until the other end of a channel is dropped. A loss that lasts is reported again after
/// growing delays.
fn supervise(
    stop: &Receiver<()>,
    losses: &Sender<String>,
    time_scale: u32,
    find_missing: impl Fn() -> Result<Vec<String>>,
) {
    let mut backoff = Backoff::default();
    let mut errors = RepeatedError::default();
    let mut delay = SUPERVISION_INTERVAL;
    while stop.recv_timeout(delay / time_scale) == Err(RecvTimeoutError::Timeout) {
        delay = SUPERVISION_INTERVAL;
        let checked = find_missing().context("cannot tell whether MooseFS runs");
        errors.observe(&checked);
        let Ok(missing) = checked else {
            continue;
        };

        if missing.is_empty() {
            backoff = Backoff::default();
            continue;
        }
        let lost = missing.join("; ");
        delay = backoff.next_delay(&lost);
        if losses.send(lost).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use cias_host::testing::Tree;
    use cias_host::testing::cluster::put;
    use cias_site::testing::example_site;
    use cias_state::journal::WorkProgress;

    use super::*;

    #[test]
    fn losses_are_reported_and_an_error_does_not_end_the_supervision() {
        let results = Mutex::new(vec![
            Ok(vec![]),
            Ok(vec![
                "start mfsmetalogger".to_owned(),
                "mount MooseFS".to_owned(),
            ]),
            Err(anyhow::anyhow!("no disk can be listed")),
            Ok(vec!["mount MooseFS".to_owned()]),
        ]);
        results.lock().unwrap().reverse();
        let (stop_sender, stop_receiver) = channel();
        let stop_sender = Mutex::new(Some(stop_sender));
        let (loss_sender, losses) = channel();
        supervise(&stop_receiver, &loss_sender, 1_000_000, || {
            results.lock().unwrap().pop().unwrap_or_else(|| {
                drop(stop_sender.lock().unwrap().take());
                Ok(vec![])
            })
        });
        let reported: Vec<String> = losses.try_iter().collect();
        assert_eq!(
            reported,
            ["start mfsmetalogger; mount MooseFS", "mount MooseFS"]
        );
    }

    #[test]
    fn guests_that_do_not_start_do_not_suspend_the_supervision() {
        let tree = Tree::from_text("/proc/sys/kernel/random/boot_id = now\n/var/lib/cias/\n");
        let root = tree.root();
        let state = |boot: &str, progress, steps: &[(&str, WorkProgress)]| {
            let mut state = JournalState {
                boot_id: Some(boot.to_owned()),
                ..JournalState::default()
            };
            state.stage_mut(journal::IDENTITY_STAGE).progress = WorkProgress::Done;
            let known = state.stage_mut(journal::PROVISION_STAGE);
            known.progress = progress;
            let step = |(name, progress): &(&str, WorkProgress)| journal::StepRecord {
                name: (*name).to_owned(),
                progress: *progress,
                warnings: Vec::new(),
            };
            known.steps = steps.iter().map(step).collect();
            state
        };
        let done = WorkProgress::Done;
        let failed = WorkProgress::Failed;
        for (boot, progress, steps, wanted) in [
            (
                "now",
                WorkProgress::Waiting,
                [
                    ("mount MooseFS", done),
                    (autostart::START_GUESTS_STEP, failed),
                ],
                true,
            ),
            // In an earlier boot: the run that each boot does anyway comes first.
            (
                "before",
                WorkProgress::Waiting,
                [
                    ("mount MooseFS", done),
                    (autostart::START_GUESTS_STEP, failed),
                ],
                false,
            ),
            (
                "now",
                WorkProgress::Working,
                [
                    ("mount MooseFS", done),
                    (autostart::START_GUESTS_STEP, WorkProgress::Working),
                ],
                false,
            ),
            (
                "now",
                WorkProgress::Waiting,
                [
                    ("mount MooseFS", failed),
                    (autostart::START_GUESTS_STEP, failed),
                ],
                false,
            ),
            (
                "now",
                WorkProgress::Waiting,
                [("mount MooseFS", done), ("another step", failed)],
                false,
            ),
            (
                "now",
                failed,
                [
                    ("mount MooseFS", done),
                    (autostart::START_GUESTS_STEP, failed),
                ],
                false,
            ),
        ] {
            let state = state(boot, progress, &steps);
            assert_eq!(waits_only_for_guests(&root, &state), wanted, "{state:?}");
            assert_eq!(is_supervised(&root, &state), wanted, "{state:?}");
        }
        let waits = state(
            "now",
            WorkProgress::Waiting,
            &[(autostart::START_GUESTS_STEP, failed)],
        );
        let at_work = journal::Journal::open(&root).unwrap();
        assert!(
            !waits_only_for_guests(&root, &waits),
            "it is tried just now"
        );
        drop(at_work);
        assert!(is_supervised(
            &root,
            &state("before", done, &[(autostart::START_GUESTS_STEP, done)])
        ));
    }

    #[test]
    fn a_killed_run_is_missing_but_not_one_that_works_or_was_ended_by_hand() {
        let tree = Tree::from_text("/proc/sys/kernel/random/boot_id = now\n/var/lib/cias/\n");
        let site = example_site();
        for (boot, losses) in [(None, 0), (Some("before"), 0), (Some("now"), 1)] {
            let mut at_work = journal::Journal::open(&tree.root()).unwrap();
            at_work
                .update(|state| {
                    state.boot_id = boot.map(str::to_owned);
                    state.stage_mut(journal::IDENTITY_STAGE).progress = WorkProgress::Done;
                    state.stage_mut(journal::PROVISION_STAGE).progress = WorkProgress::Working;
                })
                .unwrap();
            assert_eq!(find_missing(&tree.root(), &site).unwrap(), [""; 0]);

            drop(at_work);
            assert_eq!(
                find_missing(&tree.root(), &site).unwrap().len(),
                losses,
                "{boot:?}"
            );
        }

        // `cias end-services` has asked for quiet after the last of these runs was killed.
        put(&tree.root().path("/run/cias/services-ended"), "");
        assert_eq!(find_missing(&tree.root(), &site).unwrap(), [""; 0]);
    }

    #[test]
    fn nothing_counts_as_missing_before_cias_run_is_done() {
        let tree = Tree::from_text("/etc/hostname = n\n");
        let site = example_site();

        assert_eq!(find_missing(&tree.root(), &site).unwrap(), [""; 0]);
    }
}
