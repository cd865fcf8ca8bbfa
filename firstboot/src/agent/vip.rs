//! What happens when the VIP arrives on this node: the metadata server resumes with the data that
//! it left, and a `cias run` that was waiting for the VIP is retried at once. The server also
//! resumes if it ends while the VIP stays.

use std::net::Ipv4Addr;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Result;
use cias_health::status::{NodeStatus, OverallState};
use cias_host::interfaces;
use cias_host::logging::record_error;
use cias_host::system::{Sysroot, System};
use cias_site::Site;
use cias_state::backoff::{Backoff, RepairSchedule};
use cias_state::journal::JournalState;
use cias_storage::moosefs;

use super::vrrp::VrrpListener;

/// What the agent's loop knows about the VIP.
pub(crate) struct VipState {
    pub(crate) address: Ipv4Addr,
    pub(crate) arrival: VipArrival,
    restarts: RepairSchedule<()>,
    /// Listens for another site whose VRRP could take the VIP away from every node of this one.
    pub(crate) vrrp_listener: VrrpListener,
    /// The thread that resumes the metadata server.
    resuming: Option<JoinHandle<()>>,
}

impl VipState {
    pub(crate) fn start(site: &Site) -> Result<Self> {
        Ok(Self {
            address: site.network.vip,
            arrival: VipArrival::default(),
            restarts: restart_schedule(),
            vrrp_listener: VrrpListener::start(site)?,
            resuming: None,
        })
    }

    /// Resumes the metadata server if the VIP has arrived, or if the mount has been without it for a
    /// while. This must not wait for a `cias run` or the supervisor: either may hang on the mount.
    pub(crate) fn resume_metadata_server(&mut self, root: &Sysroot, now: Duration) {
        let is_busy = self
            .resuming
            .as_ref()
            .is_some_and(|thread| !thread.is_finished());
        if is_busy {
            return;
        }

        let is_down =
            self.arrival.was_here == Some(true) && moosefs::resume::is_mount_without_server(root);
        let is_overdue = self.restarts.due(is_down.then_some(()), now).is_some();
        if !is_overdue && !self.arrival.resume_pending {
            return;
        }
        self.arrival.resume_pending = false;

        let root = root.clone();
        let address = self.address;
        self.resuming = Some(std::thread::spawn(move || {
            let runner = cias_platform::programs::runner();
            let system = System::new(root, &runner);
            if let Err(error) = moosefs::resume::resume_metadata_server(&system, || {
                interfaces::has_address(address)
            }) {
                record_error(&format!("the metadata server does not go on: {error:#}"));
            }
        }));
    }
}

/// Paces the restarts of a metadata server that is down. The first delay leaves the supervisor time
/// to repair it in the usual way.
fn restart_schedule() -> RepairSchedule<()> {
    let backoff = Backoff::new(Duration::from_mins(1), Duration::from_mins(10));
    RepairSchedule::new(|()| Duration::from_secs(30), backoff)
}

/// Whether the VIP is here, and what is still to be done because it has arrived.
#[derive(Debug, Default)]
pub(crate) struct VipArrival {
    was_here: Option<bool>,
    resume_pending: bool,
    run_pending: bool,
}

impl VipArrival {
    /// Records whether the VIP is on this node now. One that was here when the agent started has
    /// not "arrived".
    pub(crate) fn observe(&mut self, is_here: bool) {
        let has_arrived = is_here && self.was_here == Some(false);
        self.resume_pending = is_here && (self.resume_pending || has_arrived);
        self.run_pending = is_here && (self.run_pending || has_arrived);
        self.was_here = Some(is_here);
    }

    pub(crate) fn is_run_pending(&self) -> bool {
        self.run_pending
    }

    /// Whether to start `cias run` again now. The journal decides, so call this only while no run
    /// is active. The journal must be from this `boot`, because the boot's own run comes first.
    pub(crate) fn take_pending_run(&mut self, journal: &JournalState, boot: Option<&str>) -> bool {
        if !self.run_pending || boot.is_none() || journal.boot_id.as_deref() != boot {
            return false;
        }

        let state = NodeStatus::from_journal(journal, false).state;
        let needs_retry = matches!(state, OverallState::Waiting | OverallState::Failed);
        // While a run is unfinished, the question stays open.
        self.run_pending = !needs_retry && state != OverallState::Done;
        needs_retry
    }
}

#[cfg(test)]
mod tests {
    use cias_state::journal::{IDENTITY_STAGE, PROVISION_STAGE, WorkProgress};

    use super::*;

    fn journal(progress: WorkProgress, boot: &str) -> JournalState {
        let mut state = JournalState {
            boot_id: Some(boot.to_owned()),
            ..JournalState::default()
        };
        state.stage_mut(IDENTITY_STAGE).progress = WorkProgress::Done;
        state.stage_mut(PROVISION_STAGE).progress = progress;
        state
    }

    #[test]
    fn a_server_that_stays_down_is_restarted_after_growing_delays() {
        let mut schedule = restart_schedule();
        let restarts: Vec<u64> = (0..300)
            .filter(|second| {
                let outage = (*second != 249).then_some(());
                schedule.due(outage, Duration::from_secs(*second)).is_some()
            })
            .collect();
        assert_eq!(restarts, [30, 90, 210, 280]);
    }

    #[test]
    fn a_waiting_run_is_retried_once_when_the_vip_arrives() {
        let waits = journal(WorkProgress::Waiting, "now");
        for (observations, wanted) in [
            (&[false, true][..], true),
            (&[false, true, true], true),
            (&[true, false, true], true),
            (&[true, true], false),
            (&[false, false], false),
            (&[false, true, false], false),
        ] {
            let mut arrival = VipArrival::default();
            for is_here in observations {
                arrival.observe(*is_here);
            }
            assert_eq!(arrival.resume_pending, wanted, "{observations:?}");
            assert_eq!(
                arrival.take_pending_run(&waits, Some("now")),
                wanted,
                "{observations:?}"
            );
            arrival.observe(observations[observations.len() - 1]);
            assert!(
                !arrival.take_pending_run(&waits, Some("now")),
                "{observations:?} once more"
            );
        }
    }

    #[test]
    fn what_a_boot_does_anyway_comes_first() {
        for (progress, boot, wanted, is_kept) in [
            (WorkProgress::Waiting, "now", true, false),
            (WorkProgress::Failed, "now", true, false),
            (WorkProgress::Done, "now", false, false),
            (WorkProgress::Warning, "now", false, false),
            (WorkProgress::Pending, "now", false, true),
            (WorkProgress::Working, "now", false, true),
            (WorkProgress::Waiting, "before", false, true),
            (WorkProgress::Done, "before", false, true),
        ] {
            let mut arrival = VipArrival::default();
            arrival.observe(false);
            arrival.observe(true);
            assert_eq!(
                arrival.take_pending_run(&journal(progress, boot), Some("now")),
                wanted,
                "{progress:?} {boot}"
            );
            assert_eq!(arrival.is_run_pending(), is_kept, "{progress:?} {boot}");
        }
        let mut arrival = VipArrival::default();
        arrival.observe(false);
        arrival.observe(true);
        assert!(!arrival.take_pending_run(&JournalState::default(), None));
    }
}
