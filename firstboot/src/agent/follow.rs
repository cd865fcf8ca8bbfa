//! What happens when the VIP arrives on this node: the metadata server resumes with the data that
//! it left, and a `cias run` that was waiting for the VIP is retried at once.

use std::net::Ipv4Addr;
use std::thread::JoinHandle;

use cias_host::logging::record_error;

use super::vrrp::Ear;
use crate::host::port;
use crate::host::system::{Sysroot, System};
use crate::services::moosefs;
use crate::state::journal::State;
use crate::status::{Overall, Status};

/// What the agent's loop knows about the VIP.
pub struct Master {
    pub address: Ipv4Addr,
    pub follow: Follow,
    /// Listens for another site whose VRRP could take the VIP away from every node of this one.
    pub ear: Ear,
    /// The thread that resumes the metadata server.
    pub resuming: Option<JoinHandle<()>>,
}

impl Master {
    /// Resumes the metadata server if the VIP has arrived, even during a `cias run`, which may take
    /// long. Anything more involved than a start is left to `cias run`.
    pub fn resume(&mut self, root: &Sysroot) {
        let is_busy = self
            .resuming
            .as_ref()
            .is_some_and(|thread| !thread.is_finished());
        if is_busy || !self.follow.resumes {
            return;
        }
        self.follow.resumes = false;

        let root = root.clone();
        let address = self.address;
        self.resuming = Some(std::thread::spawn(move || {
            let runner = cias_platform::programs::runner();
            let system = System::new(root, &runner);
            if let Err(error) = moosefs::resume::resume(&system, || port::has(address)) {
                record_error(&format!("the metadata server does not go on: {error:#}"));
            }
        }));
    }
}

/// Whether the VIP is here, and what is still to be done because it has arrived.
#[derive(Debug, Default)]
pub struct Follow {
    was_here: Option<bool>,
    resumes: bool,
    runs: bool,
}

impl Follow {
    /// Records whether the VIP is on this node now. One that was here when the agent started has
    /// not "arrived".
    pub fn look(&mut self, is_here: bool) {
        let has_arrived = is_here && self.was_here == Some(false);
        self.resumes = is_here && (self.resumes || has_arrived);
        self.runs = is_here && (self.runs || has_arrived);
        self.was_here = Some(is_here);
    }

    pub fn may_run(&self) -> bool {
        self.runs
    }

    /// Whether to start `cias run` again now. The journal decides, so call this only while no run
    /// is active. The journal must be from this `boot`, because the boot's own run comes first.
    pub fn runs(&mut self, journal: &State, boot: Option<&str>) -> bool {
        if !self.runs || boot.is_none() || journal.boot.as_deref() != boot {
            return false;
        }

        let state = Status::of(journal, false).state;
        let needs_retry = matches!(state, Overall::Waiting | Overall::Failed);
        // While a run is unfinished, the question stays open.
        self.runs = !needs_retry && state != Overall::Done;
        needs_retry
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
        for (observations, wanted) in [
            (&[false, true][..], true),
            (&[false, true, true], true),
            (&[true, false, true], true),
            (&[true, true], false),
            (&[false, false], false),
            (&[false, true, false], false),
        ] {
            let mut follow = Follow::default();
            for is_here in observations {
                follow.look(*is_here);
            }
            assert_eq!(follow.resumes, wanted, "{observations:?}");
            assert_eq!(follow.runs(&waits, Some("now")), wanted, "{observations:?}");
            follow.look(observations[observations.len() - 1]);
            assert!(
                !follow.runs(&waits, Some("now")),
                "{observations:?} once more"
            );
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
