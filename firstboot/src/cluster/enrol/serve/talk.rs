//! The Master's end of the connection to a joining node. A thread reads the node's lines, because
//! plain reading has no timeout.

use std::io::{BufReader, Read, Write};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use anyhow::Result;

use crate::cluster::enrol::protocol::{FromMaster, FromNode, Refused, hear, tell};

#[derive(Debug)]
pub enum Heard {
    Line(FromNode),
    /// The node or its connection has ended.
    End,
    /// Something that is not a line of the protocol.
    Strange(anyhow::Error),
    Nothing,
}

pub struct Talk<W> {
    lines: Receiver<Result<FromNode>>,
    out: W,
}

impl<W: Write> Talk<W> {
    /// Starts a thread that reads `input` until it ends.
    pub fn new(input: impl Read + Send + 'static, out: W) -> Self {
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            let mut input = BufReader::new(input);
            // Reading ends after an invalid line, or once nobody receives the lines any more.
            while let Some(line) = hear(&mut input).transpose() {
                let is_invalid = line.is_err();
                let is_delivered = sender.send(line).is_ok();
                if is_invalid || !is_delivered {
                    break;
                }
            }
        });
        Self { lines, out }
    }

    /// Waits for the next line, at most for `limit`.
    pub fn hear(&self, limit: Duration) -> Heard {
        match self.lines.recv_timeout(limit) {
            Ok(Ok(line)) => Heard::Line(line),
            Ok(Err(error)) => Heard::Strange(error),
            Err(RecvTimeoutError::Timeout) => Heard::Nothing,
            Err(RecvTimeoutError::Disconnected) => Heard::End,
        }
    }

    /// Sends a message. Returns false if the node is gone.
    pub fn tell(&mut self, message: &FromMaster) -> bool {
        tell(&mut self.out, message).is_ok()
    }

    /// Sends a refusal, which ends the session. A node that is already gone does not need it.
    pub fn refuse(&mut self, reason: &str, is_final: bool) {
        self.tell(&FromMaster::Refused(Refused {
            reason: reason.to_owned(),
            is_final,
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_then_what_is_none_then_the_end() {
        let input = &b"\"joined\"\n\"what\"\n\"joined\"\n"[..];
        let connection = Talk::new(input, Vec::new());
        let hear = || connection.hear(Duration::from_secs(30));
        assert!(matches!(hear(), Heard::Line(FromNode::Joined)));
        assert!(matches!(hear(), Heard::Strange(_)));
        assert!(matches!(hear(), Heard::End));
    }

    #[test]
    fn who_says_nothing_is_not_waited_for() {
        let (read, _write) = std::io::pipe().unwrap();
        let connection = Talk::new(read, Vec::new());
        assert!(matches!(
            connection.hear(Duration::from_millis(10)),
            Heard::Nothing
        ));
    }
}
