//! `cias watch scrub`: the Master compares the copies of all files, a part in each run
//! (docs/dev/health.md#the-scrub). It only records what it finds, and takes no operation's lock.

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::system::{Sysroot, System};
use cias_host::{clock, logging, text};
use cias_platform::cluster::liveness;
use cias_status_page::format::count_of;
use cias_storage::moosefs::file_health::{self, FileChunk, FileSearch};
use cias_storage::moosefs::scrub_record::{COPIES_DIFFERED, DifferingCopies, ScrubRecord};
use cias_storage::moosefs::{detect, mount_point, old_mount, protocol};

use super::compare::{Reading, differs_in, lasting_differences};
use crate::common::local_node::LocalNode;
use crate::common::report::OperationReport;

/// The pause before each file and each chunk, which bounds the load.
const STEP_PAUSE: Duration = Duration::from_millis(50);

/// After so many chunks, a run ends with its file. `mfsfileinfo` lists only whole files, at a request
/// for each chunk, so a run that ended inside a file would make the next one repeat all those.
const CHUNKS_PER_RUN: u64 = 1200;

/// The position is saved after so many chunks, which take about a minute.
const CHUNKS_PER_SAVE: u64 = 1200;

const PAUSE_BETWEEN_PASSES: Duration = Duration::from_hours(24);

/// A write reaches the copies one after the other, and a chain that stalls is given up after 5 s.
/// So a difference counts only if so many readings, [`READING_PAUSE`] apart, all show it.
const READINGS: usize = 11;
const READING_PAUSE: Duration = Duration::from_secs(1);

/// These bound the known differences, and so the time that each run spends on them.
const MAX_FILES: usize = 20;
const MAX_CHUNKS_PER_FILE: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Equal,
    Different,
    /// Fewer than two copies can be read, or a block that differs is being written.
    Undecided,
}

/// What the scrub asks of `MooseFS`.
trait Storage {
    /// Empty if the file is gone.
    fn chunks_of(&self, file: &str) -> Result<Vec<FileChunk>>;

    fn compare(&self, chunk: &FileChunk) -> Result<Verdict>;
}

/// Runs once, as if it were so much `later`.
pub(crate) fn run(
    local_node: &LocalNode,
    later: Duration,
    may_record: bool,
) -> Result<OperationReport> {
    let root = local_node.root;
    if let Some(reason) = obstacle(local_node)? {
        return Ok(OperationReport::from_steps([reason]));
    }

    let mut saved = ScrubRecord::read(root)?;
    let mut record = saved.clone();
    let mut interruption = None;
    let mut save = |record: &mut ScrubRecord| {
        // Without the mount all files seem gone, and without a chunkserver its copies do. So a run
        // that has met an obstacle saves nothing more.
        if interruption.is_none() {
            interruption = obstacle(local_node)?;
        }
        if interruption.is_none() && may_record {
            ScrubRecord::update(root, |stored| {
                record.forget_resolved(&saved, stored);
                stored.clone_from(record);
            })?;
            saved.clone_from(record);
        }
        Ok(interruption)
    };

    let failed_runs = std::mem::take(&mut record.failed_runs);
    record.last_error.clear();
    let result = {
        let _muted = logging::mute();
        let storage = local_node.system;
        compare_known_again(&mut record, root, storage)
            .and_then(|()| advance(&mut record, root, storage, later, &mut save))
    };
    if let Err(error) = &result {
        record.failed_runs = failed_runs + 1;
        record.last_error = text::line(&format!("{error:#}"));
    }
    if let Some(reason) = save(&mut record)? {
        return Ok(OperationReport::from_steps([reason]));
    }

    let mut steps = vec![result?];
    let differing = record.differences.keys();
    steps.extend(differing.map(|file| format!("the copies of {file} differ")));
    let vanished = record.vanished.keys();
    steps.extend(vanished.map(|file| format!("{file} {COPIES_DIFFERED}")));
    Ok(OperationReport::from_steps(steps))
}

