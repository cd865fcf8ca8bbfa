//! Knows where in this node's logs each change is, so that no line is parsed twice.
//!
//! The ends of a log do not show how far it leads: a metalogger goes on in the same file after a
//! gap, and a power cut can leave a hole.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result};
use cias_host::system::Sysroot;

use super::log_file::{LineReader, LogSlice};
use super::{MFS_DATA_DIR, changelog, history, metadata};

/// The prefix of the names of all logs.
pub(crate) const ALL_LOGS: &str = "changelog";

/// The prefix of the metadata server's own logs.
pub(crate) const SERVER_LOGS: &str = "changelog.";

/// So many bytes tell a log from an earlier one that had its inode.
const ANCHOR_BYTES: u64 = 256;

/// How often the logs are opened again until two attempts agree. Rotations are seconds apart.
const MAX_REOPENINGS: usize = 10;

/// Intact lines with consecutive numbers, and nothing between them.
#[derive(Clone, Debug)]
pub(super) struct ChangeRun {
    pub(super) numbers: Range<u64>,
    pub(super) lines: LogSlice,
}

impl ChangeRun {
    /// The part with those of its changes that are among `numbers`, if there are any.
    pub(super) fn part(&self, numbers: Range<u64>) -> io::Result<Option<Self>> {
        let numbers = numbers.start.max(self.numbers.start)..numbers.end.min(self.numbers.end);
        if numbers.is_empty() {
            return Ok(None);
        }
        let bytes = self.offset_of(numbers.start)?..self.offset_of(numbers.end)?;
        Ok(Some(Self {
            numbers,
            lines: self.lines.at(bytes),
        }))
    }

    /// Finds the line of change `number` by bisection.
    fn offset_of(&self, number: u64) -> io::Result<u64> {
        let Range { start, end } = self.lines.bytes;
        if number == self.numbers.end {
            return Ok(end);
        }

        // The line begins within `low..=high`, and `low` is the line of change `number_at_low`.
        let (mut low, mut high) = (start, end);
        let mut number_at_low = self.numbers.start;
        while number_at_low < number && low < high {
            let middle = low.midpoint(high);
            let mut reader = LineReader::new(self.lines.at(middle..end));
            reader.next_line()?;
            let next_line_at = middle + reader.consumed;
            match reader.next_line()?.and_then(changelog::change_number) {
                Some(found) if found <= number => (low, number_at_low) = (next_line_at, found),
                _ => high = middle,
            }
        }
        if number_at_low != number {
            return Err(io::Error::other("the change log has been overwritten"));
        }
        Ok(low)
    }
}

/// A log as it was when it was opened.
pub(super) struct IndexedLog {
    pub(super) name: String,
    pub(super) content: LogSlice,
    /// Empty if the log ends before the first change that was asked for.
    pub(super) runs: Vec<ChangeRun>,
    /// The last intact line with its number.
    pub(super) last_change: Option<(u64, Vec<u8>)>,
}

/// A [`ChangeRun`] that does not keep its file open.
#[derive(Clone)]
struct RunPosition {
    numbers: Range<u64>,
    bytes: Range<u64>,
}

/// The beginning of a log, up to its first damaged line. A daemon may still replace what follows.
#[derive(Default)]
struct ParsedPrefix {
    runs: Vec<RunPosition>,
    /// The last bytes of the prefix.
    anchor: Vec<u8>,
}

impl ParsedPrefix {
    fn end(&self) -> u64 {
        self.runs.last().map_or(0, |run| run.bytes.end)
    }

    fn is_prefix_of(&self, log: &LogSlice) -> bool {
        let found = log.at(0..self.end()).last_bytes(ANCHOR_BYTES);
        self.end() <= log.len() && found.is_ok_and(|found| found == self.anchor)
    }

