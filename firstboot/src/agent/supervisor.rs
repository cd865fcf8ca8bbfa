//! Checks whether the services that `cias run` started still run. This has a thread of its own,
//! because a network file system may block it.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_platform::cluster::liveness;

use super::backoff::Backoff;
use super::repeated_error::RepeatedError;
use crate::converge::provision;
use crate::host::system::{Sysroot, System};
use crate::services::guests;
use crate::services::moosefs::steps;
use crate::site::Site;
use crate::state::engine;
use crate::state::journal::{self, State};
use crate::state::role::Office;
use crate::status::{At, Overall, Status, at_work};

const EVERY: Duration = Duration::from_secs(15);

pub struct Supervisor {
    pub root: Sysroot,
    pub site: Site,
    /// Divides all waits.
    pub time_scale: u32,
}

/// Receives the losses that the thread reports. The thread ends when this is dropped.
pub struct Watch {
    seen: Receiver<String>,
    _end: Sender<()>,
}

impl Watch {
    /// What was lost since the last call, if anything.
    pub fn lost(&self) -> Option<String> {
        self.seen.try_iter().last()
    }
}

impl Supervisor {
    pub fn start(self) -> Watch {
        let (stop_sender, stop_receiver) = channel();
        let (loss_sender, losses) = channel();
        std::thread::spawn(move || {
            watch(&stop_receiver, &loss_sender, self.time_scale, || {
                self.look()
            });
        });
        Watch {
            seen: losses,
            _end: stop_sender,
        }
    }

    /// What is missing of all that `cias run` has set up. Nothing counts until that run is done,
    /// because the agent repeats an unfinished run anyway.
    fn look(&self) -> Result<Vec<String>> {
        let state = journal::read(&self.root)?.unwrap_or_default();
        if !is_watched(&self.root, &state) {
            return Ok(Vec::new());
        }
        let (Some(role), Some(place)) = (state.role, &state.place) else {
            return Ok(Vec::new());
        };

        // Successful commands do not belong in the log four times a minute.
        let runner = cias_platform::programs::quiet_runner();
        let system = System::new(self.root.clone(), &runner);
        let office = Office::of(&self.root, Some(role));
        let mut lost = steps::missing(&self.site, place, office, &system)?;
        if office == Office::Elected && liveness::is_writable(&self.root) {
            lost.extend(left_out(&self.site, &state, office));
        }
        Ok(lost)
    }
}

/// The Master's steps that the last `cias run` lacked, because the node was not the Master then.
fn left_out(site: &Site, state: &State, office: Office) -> Vec<String> {
    let has_run = |name: &str| {
        state
            .stages
            .iter()
            .flat_map(|stage| &stage.steps)
            .any(|step| step.name == name)
    };
    let ordinary_steps = provision::steps(site, state, Office::None);
    let names = provision::steps(site, state, office)
        .into_iter()
        .map(|step| step.name().to_owned());
    names
        .filter(|name| !has_run(name) && ordinary_steps.iter().all(|step| step.name() != name))
        .collect()
}

/// Has `cias run` finished, apart from guests that do not start?
fn is_watched(root: &Sysroot, state: &State) -> bool {
    Status::of(state, false).state == Overall::Done || waits_for_guests_alone(root, state)
}

/// Did all steps of this boot finish except the last, because guests do not start yet? That one is
/// retried after long pauses, and the services that guests need must not wait for it.
pub(super) fn waits_for_guests_alone(root: &Sysroot, state: &State) -> bool {
    let status = Status::of(state, false);
    let is_last = |step: At| step.number == step.of && step.name == guests::LAST;
    status.state == Overall::Waiting
        && status.step.is_some_and(is_last)
        && state.boot.is_some()
        && state.boot == engine::boot(root)
        && !at_work(root)
}

