//! A TCP connection to a failover manager, which carries JSON values and byte streams over a
//! [`SignedChannel`]. Like the traffic of `MooseFS` itself, it is not encrypted.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cias_cluster::voting::FAILOVER_PORT;
use cias_host::random;
use cias_host::signed_channel::{MAX_FAILOVER_RECORD, SignedChannel};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The longest pause of the other end. It may have to stop its metadata server before it answers.
const MAX_PAUSE: Duration = Duration::from_mins(3);

/// No further attempt to connect begins after this time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a blocked read checks whether the other end is still worth waiting for.
const READ_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns whether the other end is still worth waiting for after a pause of this length.
pub(crate) type KeepWaiting<'a> = &'a dyn Fn(Duration) -> bool;

/// Connects in ever longer attempts, because a Master that has just died may still count as
/// reachable at the first.
fn connect_patiently(address: SocketAddr, keep_waiting: KeepWaiting) -> io::Result<TcpStream> {
    let started = Instant::now();
    let mut timeout = READ_POLL_INTERVAL;
    loop {
        match TcpStream::connect_timeout(&address, timeout) {
            Err(error)
                if error.kind() == ErrorKind::TimedOut
                    && started.elapsed() < CONNECT_TIMEOUT
                    && keep_waiting(CONNECT_TIMEOUT) =>
            {
                timeout *= 2;
            }
            result => return result,
        }
    }
}

/// One end of a connection.
pub(crate) struct RpcChannel<'a> {
    records: SignedChannel<PatientStream<'a>>,
}

impl<'a> RpcChannel<'a> {
    pub(crate) fn connect(
        address: Ipv4Addr,
        key: &str,
        keep_waiting: KeepWaiting<'a>,
    ) -> Result<Self> {
        let stream = connect_patiently((address, FAILOVER_PORT).into(), keep_waiting)
            .with_context(|| {
                format!("connecting to the failover manager at {address} port {FAILOVER_PORT}")
            })?;
        Self::new(stream, key, keep_waiting)
    }

    /// Exchanges nonces over a connection that is already open.
    pub(crate) fn new(stream: TcpStream, key: &str, keep_waiting: KeepWaiting<'a>) -> Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(READ_POLL_INTERVAL))?;
        stream.set_write_timeout(Some(MAX_PAUSE))?;

        let stream = PatientStream {
            stream,
            keep_waiting,
        };
        let records = SignedChannel::failover(stream, key, random::bytes()?)?;
        Ok(Self { records })
    }

    pub(crate) fn send_json(&mut self, value: &impl Serialize) -> Result<()> {
        self.write_record(&serde_json::to_vec(value)?)
    }

    pub(crate) fn receive_json<T: DeserializeOwned>(&mut self) -> Result<T> {
        let record = self.records.read_record()?;
        serde_json::from_slice(&record).context("reading what the other failover manager says")
    }

    /// Sends all bytes of `source`, and an empty record to mark their end.
    pub(crate) fn send_stream(&mut self, mut source: impl Read) -> Result<()> {
        let mut buffer = vec![0; MAX_FAILOVER_RECORD];
        loop {
            let length = source.read(&mut buffer)?;
            self.write_record(&buffer[..length])?;
            if length == 0 {
                return Ok(());
            }
        }
    }

    /// Receives what [`Self::send_stream`] sends.
    pub(crate) fn receive_stream(&mut self, destination: &mut impl Write) -> Result<()> {
        loop {
            let record = self.records.read_record()?;
            if record.is_empty() {
                return Ok(());
            }
            destination.write_all(&record)?;
        }
    }

    /// Receives a stream that is short enough for memory.
    pub(crate) fn receive_bytes(&mut self) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.receive_stream(&mut bytes)?;
        Ok(bytes)
    }

    fn write_record(&mut self, record: &[u8]) -> Result<()> {
        self.records
            .write_record(record)
            .context("writing to the other failover manager")
    }
}

/// A stream whose `read_exact` waits for as long as the other end is worth waiting for.
struct PatientStream<'a> {
    stream: TcpStream,
    keep_waiting: KeepWaiting<'a>,
}

impl Read for PatientStream<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.read(buffer)
    }

    fn read_exact(&mut self, mut rest: &mut [u8]) -> io::Result<()> {
        let started = Instant::now();
        while !rest.is_empty() {
            match self.stream.read(rest) {
                Ok(0) => {
                    return Err(io::Error::other(
                        "the other failover manager has closed the connection",
                    ));
                }
                Ok(length) => rest = &mut rest[length..],
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                Err(error) => {
                    return Err(io::Error::other(format!(
                        "reading from the other failover manager: {error}"
                    )));
                }
            }

            let waited = started.elapsed();
            if !rest.is_empty() && (waited >= MAX_PAUSE || !(self.keep_waiting)(waited)) {
                return Err(io::Error::other(
                    "the other failover manager does not answer",
                ));
            }
        }
        Ok(())
    }
}

impl Write for PatientStream<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::net::TcpListener;

    use cias_host::testing::network::{in_new_network, shell};

    use super::*;

    #[test]
    fn a_silent_node_is_tried_only_while_it_counts_as_reachable() {
        cias_host::needs_root!();
        in_new_network(|| {
            shell(
                "ip link add wire up type veth peer name other-end
                 ip link set other-end up
                 ip address add 192.0.2.1/24 dev wire
                 ip neighbour add 192.0.2.2 lladdr 52:54:00:00:00:02 dev wire",
            );
            let questions = Cell::new(0);
            let is_reachable_once = |_| questions.replace(questions.get() + 1) == 0;
            let silent = Ipv4Addr::new(192, 0, 2, 2);
            assert!(RpcChannel::connect(silent, "", &is_reachable_once).is_err());
            assert_eq!(questions.get(), 2);
        });
    }

    #[test]
    fn bytes_arrive_whole_and_only_with_the_sites_key() {
        let bytes: Vec<u8> = (0..=250)
            .cycle()
            .take(MAX_FAILOVER_RECORD * 2 + 1)
            .collect();
        for (digit, arrives) in [("a", true), ("b", false)] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let mut found = Vec::new();
            let received = std::thread::scope(|scope| {
                scope.spawn(|| {
                    RpcChannel::new(stream, &digit.repeat(64), &|_| true)?.send_stream(&bytes[..])
                });
                RpcChannel::new(listener.accept()?.0, &"a".repeat(64), &|_| true)?
                    .receive_stream(&mut found)
            });
            assert_eq!(
                (received.is_ok(), found == bytes, found.is_empty()),
                (arrives, arrives, !arrives)
            );
        }
    }
}
