//! Checks whether what `cias run` started still runs, in its own thread: a network file system may block it.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use anyhow::Result;

use super::backoff::Backoff;
use crate::cluster::members;
use crate::converge::provision;
use crate::host::log::Log;
use crate::host::runner::Host;
use crate::host::system::{Sysroot, System};
use crate::services::guests;
use crate::services::moosefs::steps;
use crate::site::Site;
use crate::state::engine;
use crate::state::journal::{self, State};
use crate::state::role::Office;
use crate::status::{At, Overall, Status, at_work};

/// How often it checks.
const EVERY: Duration = Duration::from_secs(15);

/// What the thread needs.
pub struct Supervisor {
    /// Where files are.
    pub root: Sysroot,
    /// The site.
    pub site: Site,
    /// The agent's log.
    pub log: Arc<Log>,
    /// Divides all waits.
    pub time_scale: u32,
}

/// The losses that the thread reports. It ends when this is dropped.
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
    /// Starts the thread.
    pub fn start(self) -> Watch {
        let (end, ended) = channel();
        let (tell, seen) = channel();
        std::thread::spawn(move || {
            let time_scale = self.time_scale;
            let log = self.log.clone();
            watch(&ended, &tell, time_scale, &log, || self.look());
        });
        Watch { seen, _end: end }
    }

    /// What is missing of all that `cias run` has set up. Nothing counts while that is not done, because the
    /// agent then runs it anyway.
    fn look(&self) -> Result<Vec<String>> {
        let state = journal::read(&self.root)?.unwrap_or_default();
        let is_watched = is_watched(&self.root, &state);
        let (Some(role), Some(place), true) = (state.role, &state.place, is_watched) else {
            return Ok(Vec::new());
        };
        // Successful commands do not belong in the log four times a minute.
        let host = Host::new(|_| {});
        let system = System {
            root: self.root.clone(),
            runner: &host,
            log: &self.log,
        };
        let office = Office::of(&self.root, Some(role));
        let mut lost = steps::missing(&self.site, place, office, &system)?;
        if office == Office::Elected && members::is_writable(&self.root) {
            lost.extend(left_out(&self.site, &state, office));
        }
        Ok(lost)
    }
}

/// The steps of this `office` that the last `cias run` did not have, because the node was not the Master then.
fn left_out(site: &Site, state: &State, office: Office) -> Vec<String> {
    let had = |name: &str| {
        state
            .stages
            .iter()
            .flat_map(|stage| &stage.steps)
            .any(|step| step.name == name)
    };
    let as_node = provision::steps(site, state, Office::None);
    let names = provision::steps(site, state, office)
        .into_iter()
        .map(|step| step.name().to_owned());
    names
        .filter(|name| !had(name) && as_node.iter().all(|step| step.name() != name))
        .collect()
}

/// Has `cias run` finished, apart from guests that do not start?
fn is_watched(root: &Sysroot, state: &State) -> bool {
    Status::of(state, false).state == Overall::Done || waits_for_guests_alone(root, state)
}

/// Did all steps of this boot finish except the last, because guests do not start yet? That one is retried
/// after long pauses, and the services that guests need must not wait for it.
pub(super) fn waits_for_guests_alone(root: &Sysroot, state: &State) -> bool {
    let status = Status::of(state, false);
    let is_last = |step: At| step.number == step.of && step.name == guests::LAST;
    status.state == Overall::Waiting
        && status.step.is_some_and(is_last)
        && state.boot.is_some()
        && state.boot == engine::boot(root)
        && !at_work(root)
}

/// Checks until the other end of a channel is dropped. A loss that lasts is reported again after growing
/// pauses; the same error is logged once.
fn watch(
    ended: &Receiver<()>,
    tell: &Sender<String>,
    time_scale: u32,
    log: &Log,
    look: impl Fn() -> Result<Vec<String>>,
) {
    let mut backoff = Backoff::default();
    let mut pause = EVERY;
    let mut noted = None;
    while ended.recv_timeout(pause / time_scale) == Err(RecvTimeoutError::Timeout) {
        pause = EVERY;
        let error = match look() {
            Ok(lost) if lost.is_empty() => {
                backoff = Backoff::default();
                None
            }
            Ok(lost) => {
                let lost = lost.join("; ");
                pause = backoff.pause(&lost);
                if tell.send(lost).is_err() {
                    return;
                }
                None
            }
            Err(error) => Some(format!("cannot tell whether MooseFS runs: {error:#}")),
        };
        if let Some(error) = error.as_ref().filter(|_| error != noted) {
            log.note(error);
        }
        noted = error;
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
        watch(&ended, &tell, 1_000_000, &Log::silent(), || {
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
        let log = Arc::new(Log::silent());
        let supervisor = Supervisor {
            root: tree.root(),
            site,
            log,
            time_scale: 1,
        };
        assert_eq!(supervisor.look().unwrap(), [""; 0]);
    }
}