/// Why this node cannot scrub now.
fn obstacle(local_node: &LocalNode) -> Result<Option<&'static str>> {
    let root = local_node.root;
    if !local_node.is_master()? {
        return Ok(Some("the Master scrubs for all nodes"));
    }
    // To an unpatched chunkserver, a request for checksums counts as a test of the chunk for decay.
    if !detect::installed_dialect(root)?.is_some_and(|dialect| dialect.is_durable) {
        return Ok(Some("only the MooseFS of CIAS is scrubbed"));
    }
    // In an unpatched mount, even a `stat` can race with the writes to a growing image.
    if !mount_point::is_moosefs_mounted(root) || !old_mount::is_patched(root) {
        return Ok(Some("the scrub waits for a mount of this release"));
    }
    if !liveness::is_writable(root) {
        return Ok(Some("the scrub waits for quorum"));
    }

    let server = local_node.metadata_server()?;
    let are_connected = server
        .usage()
        .is_ok_and(|servers| servers.iter().all(|it| it.is_connected));
    let is_complete = are_connected && matches!(server.is_counting_chunks(), Ok(false));
    Ok((!is_complete).then_some("the scrub waits for all chunkservers"))
}

/// Forgets the files that are gone, and notes which of the known differences have vanished.
fn compare_known_again(
    record: &mut ScrubRecord,
    root: &Sysroot,
    storage: &impl Storage,
) -> Result<()> {
    let known = record.clone();
    for file in known.differences.keys().chain(known.vanished.keys()) {
        if file_length(root, file)?.is_none() {
            record.differences.remove(file);
            record.vanished.remove(file);
        }
    }

    for (file, differences) in record.differences.clone() {
        // To list a file is expensive, and needless while the copies differ where they were.
        let still_differs = |(&index, copies): (&u64, &DifferingCopies)| {
            let chunk = FileChunk {
                file: file.clone(),
                index,
                id: copies.id,
                version: copies.version,
                valid_on: copies.valid_on.clone(),
                ..FileChunk::default()
            };
            matches!(storage.compare(&chunk), Ok(Verdict::Different))
        };
        if differences.iter().all(still_differs) {
            continue;
        }

        let chunks = storage.chunks_of(&file)?;
        for index in differences.into_keys() {
            let Some(chunk) = chunks.iter().find(|chunk| chunk.index == index) else {
                record_vanished(record, &file, index);
                continue;
            };
            match storage.compare(chunk)? {
                Verdict::Equal => record_vanished(record, &file, index),
                Verdict::Different => record_difference(record, chunk),
                Verdict::Undecided => {}
            }
        }
    }
    Ok(())
}

fn record_difference(record: &mut ScrubRecord, chunk: &FileChunk) {
    let copies = DifferingCopies {
        id: chunk.id,
        version: chunk.version,
        valid_on: chunk.valid_on.clone(),
    };
    let chunks = record.differences.entry(chunk.file.clone()).or_default();
    chunks.insert(chunk.index, copies);
}

fn record_vanished(record: &mut ScrubRecord, file: &str, index: u64) {
    record.forget(file, index);
    let indexes = record.vanished.entry(file.to_owned()).or_default();
    indexes.insert(index);
}

