//! The lines that guests record on their nodes, and the blocks on their disks.
//! `ci/pve-standins/src/guests/kvm/traced.rs` writes and describes both.

use std::str::FromStr;

use anyhow::{Context, Result, bail};

/// One process of a guest, named by the time at which it began to run, in milliseconds since 1970.
pub(crate) type RunId = u64;

/// A line of a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TraceRecord {
    /// Milliseconds since 1970. All nodes share one clock.
    pub(crate) time: u64,
    pub(crate) node: usize,
    pub(crate) guest: u32,
    pub(crate) run: RunId,
    pub(crate) event: TraceEvent,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TraceEvent {
    Alive,
    /// The guest has read a disk. `writers` has the run that wrote each block.
    Opened {
        disk: usize,
        path: String,
        writers: Vec<RunId>,
    },
    Wrote {
        disk: usize,
        number: usize,
    },
    Failed(String),
}

/// A block that a guest has written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Block {
    pub(crate) guest: u32,
    pub(crate) disk: usize,
    pub(crate) number: usize,
    pub(crate) run: RunId,
}

impl TraceRecord {
    /// Reads a line of this node's trace.
    pub(crate) fn parse(node: usize, line: &str) -> Result<Self> {
        Self::parse_words(node, &mut line.split(' '))
            .with_context(|| format!("reading {line:?} in the trace of server {node}"))
    }

    fn parse_words<'a>(node: usize, words: &mut impl Iterator<Item = &'a str>) -> Result<Self> {
        let time = parse_next(words)?;
        let guest = parse_next(words)?;
        let run = parse_next(words)?;
        let event = match words.next() {
            Some("alive") => TraceEvent::Alive,
            Some("wrote") => TraceEvent::Wrote {
                disk: parse_next(words)?,
                number: parse_next(words)?,
            },
            Some("failed") => TraceEvent::Failed(words.collect::<Vec<_>>().join(" ")),
            Some("opened") => {
                let disk = parse_next(words)?;
                let path = parse_next(words)?;
                let mut writers = Vec::new();
                for stretch in words {
                    let mut parts = stretch.split(':');
                    let writer: RunId = parse_next(&mut parts)?;
                    let count: usize = parse_next(&mut parts)?;
                    writers.extend(std::iter::repeat_n(writer, count));
                }
                TraceEvent::Opened {
                    disk,
                    path,
                    writers,
                }
            }
            other => bail!("found the event {other:?}"),
        };
        Ok(Self {
            time,
            node,
            guest,
            run,
            event,
        })
    }
}

impl Block {
    /// For `grep -E`: the part of a block that [`Self::parse`] reads.
    pub(crate) const PATTERN: &str = "block( [0-9]+){4}";

    pub(crate) fn parse(text: &str) -> Result<Self> {
        let words = &mut text.split(' ').skip(1);
        Ok(Self {
            guest: parse_next(words)?,
            disk: parse_next(words)?,
            number: parse_next(words)?,
            run: parse_next(words)?,
        })
    }
}

fn parse_next<'a, T: FromStr>(words: &mut impl Iterator<Item = &'a str>) -> Result<T> {
    let word = words.next().context("a word is missing")?;
    word.parse()
        .ok()
        .with_context(|| format!("found {word:?}, wanted a number"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_listed_by_stretches_of_blocks() {
        let event = TraceEvent::Opened {
            disk: 1,
            path: "/mnt/d.raw".to_owned(),
            writers: vec![5, 5, 0, 7],
        };
        let record = TraceRecord::parse(2, "20 101 9 opened 1 /mnt/d.raw 5:2 0:1 7:1").unwrap();
        assert_eq!(
            record,
            TraceRecord {
                time: 20,
                node: 2,
                guest: 101,
                run: 9,
                event
            }
        );
    }

    #[test]
    fn a_line_that_is_not_understood_is_an_error() {
        for line in [
            "",
            "20 101 9",
            "20 101 9 sleeps",
            "20 101 9 wrote 0",
            "20 101 9 opened 0 /d 5",
        ] {
            assert!(TraceRecord::parse(0, line).is_err(), "{line}");
        }
    }
}
