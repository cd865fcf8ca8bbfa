//! Names the files, and their guests, that have chunks without a valid copy.

use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use anyhow::Result;
use cias_cluster::peers::ClusterPeer;
use cias_host::system::{Sysroot, System};
use cias_host::{logging, mounts, quote, text};
use cias_platform::programs::quiet_runner;
use cias_platform::storage::MOOSEFS_MOUNT_POINT;
use cias_status_page::format::count_of;
use cias_status_page::problem::{FindingKind, Problem};
use cias_status_page::promises::PromiseState;
use cias_storage::moosefs::file_health::{self, FileSearch};
use cias_storage::moosefs::file_users;

use super::ProbedNode;

pub const MISSING_CHUNKS_PROBLEM: &str = "missing-chunks";

const MAX_NAMED_FILES: usize = 20;

/// Why missing chunks may still turn up, if they may.
pub(super) fn excuse(disconnected: &[ClusterPeer], is_counting: bool) -> Option<String> {
    let names: Vec<&str> = disconnected.iter().map(|peer| peer.name.as_str()).collect();
    if names.is_empty() {
        return is_counting.then(|| "a chunkserver is still reporting its chunks".to_owned());
    }
    Some(format!("they may return with {}", names.join(" or ")))
}

/// The findings for `missing` chunks. Without an [`excuse`], their files count as damaged.
pub(super) fn findings(
    system: &System,
    node: &ProbedNode,
    missing: u64,
    excuse: Option<&str>,
) -> Vec<Problem> {
    let timeout = node.pace.response_timeout();
    let root = &system.root;
    // A thread that hangs in the mount would keep the collector from ending.
    let files = if mounts::is_responsive(system, MOOSEFS_MOUNT_POINT, timeout / 2) {
        affected_files(root, timeout * 3 / 4)
    } else {
        Vec::new()
    };
    let guests = file_users::readable_guests(root, timeout / 4);

    let state = match excuse {
        Some(_) => PromiseState::Warning,
        None => PromiseState::Failed,
    };
    let finding = |id: &str, message: String| {
        Problem::of_kind(FindingKind::Chunks, id, message).with_state(state)
    };

    let mut findings = Vec::new();
    for (file, count) in &files {
        let label = file_users::file_label(file, &guests);
        let id = format!("{MISSING_CHUNKS_PROBLEM}:{}", text::line(file));
        findings.push(if let Some(excuse) = excuse {
            let message = format!("{label} waits for {count} of its chunks: {excuse}");
            finding(&id, message)
        } else {
            let message = format!(
                "{label} is damaged: there is no valid copy of {count} of its chunks, and whatever uses those hangs"
            );
            finding(&id, message).with_command(format!("cias repair {}", quote::argument(file)))
        });
    }

    let unnamed = missing.saturating_sub(files.iter().map(|(_, count)| count).sum());
    if unnamed > 0 {
        let message = format!(
            "files in the trash, or files that are not named here, have {} without a valid copy: {}",
            count_of(unnamed, "chunk"),
            excuse.unwrap_or("`cias repair --dry-run` searches without a limit")
        );
        findings.push(finding(MISSING_CHUNKS_PROBLEM, message));
    }
    findings
}

/// The files that are found in time, each with its number of missing chunks. The search has a
/// thread of its own, because the mount may hang.
fn affected_files(root: &Sysroot, timeout: Duration) -> Vec<(String, u64)> {
    let deadline = Instant::now() + timeout;
    let (sender, receiver) = channel();
    let root = root.clone();
    std::thread::spawn(move || -> Result<()> {
        let _muted = logging::mute();
        let runner = quiet_runner();
        let system = System::new(root.clone(), &runner);
        let mut search = FileSearch::new(&root, &[]);
        while let Some(batch) = search.next_batch()? {
            // Sending fails once the doctor has stopped listening.
            sender.send(file_health::count_missing(&system, &batch, timeout)?)?;
        }
        Ok(())
    });

    let mut files = Vec::new();
    while files.len() < MAX_NAMED_FILES
        && let Some(left) = deadline.checked_duration_since(Instant::now())
        && let Ok(found) = receiver.recv_timeout(left)
    {
        files.extend(found);
    }
    files.sort();
    files.truncate(MAX_NAMED_FILES);
    files
}
