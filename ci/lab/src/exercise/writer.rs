//! Has a guest write numbered blocks, and counts the confirmed ones here, outside the cluster.
//! `bin/exercise-guest.rs` describes the requests.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use cias_host::runner::CancelToken;

use super::guest::Guest;
use super::node::{Node, retry};

/// A flush would hide the loss of the forced writes before it, so most blocks are forced.
const BLOCKS_PER_FLUSH: usize = 16;

/// A request is repeated after this silence, because a guest that boots drops its input.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// After no node has had the guest.
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);

/// How much of a guest's other output an error quotes.
const KEPT_LINES: usize = 12;

pub(super) struct BlockWriter<'a> {
    pub(super) guest: Guest,
    /// The blocks below this number are confirmed.
    confirmed: AtomicUsize,
    channel: Mutex<GuestChannel<'a>>,
}

impl<'a> BlockWriter<'a> {
    pub(super) fn new(guest: Guest, nodes: &'a [Node]) -> Self {
        Self {
            guest,
            confirmed: AtomicUsize::new(0),
            channel: Mutex::new(GuestChannel {
                guest,
                nodes,
                next_node: 0,
                session: None,
                tag: 0,
                unanswered: None,
                other_lines: VecDeque::new(),
            }),
        }
    }

    pub(super) fn confirmed(&self) -> usize {
        self.confirmed.load(Ordering::SeqCst)
    }

    fn channel(&self) -> MutexGuard<'_, GuestChannel<'a>> {
        self.channel.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Has the guest write, wherever it runs, until `stop`.
    pub(super) fn write_until(&self, stop: &CancelToken) -> Result<()> {
        // The pause grows with each block, so that even a step of hours does not fill the disk.
        let mut pause = Duration::from_millis(20);
        while !stop.is_cancelled() {
            let number = self.confirmed();
            let is_flushed = number.is_multiple_of(BLOCKS_PER_FLUSH);
            let verb = if is_flushed { "flush" } else { "force" };

            let answer = self.channel().ask(verb, number)?;
            if answer.is_some() {
                self.confirmed.store(number + 1, Ordering::SeqCst);
                pause += Duration::from_millis(1);
            }
            stop.sleep(pause);
        }
        Ok(())
    }

    /// The error for a guest that does not answer.
    pub(super) fn silence(&self) -> anyhow::Error {
        let lines = Vec::from(self.channel().other_lines.clone()).join("\n");
        anyhow!(
            "{} does not answer. Its last output:\n{lines}",
            self.guest.name
        )
    }

    fn count_intact_blocks(&self) -> Result<usize> {
        self.ask_until_answered("count")
    }

    /// A number that changes when a VM boots again. A container has none.
    pub(super) fn boot(&self) -> Result<Option<usize>> {
        let ask = || self.ask_until_answered("process");
        self.guest.is_vm().then(ask).transpose()
    }

    fn ask_until_answered(&self, verb: &'static str) -> Result<usize> {
        retry(|| match self.channel().ask(verb, 0).transpose() {
            Some(result) => Ok(result),
            None => bail!("no answer"),
        })
        .map_err(|_| self.silence())?
    }

    /// Fails unless the guest reads every confirmed block.
    pub(super) fn check(&self) -> Result<()> {
        require_blocks(self.guest, self.count_intact_blocks()?, self.confirmed())
    }

    /// For a copy that is just finished, and began when `before` blocks were confirmed.
    pub(super) fn blocks_of_copy(&self, before: usize) -> BlocksOfCopy {
        BlocksOfCopy {
            at_least: before,
            // One block may be written, and not yet confirmed.
            at_most: self.confirmed() + 1,
        }
    }

    /// Checks a guest that has gone back to a snapshot or a backup, and goes on from there.
    pub(super) fn check_return_to(&self, copy: BlocksOfCopy) -> Result<()> {
        let intact = self.count_intact_blocks()?;
        copy.check(self.guest, intact)?;
        self.confirmed.store(intact, Ordering::SeqCst);
        Ok(())
    }
}

/// How many blocks a snapshot or a backup has, which was taken while its guest wrote.
#[derive(Clone, Copy, Debug)]
pub(super) struct BlocksOfCopy {
    at_least: usize,
    at_most: usize,
}

impl BlocksOfCopy {
    fn check(self, guest: Guest, intact: usize) -> Result<()> {
        require_blocks(guest, intact, self.at_least)?;
        ensure!(
            intact <= self.at_most,
            "{} has not gone back: found {intact} blocks, wanted at most {}",
            guest.name,
            self.at_most
        );
        Ok(())
    }
}

fn require_blocks(guest: Guest, intact: usize, confirmed: usize) -> Result<()> {
    ensure!(
        intact >= confirmed,
        "{} (guest {}) has lost data: of its {confirmed} confirmed blocks of 4 KiB, block {intact} is wrong",
        guest.name,
        guest.id
    );
    Ok(())
}

/// The way to a guest's program, which follows the guest from node to node.
struct GuestChannel<'a> {
    guest: Guest,
    nodes: &'a [Node],
    next_node: usize,
    session: Option<SshSession>,
    /// Tells the answer to the last request from late answers to earlier ones.
    tag: u64,
    /// The last request, until the guest answers it.
    unanswered: Option<(&'static str, usize)>,
    /// The last lines that were no answers, such as a kernel's panic or an error of ssh.
    other_lines: VecDeque<String>,
}

impl GuestChannel<'_> {
    /// `None` if the guest has not answered. An error is one that the guest has had.
    fn ask(&mut self, verb: &'static str, number: usize) -> Result<Option<usize>> {
        // A repeated request keeps its tag, so that a slow guest's answer to the first one counts.
        if self.unanswered != Some((verb, number)) {
            self.unanswered = Some((verb, number));
            self.tag += 1;
        }

        for _ in self.nodes {
            if self.session.is_none() {
                let node = &self.nodes[self.next_node];
                self.next_node = (self.next_node + 1) % self.nodes.len();
                self.session = Some(SshSession::open(node, &self.guest.connect_command())?);
            }

            let answer = self.ask_session(verb, number)?;
            if self.session.is_some() {
                return Ok(answer);
            }
        }
        std::thread::sleep(RECONNECT_PAUSE);
        Ok(None)
    }

