//! What happens when the Master's role address arrives on this node: the metadata server resumes with the
//! data that it left, and a `cias run` that waited for the address is tried again at once.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::thread::JoinHandle;

use super::vrrp::Ear;
use crate::host::log::Log;
use crate::host::port;
use crate::host::runner::Host;
use crate::host::system::{Sysroot, System};
use crate::services::moosefs;
use crate::state::journal::State;
use crate::status::{Overall, Status};

/// What the agent's loop knows about the Master's role address.
pub struct Master {
    /// The address.
    pub address: Ipv4Addr,
    /// Whether it has arrived here.
    pub follow: Follow,
    /// Listens for another site that may take the address from every node.
    pub ear: Ear,
    /// The thread that resumes the metadata server.
    pub resuming: Option<JoinHandle<()>>,
}

impl Master {
    /// Resumes the metadata server if the address has arrived, even during a `cias run`, which may take long.
    /// Anything less simple than a start is left to `cias run`.
    pub fn resume(&mut self, root: &Sysroot, log: &Arc<Log>) {
        let is_free = self.resuming.as_ref().is_none_or(JoinHandle::is_finished);
        if !is_free || !std::mem::take(&mut self.follow.resumes) {
            return;
        }
        let root = root.clone();
        let log = log.clone();
        let address = self.address;
        self.resuming = Some(std::thread::spawn(move || {
            let host = Host::new(|line| log.note(line));
            let system = System {
                root,
                runner: &host,
                log: &log,
            };
            if let Err(error) = moosefs::resume::resume(&system, || port::has(address)) {
                log.note(&format!(
                    "warning: the metadata server does not go on: {error:#}"
                ));
            }
        }));
    }
}

/// Whether the address is here, and what is still to be done because it has arrived.
#[derive(Debug, Default)]
pub struct Follow {
    was_here: Option<bool>,
    resumes: bool,
    runs: bool,
}

impl Follow {
    /// Notes whether the address `is_here` now. If it was here when the agent began, it has not arrived.
    pub fn look(&mut self, is_here: bool) {
        let has_come = is_here && self.was_here == Some(false);
        self.resumes = is_here && (self.resumes || has_come);
        self.runs = is_here && (self.runs || has_come);
        self.was_here = Some(is_here);
    }

    /// May a `cias run` have waited for the address that has arrived?
    pub fn may_run(&self) -> bool {
        self.runs
    }

    /// Is `cias run` to be started again? Call this while none is at work, because the journal decides. It
    /// must be of this `boot`: the run that each boot does anyway comes first.
    pub fn runs(&mut self, journal: &State, boot: Option<&str>) -> bool {
        if !self.runs || boot.is_none() || journal.boot.as_deref() != boot {
            return false;
        }
        let state = Status::of(journal, false).state;
        let waits = matches!(state, Overall::Waiting | Overall::Failed);
        self.runs = !waits && state != Overall::Done;
        waits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::journal::{IDENTITY, PROVISION, Progress};

    fn journal(progress: Progress, boot: &str) -> State {
        let mut state = State {
            boot: Some(boot.to_owned()),
            ..State::default()
        };
        state.stage_mut(IDENTITY).progress = Progress::Done;
        state.stage_mut(PROVISION).progress = progress;
        state
    }

    #[test]
    fn what_waited_goes_on_once_when_the_address_comes() {
        let waits = journal(Progress::Waiting, "now");
        for (looks, wanted) in [
            (&[false, true][..], true),
            (&[false, true, true], true),
            (&[true, false, true], true),
            (&[true, true], false),
            (&[false, false], false),
            (&[false, true, false], false),
        ] {
            let mut follow = Follow::default();
            for is_here in looks {
                follow.look(*is_here);
            }
            assert_eq!(follow.resumes, wanted, "{looks:?}");
            assert_eq!(follow.runs(&waits, Some("now")), wanted, "{looks:?}");
            follow.look(looks[looks.len() - 1]);
            assert!(!follow.runs(&waits, Some("now")), "{looks:?} once more");
        }
    }

    #[test]
    fn what_a_boot_does_anyway_comes_first() {
        for (progress, boot, wanted, is_kept) in [
            (Progress::Waiting, "now", true, false),
            (Progress::Failed, "now", true, false),
            (Progress::Done, "now", false, false),
            (Progress::Warning, "now", false, false),
            (Progress::Pending, "now", false, true),
            (Progress::Working, "now", false, true),
            (Progress::Waiting, "before", false, true),
            (Progress::Done, "before", false, true),
        ] {
            let mut follow = Follow::default();
            follow.look(false);
            follow.look(true);
            assert_eq!(
                follow.runs(&journal(progress, boot), Some("now")),
                wanted,
                "{progress:?} {boot}"
            );
            assert_eq!(follow.may_run(), is_kept, "{progress:?} {boot}");
        }
        let mut follow = Follow::default();
        follow.look(false);
        follow.look(true);
        assert!(!follow.runs(&State::default(), None));
    }
}
