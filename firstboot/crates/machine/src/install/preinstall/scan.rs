//! Waits until the kernel has found all disks: it scans in the background, and a disk that spins up has no
//! block device yet.

use std::time::Duration;

use anyhow::Result;

use super::clear;
use crate::facts::disks::Source;
use cias_host::outcome::Class;
use cias_host::runner::Command;
use cias_host::system::System;

/// The kernel gives a disk 100 s to spin up.
const LIMIT: Duration = Duration::from_mins(2);

const PAUSE: Duration = Duration::from_millis(500);

/// Waits for the kernel's scan, then at most [`LIMIT`] for disks that have no block device yet, and
/// returns those that still have none. Does not wait for the disks in `known_late`, and stops once
/// `is_enough` says that no late disk matters.
pub(super) fn wait(
    system: &System,
    source: &Source,
    known_late: &[String],
    is_enough: impl Fn() -> Result<bool>,
) -> Result<Vec<String>> {
    // Loading this module returns when the scan has ended. It is removed again so that the next call
    // waits too. Later kernels lack it; there, disks that are still being probed show up below.
    for options in [&["-q"][..], &["-q", "-r"]] {
        let call = Command::new("modprobe")
            .args(options.iter().copied())
            .arg("scsi_wait_scan")
            .limit(LIMIT);
        match system.runner.output(&call) {
            Err(error) if Class::of(&error) == Class::Interrupted => return Err(error),
            Err(error) => log::debug!("not waiting for the SCSI scan: {error:#}"),
            Ok(_) => {}
        }
    }

    // A disk counts as late only once its driver is loaded, which udev does.
    clear::settle(system)?;
    let mut late = source.late()?;
    let mut has_changed = true;
    for round in 0..LIMIT.as_millis() / PAUSE.as_millis() {
        if late.iter().all(|disk| known_late.contains(disk)) || (has_changed && is_enough()?) {
            break;
        }
        if round == 0 {
            log::info!("waiting for {}, which may still spin up", late.join(", "));
        }

        system.runner.sleep(PAUSE)?;
        let now = source.late()?;
        has_changed = now != late;
        late = now;
        if has_changed {
            clear::settle(system)?;
        }
    }

    // udev reports serial numbers only for disks that it has finished with.
    clear::settle(system)?;
    Ok(late)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cias_host::system::Sysroot;
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;

    #[test]
    fn it_is_waited_once_for_a_disk_that_never_comes() {
        let tree = Tree::from_text(
            "sys/bus/scsi/devices/0:0:0:0/type = 0\nsys/bus/scsi/devices/0:0:0:0/driver/\nsys/block/\n",
        );
        let late = vec!["0:0:0:0".to_owned()];
        for (known, is_enough, waited) in [
            (&[][..], false, LIMIT),
            (&late, false, Duration::ZERO),
            (&[], true, Duration::ZERO),
        ] {
            let runner = Fake::default();
            let system = System::new(Sysroot::new(tree.path()), &runner);
            let source = Source::machine(&runner).below(&system.root);
            assert_eq!(
                wait(&system, &source, known, || Ok(is_enough)).unwrap(),
                late
            );
            assert_eq!(runner.rested(), waited, "{known:?}, {is_enough}");
        }
    }
}