    /// Parses the rest of `log`, and returns all its runs.
    fn parse_rest(&mut self, log: &LogSlice) -> io::Result<Vec<RunPosition>> {
        let start = self.end();
        let mut runs = self.runs.clone();
        let mut reader = LineReader::new(log.at(start..log.len()));
        let mut line_start = start;
        while let Some(line) = reader.next_line()? {
            let number = changelog::intact_number(line);
            let line_end = start + reader.consumed;
            match (number, runs.last_mut()) {
                (Some(number), Some(run))
                    if run.numbers.end == number && run.bytes.end == line_start =>
                {
                    run.numbers.end = number.saturating_add(1);
                    run.bytes.end = line_end;
                }
                (Some(number), _) => runs.push(RunPosition {
                    numbers: number..number.saturating_add(1),
                    bytes: line_start..line_end,
                }),
                (None, _) => {}
            }
            line_start = line_end;
        }

        let mut prefix = Self::default();
        for run in &runs {
            if run.bytes.start != prefix.end() {
                break;
            }
            prefix.runs.push(run.clone());
        }
        prefix.anchor = log.at(0..prefix.end()).last_bytes(ANCHOR_BYTES)?;
        *self = prefix;
        Ok(runs)
    }
}

struct OpenLog {
    inode: u64,
    name: String,
    file: File,
}

impl OpenLog {
    fn identity(&self) -> (u64, &str) {
        (self.inode, &self.name)
    }
}

fn open_files(root: &Sysroot, prefix: &str) -> Result<Vec<OpenLog>> {
    let mut files = Vec::new();
    for name in metadata::list_directory(root, MFS_DATA_DIR)? {
        let path = history::data_path(root, &name);
        if name.starts_with(prefix)
            && path.extension().is_some_and(|end| end == "mfs")
            && let Some(file) = metadata::none_if_missing(&name, File::open(path))?
        {
            let inode = file.metadata()?.ino();
            files.push(OpenLog { inode, name, file });
        }
    }
    Ok(files)
}

/// What has been parsed of each log. The key is the inode, because a rotation renames the logs.
#[derive(Default)]
pub struct LogIndex(BTreeMap<u64, ParsedPrefix>);

impl LogIndex {
    /// Opens the logs whose names begin with `prefix`. Of those that may have changes numbered `from`
    /// or higher, it parses what has been added since the last call.
    pub(super) fn open_logs(
        &mut self,
        root: &Sysroot,
        prefix: &str,
        from: u64,
    ) -> Result<Vec<IndexedLog>> {
        // A rotation between the listing and the opening could hide a log.
        let mut files = open_files(root, prefix)?;
        for _ in 0..MAX_REOPENINGS {
            let earlier = std::mem::replace(&mut files, open_files(root, prefix)?);
            if earlier
                .iter()
                .map(OpenLog::identity)
                .eq(files.iter().map(OpenLog::identity))
            {
                break;
            }
        }
        self.0
            .retain(|known, _| files.iter().any(|file| file.inode == *known));

        let mut logs = Vec::new();
        for OpenLog { inode, name, file } in files {
            let log = self.index(inode, &name, file, from);
            logs.push(log.with_context(|| format!("reading {MFS_DATA_DIR}/{name}"))?);
        }
        Ok(logs)
    }

    fn index(&mut self, inode: u64, name: &str, file: File, from: u64) -> io::Result<IndexedLog> {
        let content = LogSlice::of(file)?;
        let mut log = IndexedLog {
            name: name.to_owned(),
            last_change: content.last_change(),
            runs: Vec::new(),
            content,
        };
        if matches!(log.last_change, Some((last, _)) if last < from) {
            return Ok(log);
        }

        let prefix = self.0.entry(inode).or_default();
        if !prefix.is_prefix_of(&log.content) {
            *prefix = ParsedPrefix::default();
        }
        for RunPosition { numbers, bytes } in prefix.parse_rest(&log.content)? {
            let lines = log.content.at(bytes);
            log.runs.push(ChangeRun { numbers, lines });
        }
        // A long stretch of zeros may have hidden the last change.
        if log.last_change.is_none() {
            log.last_change = log.runs.last().and_then(|run| run.lines.last_change());
        }
        Ok(log)
    }
}
