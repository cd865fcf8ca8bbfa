//! Probes whether the storage of a frozen guest answers again. A guest that is thawed earlier would
//! run into its own I/O timeouts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Result, ensure};
use cias_cluster::voting::view::ElectorView;
use cias_host::clock;
use cias_host::runner::{Command, Runner};
use cias_host::system::Sysroot;

use crate::failover_context::{FailoverContext, lock};
use crate::local::processes;

/// How long a read may hang before it is retried. A hanging read may be unkillable, so attempts
/// must not pile up.
const READ_TIMEOUT: Duration = Duration::from_mins(10);

/// One probe for each frozen guest, so that a storage that hangs does not delay the guests on the
/// others.
#[derive(Default)]
pub(crate) struct StorageProbes(BTreeMap<u32, JoinHandle<()>>);

impl StorageProbes {
    /// Starts a probe for each guest that is still frozen although the node has its lease back.
    pub(crate) fn poll(
        &mut self,
        context: &Arc<FailoverContext>,
        view: &ElectorView,
    ) -> Result<()> {
        self.0.retain(|_, probe| !probe.is_finished());
        let fencing = &view.fencing;
        if !fencing.heartbeat.has_lease {
            return Ok(());
        }

        for id in fencing.frozen.iter().copied() {
            let context = context.clone();
            self.0
                .entry(id)
                .or_insert_with(|| std::thread::spawn(move || probe_storage(&context, id)));
        }

        let reason = if fencing.frozen.is_empty() {
            None
        } else {
            Some("their storage does not answer yet".to_owned())
        };
        if lock(&context.report).stays_frozen == reason {
            return Ok(());
        }
        context.update_report(|report| report.stays_frozen = reason)
    }
}

fn probe_storage(context: &FailoverContext, id: u32) {
    let root = &context.node.root;
    let started_at = clock::monotonic();
    let Some(process) = processes::running(root).remove(&id) else {
        return;
    };

    let files = processes::mounted_files(root, process);
    if files.iter().all(|file| read_first_byte(root, file).is_ok()) {
        // If the report cannot be written, the next probe tries again.
        let _ = context.update_report(|report| {
            report.hosted.storage_answered.insert(id, started_at);
        });
    }
}

/// A mount completes its pending writes to a file before a read without `O_DIRECT`, so this also
/// shows that they have arrived.
fn read_first_byte(root: &Sysroot, file: &str) -> Result<()> {
    let read = Command::new("od")
        .args(["-N", "1"])
        .arg(root.path(file).display().to_string());
    let output = cias_platform::programs::quiet_runner().output(&read.timeout(READ_TIMEOUT))?;

    // "No such file" is an answer, too.
    ensure!(
        output.code == 0 || output.stderr.contains("No such file"),
        "{file} cannot be read"
    );
    Ok(())
}
