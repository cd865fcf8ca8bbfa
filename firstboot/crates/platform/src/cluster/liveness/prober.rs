//! Runs a probe that may hang in a thread of its own, one at a time, and remembers its last result.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::NotLive;

/// For how long [`LivenessProber::poll`] relies on the last result.
#[derive(Clone, Copy)]
pub(super) struct ProbeTiming {
    /// An older success is renewed in the background.
    pub(crate) renew_after: Duration,
    /// An older success does not count, and a probe that takes longer counts as hanging.
    pub(crate) trust_for: Duration,
    /// An older failure does not count.
    pub(crate) retry_after: Duration,
}

/// The probes of one file system, which all threads of a process share.
pub(super) struct LivenessProber {
    probe: Box<dyn Fn() -> Result<(), NotLive> + Send + Sync>,
    timing: ProbeTiming,
    state: Mutex<ProberState>,
    probe_ended: Condvar,
}

#[derive(Default)]
struct ProberState {
    /// When the probe that is still running began.
    running_since: Option<Instant>,
    last: Option<FinishedProbe>,
}

struct FinishedProbe {
    began: Instant,
    ended: Instant,
    result: Result<(), NotLive>,
}

impl LivenessProber {
    pub(crate) fn new(
        timing: ProbeTiming,
        probe: impl Fn() -> Result<(), NotLive> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            probe: Box::new(probe),
            timing,
            state: Mutex::default(),
            probe_ended: Condvar::new(),
        })
    }

    /// The result of a probe that begins after this call, if that comes within `timeout`.
    pub(crate) fn prove(self: &Arc<Self>, timeout: Duration) -> Result<(), NotLive> {
        let requested_at = Instant::now();
        let mut state = self.lock();
        loop {
            if let Some(last) = &state.last
                && last.began >= requested_at
            {
                return last.result.clone();
            }

            self.start_unless_running(&mut state);
            let remaining = timeout.saturating_sub(requested_at.elapsed());
            if remaining.is_zero() {
                return Err(NotLive::Hangs);
            }
            state = self
                .probe_ended
                .wait_timeout(state, remaining)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
    }

    /// The last result if it is recent, else that of a new probe.
    pub(crate) fn poll(self: &Arc<Self>) -> Result<(), NotLive> {
        let mut state = self.lock();
        match state
            .last
            .as_ref()
            .map(|last| (last.result.clone(), last.ended.elapsed()))
        {
            Some((Ok(()), age)) if age < self.timing.trust_for => {
                if age >= self.timing.renew_after {
                    self.start_unless_running(&mut state);
                }
                return Ok(());
            }
            Some((Err(reason), age)) if age < self.timing.retry_after => return Err(reason),
            _ => {}
        }

        // Nobody waits again for a probe that is known to hang.
        let waited = state
            .running_since
            .map_or(Duration::ZERO, |since| since.elapsed());
        drop(state);
        self.prove(self.timing.trust_for.saturating_sub(waited))
    }

    fn start_unless_running(self: &Arc<Self>, state: &mut ProberState) {
        if state.running_since.is_some() {
            return;
        }

        let began = Instant::now();
        state.running_since = Some(began);
        let prober = self.clone();
        std::thread::spawn(move || {
            let result = (prober.probe)();
            let last = FinishedProbe {
                began,
                ended: Instant::now(),
                result,
            };
            *prober.lock() = ProberState {
                running_since: None,
                last: Some(last),
            };
            prober.probe_ended.notify_all();
        });
    }

    fn lock(&self) -> MutexGuard<'_, ProberState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};

    use super::*;

    const LONG: Duration = Duration::from_mins(10);
    const SHORT: Duration = Duration::from_millis(20);
    const BUSY: Result<(), NotLive> = Err(NotLive::Frozen(String::new()));

    /// A prober whose probes each report their start, and hang until they are sent their result.
    fn scripted(
        timing: ProbeTiming,
    ) -> (
        Arc<LivenessProber>,
        Sender<Result<(), NotLive>>,
        Receiver<()>,
    ) {
        let (answer, answers) = channel();
        let (start, starts) = channel();
        let answers = Mutex::new(answers);
        let prober = LivenessProber::new(timing, move || {
            let _ = start.send(());
            answers.lock().unwrap().recv().unwrap_or(BUSY)
        });
        (prober, answer, starts)
    }

    #[test]
    fn polling_costs_one_probe_and_a_proof_always_costs_a_new_one() {
        let (prober, answer, starts) = scripted(ProbeTiming {
            renew_after: LONG,
            trust_for: LONG,
            retry_after: LONG,
        });
        answer.send(Ok(())).unwrap();
        answer.send(BUSY).unwrap();

        assert!((0..100).all(|_| prober.poll().is_ok()));
        assert_eq!(prober.prove(LONG), BUSY);
        assert!((0..100).all(|_| prober.poll() == BUSY));
        assert_eq!(starts.try_iter().count(), 2);
    }

    #[test]
    fn probes_that_hang_do_not_pile_up_and_their_late_answer_proves_nothing() {
        let (prober, answer, starts) = scripted(ProbeTiming {
            renew_after: SHORT,
            trust_for: SHORT,
            retry_after: SHORT,
        });
        for _ in 0..3 {
            assert_eq!(prober.prove(SHORT), Err(NotLive::Hangs));
            assert_eq!(prober.poll(), Err(NotLive::Hangs));
        }

        answer.send(Ok(())).unwrap();
        answer.send(BUSY).unwrap();
        assert_eq!(prober.prove(LONG), BUSY);
        assert_eq!(starts.try_iter().count(), 2);
    }

    #[test]
    fn a_poll_does_not_wait_for_the_renewal_of_a_recent_proof() {
        let timing = ProbeTiming {
            renew_after: Duration::ZERO,
            trust_for: LONG,
            retry_after: LONG,
        };
        let (prober, answer, starts) = scripted(timing);
        answer.send(Ok(())).unwrap();
        assert_eq!(prober.poll(), Ok(()));
        starts.recv().unwrap();

        assert_eq!(prober.poll(), Ok(()));
        starts.recv_timeout(LONG).unwrap();

        answer.send(BUSY).unwrap();
        drop(
            prober
                .probe_ended
                .wait_while(prober.lock(), |state| state.running_since.is_some()),
        );
        assert_eq!(prober.poll(), BUSY);
    }
}
