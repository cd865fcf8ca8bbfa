//! Keeps refreshing the verdict on whether this node may hold the VIP, which keepalived's health
//! script reads, and repairs a keepalived that does not bring the VIP up. Both run next to the
//! agent's loop, and even if that cannot start, which is no reason for a Master to lose its
//! addresses.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use anyhow::Result;
use cias_host::logging::record_error;

use super::backoff::Backoff;
use crate::host::system::{Sysroot, System};
use crate::master::mend::{self, Trouble};
use crate::master::role;
use crate::notify;

const PAUSE: Duration = Duration::from_secs(2);

/// Starts both threads, which run until their senders are dropped. They are separate because a
/// repair may take minutes, longer than a verdict is valid.
pub fn start(root: &Sysroot, time_scale: u32) -> [Sender<()>; 2] {
    [
        keep_fresh(root.clone(), time_scale),
        keep_well(root.clone(), time_scale),
    ]
}

fn keep_fresh(root: Sysroot, time_scale: u32) -> Sender<()> {
    let mut verdicts = Notes::default();
    repeat(time_scale, move || verdicts.tell(role::refresh(&root)))
}

fn keep_well(root: Sysroot, time_scale: u32) -> Sender<()> {
    let started = Instant::now();
    let mut schedule = Keeper::default();
    repeat(time_scale, move || {
        let expects_vip = role::expects_addresses(&root);
        let observed = mend::trouble(&root, expects_vip);
        let Some(fault) = schedule.due(observed, started.elapsed() * time_scale) else {
            return;
        };

        let runner = cias_platform::programs::runner();
        let system = System::new(root.clone(), &runner);
        if let Err(error) = mend::mend(&system, fault, expects_vip) {
            record_error(&format!("{error:#}"));
        }
    })
}

/// Repeats `work` until the returned sender is dropped.
fn repeat(time_scale: u32, mut work: impl FnMut() + Send + 'static) -> Sender<()> {
    let (stop_sender, stop_receiver) = channel();
    std::thread::spawn(move || {
        loop {
            work();
            if stop_receiver.recv_timeout(PAUSE / time_scale) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    });
    stop_sender
}

/// Logs a verdict only when it differs from the last one, whose gist this holds.
#[derive(Default)]
struct Notes(String);

impl Notes {
    fn tell(&mut self, verdict: Result<()>) {
        let message = match verdict {
            Ok(()) => "this node may have the Master's addresses".to_owned(),
            Err(error) => format!("this node may not have the Master's addresses: {error:#}"),
        };
        let gist = notify::gist(&message);
        if self.0 != gist {
            log::debug!("{message}");
            self.0 = gist;
        }
    }
}

/// Decides when a fault is repaired: once it has lasted for a while, and then after growing delays.
#[derive(Default)]
struct Keeper {
    /// The present fault, and when its repair is due.
    waits: Option<(Trouble, Duration)>,
    backoff: Backoff,
}

impl Keeper {
    /// The `fault` to repair at `now`, if a repair is due.
    fn due(&mut self, fault: Option<Trouble>, now: Duration) -> Option<Trouble> {
        let Some(fault) = fault else {
            *self = Self::default();
            return None;
        };

        match self.waits {
            Some((known, due_at)) if known == fault && now < due_at => None,
            Some((known, _)) if known == fault => {
                self.waits = Some((fault, now + self.backoff.pause("it has not helped")));
                Some(fault)
            }
            _ => {
                self.waits = Some((fault, now + fault.lasts()));
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::OpenOptionsExt;

    use nix::fcntl::OFlag;
    use nix::sys::stat::Mode;
    use nix::unistd::mkfifo;

    use super::*;
    use crate::host::wait::Wait;
    use crate::master::verdict::{self, Verdict};
    use crate::services::keepalived::conf;
    use crate::tree::Tree;

    #[test]
    fn the_answer_stays_fresh_while_whoever_mends_is_kept_waiting() {
        let tree = Tree::from_text("/etc/keepalived/\n/run/cias/\n");
        let root = tree.root();
        // Reading this pipe blocks until it has a writer.
        let pipe = root.path(conf::FILE);
        mkfifo(&pipe, Mode::S_IRUSR | Mode::S_IWUSR).unwrap();
        let stop_senders = start(&root, 100);
        let runner = cias_platform::programs::quiet_runner();
        let wait = || Wait::new(&runner, Duration::from_secs(20));
        // Opening a pipe for writing without blocking succeeds only once it has a reader.
        let open = || {
            File::options()
                .write(true)
                .custom_flags(OFlag::O_NONBLOCK.bits())
                .open(&pipe)
                .ok()
        };
        let writer = wait()
            .until_some(|| Ok(open()))
            .unwrap()
            .expect("the repairer does not read the file");

        // The file may not exist yet.
        let _ = std::fs::remove_file(root.path(verdict::FILE));
        let is_new = || Ok(matches!(verdict::read(&root), Ok(Some(Verdict::No(_)))));
        assert!(
            wait().until(is_new).unwrap(),
            "the verdict is not refreshed any more"
        );
        drop((stop_senders, writer));
    }

    #[test]
    fn what_changed_is_noted_once() {
        let log = cias_host::testing::CapturedLog::start();
        let mut notes = Notes::default();
        for reason in [
            Some("no quorum, 1 of 3"),
            Some("no quorum, 2 of 3"),
            None,
            None,
            Some("stopped"),
        ] {
            let found = reason.map_or(Ok(()), |reason| Err(anyhow::anyhow!(reason)));
            notes.tell(found);
        }
        assert_eq!(
            log.lines(),
            [
                "debug: this node may not have the Master's addresses: no quorum, 1 of 3",
                "debug: this node may have the Master's addresses",
                "debug: this node may not have the Master's addresses: stopped",
            ]
        );
    }

    #[test]
    fn a_trouble_is_mended_when_it_has_lasted_and_again_after_growing_pauses() {
        let missing = Some(Trouble::Missing);
        let crashed = Some(Trouble::Crashed);
        let mut keeper = Keeper::default();
        let mut at = |seconds, trouble| keeper.due(trouble, Duration::from_secs(seconds));
        for (seconds, trouble, wanted) in [
            (0, missing, None),
            (19, missing, None),
            (20, missing, missing),
            (49, missing, None),
            (50, missing, missing),
            (109, missing, None),
            (110, missing, missing),
            (111, None, None),
            (112, missing, None),
            (131, missing, None),
            (132, missing, missing),
            (133, crashed, None),
            (142, crashed, None),
            (143, crashed, crashed),
        ] {
            assert_eq!(at(seconds, trouble), wanted, "{seconds} s");
        }
    }
}
