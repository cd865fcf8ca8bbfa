//! The Master's end of the connection to a joining node. A thread reads the node's lines, because
//! plain reading has no timeout.

use std::io::{BufReader, Read, Write};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use anyhow::Result;
use cias_cluster::enrol::protocol::{
    MasterMessage, NodeMessage, RefusalMessage, read_message, write_message,
};

#[derive(Debug)]
pub(crate) enum Received {
    Message(NodeMessage),
    /// The node or its connection has ended.
    Closed,
    /// Something that is not a line of the protocol.
    Invalid(anyhow::Error),
    TimedOut,
}

pub(crate) struct NodeConnection<W> {
    lines: Receiver<Result<NodeMessage>>,
    out: W,
}

impl<W: Write> NodeConnection<W> {
    /// Starts a thread that reads `input` until it ends.
    pub(crate) fn new(input: impl Read + Send + 'static, out: W) -> Self {
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            let mut input = BufReader::new(input);
            // Reading ends after an invalid line, or once nobody receives the lines any more.
            while let Some(line) = read_message(&mut input).transpose() {
                let is_invalid = line.is_err();
                let is_delivered = sender.send(line).is_ok();
                if is_invalid || !is_delivered {
                    break;
                }
            }
        });
        Self { lines, out }
    }

    /// Waits for the next line, at most for `timeout`.
    pub(crate) fn receive(&self, timeout: Duration) -> Received {
        match self.lines.recv_timeout(timeout) {
            Ok(Ok(line)) => Received::Message(line),
            Ok(Err(error)) => Received::Invalid(error),
            Err(RecvTimeoutError::Timeout) => Received::TimedOut,
            Err(RecvTimeoutError::Disconnected) => Received::Closed,
        }
    }

    /// Sends a message. Returns false if the node is gone.
    pub(crate) fn send(&mut self, message: &MasterMessage) -> bool {
        write_message(&mut self.out, message).is_ok()
    }

    /// Sends a refusal, which ends the session. A node that is already gone does not need it.
    pub(crate) fn refuse(&mut self, reason: &str, is_final: bool) {
        self.send(&MasterMessage::Refused(RefusalMessage {
            reason: reason.to_owned(),
            is_final,
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_ends_after_an_invalid_line() {
        let input = &b"\"joined\"\n\"what\"\n\"joined\"\n"[..];
        let connection = NodeConnection::new(input, Vec::new());
        let receive = || connection.receive(Duration::from_secs(30));
        assert!(matches!(receive(), Received::Message(NodeMessage::Joined)));
        assert!(matches!(receive(), Received::Invalid(_)));
        assert!(matches!(receive(), Received::Closed));
    }

    #[test]
    fn a_silent_node_times_out() {
        let (read, _write) = std::io::pipe().unwrap();
        let connection = NodeConnection::new(read, Vec::new());
        assert!(matches!(
            connection.receive(Duration::from_millis(10)),
            Received::TimedOut
        ));
    }
}
