//! Runs long work in a thread of its own. The agent must keep sending meanwhile, because a founder
//! that falls silent is replaced.

use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::thread::JoinHandle;

use crate::host::runner::Cancel;
use crate::host::system::{Sysroot, System};
use crate::master::Ended;
use crate::master::bring_up::{arrive, begin_anew, leave, provision};
use crate::master::step_down::withdraw;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Set the node up, now that it is the founder or has its identity.
    Arrive {
        /// The system clock was stepped, so the hardware clock must be set, too.
        stepped: bool,
    },
    /// Run `cias run`, as at each boot.
    Mend,
    /// Stop the services of a node that was removed from its cluster.
    Leave,
    /// Restart a removed node, which then joins as a new one.
    BeginAnew,
    /// Give up the address and services of a founder that has stopped for another one.
    Withdraw,
}

/// A running task.
pub struct Job {
    ended: Receiver<Ended>,
    stop: Cancel,
    thread: JoinHandle<()>,
}

impl Job {
    /// Stops the `previous` job, waits for its end and starts `task`. `wake` gets a byte when the
    /// task has ended.
    pub fn start(task: Task, previous: Option<Self>, root: &Sysroot, wake: UnixStream) -> Self {
        let root = root.clone();
        Self::begin(previous, wake, move |cancel| {
            let runner = cias_platform::programs::runner().stopped_by(cancel);
            let system = System::new(root, &runner);
            match task {
                Task::Arrive { stepped } => {
                    if stepped {
                        cias_platform::clock::keep(&system);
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
        previous: Option<Self>,
        mut wake: UnixStream,
        work: impl FnOnce(&Cancel) -> Ended + Send + 'static,
    ) -> Self {
        let (result_sender, ended) = channel();
        let stop = Cancel::default();
        let cancel = stop.clone();
        let thread = std::thread::spawn(move || {
            if let Some(previous) = previous {
                previous.finish();
            }
            // If nobody listens any more, the agent is about to end.
            let _ = result_sender.send(work(&cancel));
            // If the socket is full, the loop has been woken already.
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
            Err(TryRecvError::Disconnected) => Some(Ended::Failed(
                "its thread ended without a result".to_owned(),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::RecvTimeoutError;
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use super::*;

    #[test]
    fn what_follows_begins_when_what_was_before_has_ended() {
        let (wake, _other) = UnixStream::pair().unwrap();
        let events = Arc::new(Mutex::new(Vec::new()));
        let recorder = |what: &'static str| {
            let events = events.clone();
            move || events.lock().unwrap().push(what)
        };
        let end = recorder("the first ends");
        let (sender, receiver) = channel();
        let first = Job::begin(None, wake.try_clone().unwrap(), move |stop| {
            assert!(stop.sleep(Duration::from_mins(1)), "nobody stopped it");
            // A second job that did not wait would send within this time.
            assert_eq!(
                receiver.recv_timeout(Duration::from_millis(200)),
                Err(RecvTimeoutError::Timeout)
            );
            end();
            Ended::Failed("stopped".to_owned())
        });
        let begin = recorder("the second begins");
        let second = Job::begin(Some(first), wake, move |_| {
            // The first job has ended, so nobody receives this.
            let _ = sender.send(());
            begin();
            Ended::Left
        });
        second.thread.join().unwrap();
        assert_eq!(
            *events.lock().unwrap(),
            ["the first ends", "the second begins"]
        );
        assert!(matches!(second.ended.recv(), Ok(Ended::Left)));
    }
}