    /// Drops the session if that has ended.
    fn ask_session(&mut self, verb: &str, number: usize) -> Result<Option<usize>> {
        let Some(session) = &mut self.session else {
            return Ok(None);
        };

        let request = format!("{} {verb} {} {number}", self.tag, self.guest.id);
        // If the session has ended, so does its output.
        let _ = session.input.write_all(format!("{request}\n").as_bytes());

        let end = Instant::now() + ANSWER_TIMEOUT;
        loop {
            let rest = end.saturating_duration_since(Instant::now());
            let line = match session.lines.recv_timeout(rest) {
                Ok(line) => line,
                Err(RecvTimeoutError::Timeout) => return Ok(None),
                Err(RecvTimeoutError::Disconnected) => {
                    self.session = None;
                    return Ok(None);
                }
            };

            if let Some(answer) = parse_answer(&line, self.tag) {
                self.unanswered = None;
                let failed = || format!("{} has failed at `{request}`", self.guest.name);
                return answer.map(Some).with_context(failed);
            }
            self.other_lines.push_back(line);
            if self.other_lines.len() > KEPT_LINES {
                self.other_lines.pop_front();
            }
        }
    }
}

/// `None` for any other line, such as a console's echo, or an answer that a reset has cut short.
fn parse_answer(line: &str, tag: u64) -> Option<Result<usize>> {
    if let Some(text) = line.strip_prefix(&format!("error {tag} ")) {
        return Some(Err(anyhow!("{text}")));
    }
    let rest = line.strip_prefix(&format!("answer {tag} "))?;
    rest.strip_suffix(" end")?.parse().ok().map(Ok)
}

/// A running ssh, which ends when this is dropped.
struct SshSession {
    child: Child,
    input: ChildStdin,
    /// Standard output and standard error.
    lines: Receiver<String>,
}

impl SshSession {
    fn open(node: &Node, line: &str) -> Result<Self> {
        let (output, output_end) = std::io::pipe()?;
        let mut child = node
            .session(line)
            .stdin(Stdio::piped())
            .stdout(output_end.try_clone()?)
            .stderr(output_end)
            .spawn()
            .context("starting ssh")?;

        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            BufReader::new(output)
                .split(b'\n')
                .map_while(Result::ok)
                .try_for_each(|line| sender.send(String::from_utf8_lossy(&line).trim().to_owned()))
        });
        Ok(Self {
            input: child.stdin.take().context("finding the input of ssh")?,
            child,
            lines,
        })
    }
}

impl Drop for SshSession {
    fn drop(&mut self) {
        // ssh may have ended by itself, so errors are expected.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::super::guest::RAW_VM;
    use super::*;

    #[test]
    fn only_a_whole_answer_to_the_last_request_counts() {
        assert_eq!(parse_answer("answer 7 123 end", 7).unwrap().unwrap(), 123);
        for line in [
            "answer 6 123 end",
            "answer 77 123 end",
            "answer 7 12",
            "answer 7 12[ 3.14] sd 0:0:0:0: Power-on end",
            "7 force 9101 123",
        ] {
            assert!(parse_answer(line, 7).is_none(), "{line}");
        }

        let error = parse_answer("error 7 I/O error", 7).unwrap().unwrap_err();
        assert_eq!(error.to_string(), "I/O error");
    }

    #[test]
    fn a_copy_has_the_blocks_before_it_and_none_after_it() {
        let copy = BlocksOfCopy {
            at_least: 40,
            at_most: 45,
        };
        let error = |intact| copy.check(RAW_VM, intact).unwrap_err().to_string();
        assert!(error(39).contains("block 39 is wrong"));
        assert!(error(46).contains("has not gone back"));
        copy.check(RAW_VM, 40).unwrap();
        copy.check(RAW_VM, 45).unwrap();
    }
}
