//! Takes a failed data disk back if chunks have no other copy.

use std::time::Duration;

use anyhow::Result;
use cias_host::clock;
use cias_state::periodic::TaskNode;

use crate::moosefs::chunks::MetadataClient;
use crate::moosefs::daemon::MfsDaemon;
use crate::moosefs::disk_faults::{self, DiskFault};
use crate::moosefs::rival;

pub(crate) const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Taking a disk back interrupts the node's other disks, and the disk may fail again at once.
const TAKE_BACK_INTERVAL: Duration = Duration::from_hours(1);

/// After a takeover, chunks are missing until their chunkservers have connected.
const RECONNECT_TIME: Duration = Duration::from_secs(30);

/// How long a take-back waits for copying that makes no progress. Guests wait for the missing chunks
/// meanwhile.
const COPY_PATIENCE: Duration = Duration::from_mins(2);

/// The same for copying that does make progress, which can take hours for a whole disk.
const MAX_WAIT_FOR_COPYING: Duration = Duration::from_mins(5);

#[derive(Default)]
pub(crate) struct DiskWatcher {
    faults: Vec<DiskFault>,
    /// A monotonic time.
    taken_back_at: Option<Duration>,
    /// A monotonic time: since then a take-back could have helped.
    needed_since: Option<Duration>,
    /// How many chunks were missing at the last take-back, as long as none of them has returned.
    missing_at_take_back: u64,
    /// The fewest chunks that have waited for their second copy, and the monotonic time since when.
    fewest_awaited: Option<(u64, Duration)>,
}

impl DiskWatcher {
    pub(crate) fn check(&mut self, node: &TaskNode) -> Result<()> {
        let root = node.root;
        self.faults = disk_faults::query(root, node.identity()?.address)?;
        if self.faults.is_empty() && self.missing_at_take_back == 0 {
            self.needed_since = None;
            self.fewest_awaited = None;
            return Ok(());
        }

        let site = node.site()?;

        let counts = MetadataClient::at_vip(root, &site)
            .and_then(|server| Ok((server.chunk_matrix(true)?, server.usage()?)))
            .inspect_err(|error| log::debug!("counting the missing chunks: {error:#}"))
            .ok();
        // The node's other disks may have the only copy of a chunk, and would stop too.
        let has_working_disk = rival::configured_disks(root).len() > self.faults.len();
        let awaited = match &counts {
            Some((chunks, servers)) if has_working_disk => chunks.awaiting_second_copy(servers),
            _ => 0,
        };
        let missing = counts.map(|(chunks, _)| chunks.missing());
        let is_due = self.observe(missing, awaited, clock::monotonic());
        if is_due {
            let missing = self.missing_at_take_back;
            log::warn!("{missing} chunks have no copy, so the failed data disk is tried again");
            // The agent then runs `cias run`, which checks the disk and starts the chunkserver.
            MfsDaemon::Chunkserver.stop(node.system)?;
        }
        Ok(())
    }

    /// Records how many chunks wait for their second copy, and returns whether they are getting it.
    fn observe_copying(&mut self, awaited: u64, now: Duration) -> bool {
        self.fewest_awaited.take_if(|(fewest, _)| awaited < *fewest);
        if awaited == 0 {
            return false;
        }
        let (_, since) = *self.fewest_awaited.get_or_insert((awaited, now));
        now < since + COPY_PATIENCE
    }

    /// Records the number of `missing` chunks if it is known, and returns whether to take the disk
    /// back now. `awaited` chunks may have their only copy on this node's other disks.
    fn observe(&mut self, missing: Option<u64>, awaited: u64, now: Duration) -> bool {
        let is_copying = self.observe_copying(awaited, now);
        if missing.is_some_and(|count| count < self.missing_at_take_back) {
            self.missing_at_take_back = 0;
        }

        // A chunkserver with a disk that hangs cannot stop, and returns by itself.
        let has_failed = !self.faults.is_empty() && self.faults.iter().all(|fault| !fault.hangs);
        let missing = missing.unwrap_or(0);
        if !has_failed || missing <= self.missing_at_take_back {
            self.needed_since = None;
            return false;
        }

        let needed_since = *self.needed_since.get_or_insert(now);
        let is_due = now >= needed_since + RECONNECT_TIME
            && (!is_copying || now >= needed_since + MAX_WAIT_FOR_COPYING)
            && self
                .taken_back_at
                .is_none_or(|last| now >= last + TAKE_BACK_INTERVAL);
        if is_due {
            self.taken_back_at = Some(now);
            self.missing_at_take_back = missing;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each digit of `counts` is the number of missing chunks at one check, and `?` an unknown one.
    /// Returns the checks at which the disk is taken back.
    fn take_backs(hangs: bool, interval: Duration, counts: &str) -> Vec<u32> {
        let mut watcher = DiskWatcher::default();
        watcher.faults.push(DiskFault {
            mount_point: "/data/disk1".into(),
            hangs,
        });

        let mut checks = Vec::new();
        for (check, count) in (0..).zip(counts.chars()) {
            let is_due = watcher.observe(count.to_digit(10).map(u64::from), 0, interval * check);
            checks.extend(is_due.then_some(check));
        }
        checks
    }

    #[test]
    fn a_failed_disk_is_taken_back_only_for_chunks_that_stay_missing_and_once_an_hour() {
        for (hangs, counts, wanted) in [
            (false, "111102222", &[3][..]),
            (false, "0000", &[]),
            (false, "999?9990", &[]),
            (true, "1111", &[]),
        ] {
            assert_eq!(
                take_backs(hangs, DISK_CHECK_INTERVAL, counts),
                wanted,
                "{counts}"
            );
        }
    }

    #[test]
    fn a_take_back_waits_while_other_chunks_are_getting_their_second_copy() {
        for (awaited, wanted) in [
            ([0; 6], 1),
            ([9, 7, 5, 3, 0, 0], 4),
            ([9, 7, 7, 8, 7, 7], 3),
            ([9, 8, 7, 6, 5, 4], 5),
        ] {
            let mut watcher = DiskWatcher::default();
            watcher.faults.push(DiskFault {
                mount_point: "/data/disk1".into(),
                hangs: false,
            });
            let first = (0..).zip(awaited).position(|(minute, awaited)| {
                watcher.observe(Some(1), awaited, Duration::from_mins(minute))
            });
            assert_eq!(first, Some(wanted), "{awaited:?}");
        }
    }

    #[test]
    fn a_take_back_is_repeated_only_if_it_has_helped_or_more_chunks_are_missing() {
        for (counts, wanted) in [
            ("333?333", &[1][..]),
            ("33033", &[1, 4]),
            ("33344", &[1, 4]),
        ] {
            assert_eq!(
                take_backs(false, TAKE_BACK_INTERVAL, counts),
                wanted,
                "{counts}"
            );
        }
    }
}
