//! Carries out a decision in its own thread, as the agent must go on sending: a silent founder is replaced.

use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::thread::JoinHandle;

use crate::host::clock;
use crate::host::log::Log;
use crate::host::runner::{Cancel, Host};
use crate::host::system::{Sysroot, System};
use crate::master::bring_up::{Ended, arrive, begin_anew, leave, provision};
use crate::master::step_down::withdraw;

/// What there is to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// All that follows from a decision.
    Arrive {
        /// The clock was set, so the hardware clock must be set, too.
        stepped: bool,
    },
    /// What `cias run` does at each boot.
    Mend,
    /// A node that was removed from its cluster ends its services.
    Leave,
    /// Restart a removed node, which then joins as a new one.
    BeginAnew,
    /// A founder that has stopped for another one gives up its address and services.
    Withdraw,
}

/// A running task.
pub struct Job {
    ended: Receiver<Ended>,
    stop: Cancel,
    thread: JoinHandle<()>,
}

impl Job {
    /// Stops the job `before`, waits for its end and starts `task`. `wake` gets a byte when that has ended.
    pub fn start(
        task: Task,
        before: Option<Self>,
        root: &Sysroot,
        log: &Arc<Log>,
        wake: UnixStream,
    ) -> Self {
        let log = log.clone();
        let root = root.clone();
        Self::begin(before, wake, move |asked| {
            let host = Host::new(|line| log.note(line)).stopped_by(asked);
            let system = System {
                root,
                runner: &host,
                log: &log,
            };
            match task {
                Task::Arrive { stepped } => {
                    if stepped {
                        clock::keep(&system);
                    }
                    arrive(&system)
                }
                Task::Mend => provision(&system),
                Task::BeginAnew => begin_anew(&system),
                Task::Leave => leave(&system),
                Task::Withdraw => withdraw(&system),
            }
        })
    }

    fn begin(
        before: Option<Self>,
        mut wake: UnixStream,
        deed: impl FnOnce(&Cancel) -> Ended + Send + 'static,
    ) -> Self {
        let (tell, ended) = channel();
        let stop = Cancel::default();
        let asked = stop.clone();
        let thread = std::thread::spawn(move || {
            if let Some(before) = before {
                before.finish();
            }
            // If nobody listens any more, the agent is about to end.
            let _ = tell.send(deed(&asked));
            let _ = std::io::Write::write_all(&mut wake, b"x");
        });
        Self {
            ended,
            stop,
            thread,
        }
    }

    /// Asks the job to end early.
    pub fn stop(&self) {
        self.stop.ask();
    }

    /// Stops the job and waits until it has ended. That takes seconds: its command is killed.
    fn finish(self) {
        self.stop();
        // A job that panicked has ended, too.
        let _ = self.thread.join();
    }

    /// How the job ended, or `None` while it runs.
    pub fn ended(&self) -> Option<Ended> {
        match self.ended.try_recv() {
            Ok(ended) => Some(ended),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => {
                Some(Ended::Failed("it ended without a word".to_owned()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::sync::mpsc::RecvTimeoutError;
    use std::time::Duration;

    use super::*;

    #[test]
    fn what_follows_begins_when_what_was_before_has_ended() {
        let (wake, _other) = UnixStream::pair().unwrap();
        let said = Arc::new(Mutex::new(Vec::new()));
        let say = |what: &'static str| {
            let said = said.clone();
            move || said.lock().unwrap().push(what)
        };
        let end = say("the first ends");
        let (tell, told) = channel();
        let first = Job::begin(None, wake.try_clone().unwrap(), move |stop| {
            assert!(stop.sleep(Duration::from_mins(1)), "nobody stopped it");
            // A second job that did not wait would send within this time.
            assert_eq!(
                told.recv_timeout(Duration::from_millis(200)),
                Err(RecvTimeoutError::Timeout)
            );
            end();
            Ended::Failed("stopped".to_owned())
        });
        let begin = say("the second begins");
        let second = Job::begin(Some(first), wake, move |_| {
            // The first job has ended, so nobody receives this.
            let _ = tell.send(());
            begin();
            Ended::Left
        });
        second.thread.join().unwrap();
        assert_eq!(
            *said.lock().unwrap(),
            ["the first ends", "the second begins"]
        );
        assert!(matches!(second.ended.recv(), Ok(Ended::Left)));
    }
}