/// Compares the next files if a pass is due, and says how far it has come. `save` stores the record,
/// or says why the run has to end.
fn advance(
    record: &mut ScrubRecord,
    root: &Sysroot,
    storage: &impl Storage,
    later: Duration,
    mut save: impl FnMut(&mut ScrubRecord) -> Result<Option<&'static str>>,
) -> Result<String> {
    // A clock that was set back must not postpone the pass.
    let rest = (clock::unix_now() + later.as_secs()).abs_diff(record.ended_at);
    if record.next.is_none() && rest < PAUSE_BETWEEN_PASSES.as_secs() {
        return Ok("the last pass ended less than a day ago".to_owned());
    }

    let (first_file, first_index) = record.next.clone().unwrap_or_default();
    let mut search = FileSearch::in_order_from(root, &first_file);
    let mut count: u64 = 0;
    while let Some(batch) = search.next_batch()? {
        for file in batch {
            let start = if file == first_file { first_index } else { 0 };
            record.next = Some((file.clone(), start));
            if count >= CHUNKS_PER_RUN {
                return Ok(format!("the pass goes on in {file} after {count} chunks"));
            }

            let chunks = storage.chunks_of(&file)?;
            for chunk in chunks.iter().filter(|chunk| chunk.index >= start) {
                if is_replaced(record, chunk) {
                    record_vanished(record, &file, chunk.index);
                }
                let differs =
                    could_record(record, chunk) && storage.compare(chunk)? == Verdict::Different;
                if differs {
                    record_difference(record, chunk);
                }
                record.next = Some((file.clone(), chunk.index + 1));
                count += 1;

                if differs || count.is_multiple_of(CHUNKS_PER_SAVE) {
                    let interruption = save(record)?;
                    if let Some(reason) = interruption {
                        return Ok(reason.to_owned());
                    }
                }
            }
        }
    }

    record.next = None;
    record.ended_at = clock::unix_now();
    Ok(format!("the pass ends after {}", count_of(count, "chunk")))
}

/// A restored file has new chunks, while the recorded ones go on differing in the trash.
fn is_replaced(record: &ScrubRecord, chunk: &FileChunk) -> bool {
    let known = record.differences.get(&chunk.file);
    let copies = known.and_then(|chunks| chunks.get(&chunk.index));
    copies.is_some_and(|copies| copies.id != chunk.id)
}

/// Whether a difference in `chunk` would be new, and within the record's limits.
fn could_record(record: &ScrubRecord, chunk: &FileChunk) -> bool {
    match record.differences.get(&chunk.file) {
        Some(chunks) => chunks.len() < MAX_CHUNKS_PER_FILE && !chunks.contains_key(&chunk.index),
        None => record.differences.len() < MAX_FILES,
    }
}

/// `None` while another reading may decide more.
fn verdict(readings: &[Reading<u32>], used_blocks: usize) -> Option<Verdict> {
    let was_never_equal = |block| readings.iter().all(|reading| differs_in(reading, block));
    if !(0..used_blocks).any(was_never_equal) {
        Some(Verdict::Equal)
    } else if readings.len() < READINGS {
        None
    } else if lasting_differences(readings, used_blocks).is_empty() {
        Some(Verdict::Undecided)
    } else {
        Some(Verdict::Different)
    }
}

/// The length of a regular file. `None` if there is none at `path` any more.
fn file_length(root: &Sysroot, path: &str) -> Result<Option<u64>> {
    match root.path(path).symlink_metadata() {
        Ok(metadata) => Ok(metadata.is_file().then_some(metadata.len())),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(error) => Err(error).with_context(|| format!("reading {path}")),
    }
}

impl Storage for System<'_> {
    fn chunks_of(&self, file: &str) -> Result<Vec<FileChunk>> {
        self.runner.sleep(STEP_PAUSE)?;
        if file_length(&self.root, file)?.is_none() {
            return Ok(Vec::new());
        }
        file_health::list_chunks(self, &[file.to_owned()], false)
    }

    fn compare(&self, chunk: &FileChunk) -> Result<Verdict> {
        if chunk.valid_on.len() < 2 {
            return Ok(Verdict::Undecided);
        }
        self.runner.sleep(STEP_PAUSE)?;

        let mut readings = Vec::new();
        loop {
            let tables = chunk
                .valid_on
                .iter()
                .map(|server| protocol::read_checksums(server.parse()?, chunk.id, chunk.version));
            let Some(reading) = tables.collect::<Result<Option<Reading<u32>>>>()? else {
                return Ok(Verdict::Undecided);
            };
            readings.push(reading);

            let length = file_length(&self.root, &chunk.file)?.unwrap_or_default();
            if let Some(verdict) = verdict(&readings, chunk.used_blocks(length)) {
                return Ok(verdict);
            }
            self.runner.sleep(READING_PAUSE)?;
        }
    }
}

#[cfg(test)]
mod tests;
