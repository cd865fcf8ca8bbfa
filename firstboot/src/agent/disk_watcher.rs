//! Mails at once when the chunkserver takes a data disk out of service, and takes a failed disk
//! back if chunks have no other copy.

use std::time::Duration;

use anyhow::Result;
use cias_host::clock;
use cias_host::system::{Sysroot, System};
use cias_platform::programs::quiet_runner;
use cias_site::Site;

use crate::notify::{self, Event, event::EventKind};
use crate::services::moosefs::chunks::MetadataClient;
use crate::services::moosefs::daemon::MfsDaemon;
use crate::services::moosefs::disk_faults::{self, DiskFault};
use crate::state::journal;

pub(super) const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Taking a disk back interrupts the node's other disks, and the disk may fail again at once.
const TAKE_BACK_INTERVAL: Duration = Duration::from_hours(1);

#[derive(Default)]
pub(super) struct DiskWatcher {
    faults: Vec<DiskFault>,
    /// A monotonic time.
    taken_back_at: Option<Duration>,
}

impl DiskWatcher {
    pub(super) fn check(&mut self, root: &Sysroot) -> Result<()> {
        let faults = disk_faults::query(root, journal::read_identity(root)?.address)?;
        if faults.is_empty() {
            self.faults.clear();
            return Ok(());
        }

        let runner = quiet_runner();
        let system = System::new(root.clone(), &runner);
        let site = cias_site::installed::load(root)?;
        for fault in faults.iter().filter(|fault| !self.faults.contains(fault)) {
            send_mail(&system, &site, fault);
        }
        self.faults = faults;

        let missing = MetadataClient::at_vip(root, &site)?
            .chunk_matrix(true)?
            .missing();
        let now = clock::monotonic();
        if self.should_take_back(missing, now) {
            log::warn!("{missing} chunks have no copy, so the failed data disk is tried again");
            self.taken_back_at = Some(now);
            // The agent then runs `cias run`, which checks the disk and starts the chunkserver.
            MfsDaemon::Chunkserver.stop(&system)?;
        }
        Ok(())
    }

    /// A chunkserver with a disk that hangs cannot stop, and returns by itself.
    fn should_take_back(&self, missing_chunks: u64, now: Duration) -> bool {
        missing_chunks > 0
            && self.faults.iter().all(|fault| !fault.hangs)
            && self
                .taken_back_at
                .is_none_or(|last| now >= last + TAKE_BACK_INTERVAL)
    }
}

fn send_mail(system: &System, site: &Site, fault: &DiskFault) {
    log::warn!("{}", fault.describe());
    let verb = if fault.hangs { "hangs" } else { "has failed" };
    let event = Event::report(
        EventKind::Findings,
        site,
        &notify::local_node(&system.root),
        &format!("the data disk {} {verb}", fault.mount_point),
        &format!("on that node, run `{}`", fault.remedy(&system.root)),
        &[fault.describe()],
    );
    notify::send_event_rate_limited(system, site, event);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_disk_is_taken_back_only_for_missing_chunks_and_once_an_hour() {
        for (hangs, missing, last_minute, wanted) in [
            (false, 1, None, true),
            (false, 0, None, false),
            (true, 1, None, false),
            (false, 1, Some(41), false),
            (false, 1, Some(40), true),
        ] {
            let watcher = DiskWatcher {
                faults: vec![DiskFault {
                    mount_point: "/data/disk1".into(),
                    hangs,
                }],
                taken_back_at: last_minute.map(Duration::from_mins),
            };
            let found = watcher.should_take_back(missing, Duration::from_mins(100));
            assert_eq!(found, wanted, "{hangs} {missing} {last_minute:?}");
        }
    }
}