/// Checks until the other end of a channel is dropped. A loss that lasts is reported again after
/// growing delays.
fn watch(
    stop: &Receiver<()>,
    losses: &Sender<String>,
    time_scale: u32,
    find_missing: impl Fn() -> Result<Vec<String>>,
) {
    let mut backoff = Backoff::default();
    let mut errors = RepeatedError::default();
    let mut delay = EVERY;
    while stop.recv_timeout(delay / time_scale) == Err(RecvTimeoutError::Timeout) {
        delay = EVERY;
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
        delay = backoff.pause(&lost);
        if losses.send(lost).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::site::testing::example_site;
    use crate::state::journal::Progress;
    use crate::tree::Tree;

    #[test]
    fn what_is_gone_is_told_and_an_error_ends_nothing() {
        let looks = Mutex::new(vec![
            Ok(vec![]),
            Ok(vec![
                "start mfsmetalogger".to_owned(),
                "mount MooseFS".to_owned(),
            ]),
            Err(anyhow::anyhow!("no disk can be listed")),
            Ok(vec!["mount MooseFS".to_owned()]),
        ]);
        looks.lock().unwrap().reverse();
        let (end, ended) = channel();
        let end = Mutex::new(Some(end));
        let (tell, seen) = channel();
        watch(&ended, &tell, 1_000_000, || {
            looks.lock().unwrap().pop().unwrap_or_else(|| {
                drop(end.lock().unwrap().take());
                Ok(vec![])
            })
        });
        let told: Vec<String> = seen.try_iter().collect();
        assert_eq!(
            told,
            ["start mfsmetalogger; mount MooseFS", "mount MooseFS"]
        );
    }

    #[test]
    fn guests_that_do_not_start_keep_nobody_from_looking() {
        let tree = Tree::from_text("/proc/sys/kernel/random/boot_id = now\n/var/lib/cias/\n");
        let root = tree.root();
        let state = |boot: &str, progress, steps: &[(&str, Progress)]| {
            let mut state = State {
                boot: Some(boot.to_owned()),
                ..State::default()
            };
            state.stage_mut(journal::IDENTITY).progress = Progress::Done;
            let known = state.stage_mut(journal::PROVISION);
            known.progress = progress;
            let step = |(name, progress): &(&str, Progress)| journal::Step {
                name: (*name).to_owned(),
                progress: *progress,
                warnings: Vec::new(),
            };
            known.steps = steps.iter().map(step).collect();
            state
        };
        let done = Progress::Done;
        let failed = Progress::Failed;
        for (boot, progress, steps, wanted) in [
            (
                "now",
                Progress::Waiting,
                [("mount MooseFS", done), (guests::LAST, failed)],
                true,
            ),
            // In an earlier boot: the run that each boot does anyway comes first.
            (
                "before",
                Progress::Waiting,
                [("mount MooseFS", done), (guests::LAST, failed)],
                false,
            ),
            (
                "now",
                Progress::Working,
                [("mount MooseFS", done), (guests::LAST, Progress::Working)],
                false,
            ),
            (
                "now",
                Progress::Waiting,
                [("mount MooseFS", failed), (guests::LAST, failed)],
                false,
            ),
            (
                "now",
                Progress::Waiting,
                [("mount MooseFS", done), ("another step", failed)],
                false,
            ),
            (
                "now",
                failed,
                [("mount MooseFS", done), (guests::LAST, failed)],
                false,
            ),
        ] {
            let state = state(boot, progress, &steps);
            assert_eq!(waits_for_guests_alone(&root, &state), wanted, "{state:?}");
            assert_eq!(is_watched(&root, &state), wanted, "{state:?}");
        }
        let waits = state("now", Progress::Waiting, &[(guests::LAST, failed)]);
        let at_work = journal::Journal::open(&root).unwrap();
        assert!(
            !waits_for_guests_alone(&root, &waits),
            "it is tried just now"
        );
        drop(at_work);
        assert!(is_watched(
            &root,
            &state("before", done, &[(guests::LAST, done)])
        ));
    }

    #[test]
    fn before_cias_run_is_done_nothing_counts_as_gone() {
        let tree = Tree::from_text("/etc/hostname = n\n");
        let site = example_site();
        let supervisor = Supervisor {
            root: tree.root(),
            site,
            time_scale: 1,
        };
        assert_eq!(supervisor.look().unwrap(), [""; 0]);
    }
}
