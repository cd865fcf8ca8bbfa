//! Keeps refreshing the verdict on whether this node may hold the VIP, which keepalived's health
//! script reads, and repairs a keepalived that does not bring the VIP up. Both run next to the
//! agent's loop, and even if that cannot start, which is no reason for a Master to lose its
//! addresses.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use anyhow::Result;
use cias_host::logging::record_if_failed;
use cias_host::system::{Sysroot, System};
use cias_master::keepalived_repair::{self, KeepalivedFault};
use cias_master::role;
use cias_state::backoff::{Backoff, RepairSchedule};
use cias_state::repeated_error::RepeatedError;

const VIP_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Starts both threads, which run until their senders are dropped. They are separate because a
/// repair may take minutes, longer than a verdict is valid.
pub(crate) fn start(root: &Sysroot, time_scale: u32) -> [Sender<()>; 2] {
    [
        start_verdict_refresher(root.clone(), time_scale),
        start_keepalived_repairer(root.clone(), time_scale),
    ]
}

fn start_verdict_refresher(root: Sysroot, time_scale: u32) -> Sender<()> {
    let mut verdicts = RepeatedError::default();
    repeat(time_scale, move || {
        log_verdict(&mut verdicts, role::refresh(&root));
    })
}

fn start_keepalived_repairer(root: Sysroot, time_scale: u32) -> Sender<()> {
    let started = Instant::now();
    let mut schedule = repair_schedule();
    repeat(time_scale, move || {
        let expects_vip = role::expects_addresses(&root);
        let observed = keepalived_repair::detect_fault(&root, expects_vip);
        let Some(fault) = schedule.due(observed, started.elapsed() * time_scale) else {
            return;
        };

        let runner = cias_platform::programs::runner();
        let system = System::new(root.clone(), &runner);
        record_if_failed(keepalived_repair::repair(&system, fault, expects_vip));
    })
}

/// Repeats `work` until the returned sender is dropped.
fn repeat(time_scale: u32, mut work: impl FnMut() + Send + 'static) -> Sender<()> {
    let (stop_sender, stop_receiver) = channel();
    std::thread::spawn(move || {
        loop {
            work();
            if stop_receiver.recv_timeout(VIP_CHECK_INTERVAL / time_scale)
                != Err(RecvTimeoutError::Timeout)
            {
                return;
            }
        }
    });
    stop_sender
}

/// Logs a verdict only if its gist differs from that of the `last` one.
fn log_verdict(last: &mut RepeatedError, verdict: Result<()>) {
    let message = match verdict {
        Ok(()) => "this node may have the Master's addresses".to_owned(),
        Err(error) => format!("this node may not have the Master's addresses: {error:#}"),
    };
    if last.is_new(&cias_notify::deduplication_key(&message)) {
        log::debug!("{message}");
    }
}

fn repair_schedule() -> RepairSchedule<KeepalivedFault> {
    RepairSchedule::new(KeepalivedFault::grace_period, Backoff::default())
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::OpenOptionsExt;

    use cias_host::testing::Tree;
    use cias_host::wait::Wait;
    use cias_master::keepalived::conf;
    use cias_master::verdict::{self, MasterVerdict};
    use nix::fcntl::OFlag;
    use nix::sys::stat::Mode;
    use nix::unistd::mkfifo;

    use super::*;

    #[test]
    fn the_verdict_stays_fresh_while_the_repairer_is_blocked() {
        let tree = Tree::from_text("/etc/keepalived/\n/run/cias/\n");
        let root = tree.root();
        // Reading this pipe blocks until it has a writer.
        let pipe = root.path(conf::KEEPALIVED_CONF);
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
        let _ = std::fs::remove_file(root.path(verdict::VERDICT_FILE));
        let is_new = || {
            Ok(matches!(
                verdict::read(&root),
                Ok(Some(MasterVerdict::Denied(_)))
            ))
        };
        assert!(
            wait().until(is_new).unwrap(),
            "the verdict is not refreshed any more"
        );
        drop((stop_senders, writer));
    }

    #[test]
    fn a_verdict_is_logged_only_when_it_changes() {
        let log = cias_host::testing::CapturedLog::start();
        let mut verdicts = RepeatedError::default();
        for reason in [
            Some("no quorum, 1 of 3"),
            Some("no quorum, 2 of 3"),
            None,
            None,
            Some("stopped"),
        ] {
            let found = reason.map_or(Ok(()), |reason| Err(anyhow::anyhow!(reason)));
            log_verdict(&mut verdicts, found);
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
    fn a_fault_is_repaired_once_it_has_lasted_and_again_after_growing_delays() {
        let missing = Some(KeepalivedFault::AddressesMissing);
        let crashed = Some(KeepalivedFault::Crashed);
        let mut schedule = repair_schedule();
        let mut at = |seconds, fault| schedule.due(fault, Duration::from_secs(seconds));
        for (seconds, fault, wanted) in [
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
            assert_eq!(at(seconds, fault), wanted, "{seconds} s");
        }
    }
}
