//! Keeps the verdict fresh that keepalived's health script reads (may this node have the Master's
//! addresses?), and repairs a keepalived that does not bring them. This runs beside the agent's loop, and
//! also if the agent cannot start its work, because that is no reason for a Master to lose its addresses.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use anyhow::Result;

use super::backoff::Backoff;
use crate::host::log::Log;
use crate::host::runner::Host;
use crate::host::system::{Sysroot, System};
use crate::master::mend::{self, Trouble};
use crate::master::role;
use crate::notify;

/// The pause after each check.
const PAUSE: Duration = Duration::from_secs(2);

/// Starts both threads, which run until their senders are dropped. They are separate because a repair may
/// take minutes, longer than a verdict is valid.
pub fn start(root: &Sysroot, log: &Arc<Log>, time_scale: u32) -> [Sender<()>; 2] {
    [
        keep_fresh(root.clone(), log.clone(), time_scale),
        keep_well(root.clone(), log.clone(), time_scale),
    ]
}

fn keep_fresh(root: Sysroot, log: Arc<Log>, time_scale: u32) -> Sender<()> {
    let mut notes = Notes::default();
    repeat(time_scale, move || {
        notes.tell(role::refresh(&root), |line| log.note(line))
    })
}

fn keep_well(root: Sysroot, log: Arc<Log>, time_scale: u32) -> Sender<()> {
    let begin = Instant::now();
    let mut keeper = Keeper::default();
    repeat(time_scale, move || {
        let may = role::expects_addresses(&root);
        let Some(trouble) = keeper.due(mend::trouble(&root, may), begin.elapsed() * time_scale)
        else {
            return;
        };
        let host = Host::new(|line| log.note(line));
        let system = System {
            root: root.clone(),
            runner: &host,
            log: &log,
        };
        if let Err(error) = mend::mend(&system, trouble, may) {
            log.note(&format!("warning: {error:#}"));
        }
    })
}

/// Repeats `deed` until the returned sender is dropped.
fn repeat(time_scale: u32, mut deed: impl FnMut() + Send + 'static) -> Sender<()> {
    let (end, ended) = channel();
    std::thread::spawn(move || {
        loop {
            deed();
            if ended.recv_timeout(PAUSE / time_scale) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    });
    end
}

/// Logs a result only when it differs from the last one.
#[derive(Default)]
struct Notes(String);

impl Notes {
    fn tell(&mut self, found: Result<()>, note: impl Fn(&str)) {
        let sentence = match found {
            Ok(()) => "this node may have the Master's addresses".to_owned(),
            Err(error) => format!("this node may not have the Master's addresses: {error:#}"),
        };
        let gist = notify::gist(&sentence);
        if self.0 != gist {
            note(&sentence);
            self.0 = gist;
        }
    }
}

/// Decides when a trouble is repaired: once it has lasted for a while, and then after growing pauses.
#[derive(Default)]
struct Keeper {
    waits: Option<(Trouble, Duration)>,
    backoff: Backoff,
}

impl Keeper {
    /// The `trouble` to repair at `now`, if a repair is due.
    fn due(&mut self, trouble: Option<Trouble>, now: Duration) -> Option<Trouble> {
        let Some(trouble) = trouble else {
            *self = Self::default();
            return None;
        };
        match self.waits {
            Some((known, at)) if known == trouble && now < at => None,
            Some((known, _)) if known == trouble => {
                self.waits = Some((trouble, now + self.backoff.pause("it has not helped")));
                Some(trouble)
            }
            _ => {
                self.waits = Some((trouble, now + trouble.lasts()));
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::fs::File;
    use std::os::unix::fs::OpenOptionsExt;

    use nix::fcntl::OFlag;
    use nix::sys::stat::Mode;
    use nix::unistd::mkfifo;

    use super::*;
    use crate::host::wait::await_until;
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
        let end = start(&root, &Arc::new(Log::silent()), 100);
        let host = Host::new(|_| ());
        let limit = Duration::from_secs(20);
        // Opening a pipe for writing without blocking succeeds only once it has a reader.
        let open = || {
            File::options()
                .write(true)
                .custom_flags(OFlag::O_NONBLOCK.bits())
                .open(&pipe)
                .ok()
        };
        let writer = await_until(&host, limit, open)
            .unwrap()
            .expect("nobody looks for what is to be mended");
        // The file may not exist yet.
        let _ = std::fs::remove_file(root.path(verdict::FILE));
        let is_new = || matches!(verdict::read(&root), Ok(Some(Verdict::No(_)))).then_some(());
        assert!(
            await_until(&host, limit, is_new).unwrap().is_some(),
            "nobody looks any more"
        );
        drop((end, writer));
    }

    #[test]
    fn what_changed_is_noted_once() {
        let said = RefCell::new(Vec::new());
        let mut notes = Notes::default();
        for reason in [
            Some("no quorum, 1 of 3"),
            Some("no quorum, 2 of 3"),
            None,
            None,
            Some("stopped"),
        ] {
            let found = reason.map_or(Ok(()), |reason| Err(anyhow::anyhow!(reason)));
            notes.tell(found, |line| said.borrow_mut().push(line.to_owned()));
        }
        assert_eq!(
            *said.borrow(),
            [
                "this node may not have the Master's addresses: no quorum, 1 of 3",
                "this node may have the Master's addresses",
                "this node may not have the Master's addresses: stopped",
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
