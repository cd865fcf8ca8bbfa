//! Probes whether the storage of a frozen guest answers again. A guest that is thawed earlier would
//! run into its own I/O timeouts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::host::clock;
use crate::host::runner::{Command, Runner};
use crate::host::system::Sysroot;
use crate::master::guard::view::View;
use crate::master::guests::processes;
use crate::master::steward::{Steward, locked};

/// How long a read may hang before it is retried. A hanging read may be unkillable, so attempts
/// must not pile up.
const READ_TIMEOUT: Duration = Duration::from_mins(10);

/// One probe for each frozen guest, so that a storage that hangs does not delay the guests on the
/// others.
#[derive(Default)]
pub(super) struct Probes(BTreeMap<u32, JoinHandle<()>>);

impl Probes {
    /// Starts a probe for each guest that is still frozen although the node has its lease back.
    pub fn keep(&mut self, manager: &Arc<Steward>, view: &View) -> Result<()> {
        self.0.retain(|_, probe| !probe.is_finished());
        let guests = &view.guests;
        if !guests.pulse.has_life {
            return Ok(());
        }

        for id in guests.frozen.iter().copied() {
            let manager = manager.clone();
            self.0
                .entry(id)
                .or_insert_with(|| std::thread::spawn(move || probe(&manager, id)));
        }

        let reason = if guests.frozen.is_empty() {
            None
        } else {
            Some("their storage does not answer yet".to_owned())
        };
        if locked(&manager.report).stays_frozen == reason {
            return Ok(());
        }
        manager.tell(|report| report.stays_frozen = reason)
    }
}

fn probe(manager: &Steward, id: u32) {
    let root = &manager.node.root;
    let started_at = clock::monotonic();
    let Some(process) = processes::running(root).remove(&id) else {
        return;
    };

    let files = processes::mounted_files(root, process);
    if files.iter().all(|file| read_first_byte(root, file).is_ok()) {
        // If the report cannot be written, the next probe tries again.
        let _ = manager.tell(|report| {
            report.hosted.storage_answered.insert(id, started_at);
        });
    }
}

/// A mount completes its pending writes to a file before it reads from it, so this also shows that
/// they have arrived.
fn read_first_byte(root: &Sysroot, file: &str) -> Result<()> {
    let read = Command::new("od")
        .args(["-N", "1"])
        .arg(root.path(file).display().to_string());
    let output = cias_platform::programs::quiet_runner().output(&read.limit(READ_TIMEOUT))?;

    // "No such file" is an answer, too.
    ensure!(
        output.code == 0 || output.stderr.contains("No such file"),
        "{file} cannot be read"
    );
    Ok(())
}
