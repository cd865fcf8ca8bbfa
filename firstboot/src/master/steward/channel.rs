//! A connection between two stewards. ssh will not do: its keys are in `/etc/pve`, which hangs while a node dies.
//!
//! Both ends begin with a random number. Each record is signed with the site's key over both numbers, its
//! direction and its place, so that none can be forged, replayed or left out. Like the traffic of `MooseFS`
//! itself it is not encrypted.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::election::frame::is_same_seal;
use crate::election::nonces;
use crate::site::region::keyed_hash;

/// The TCP port of each node's steward.
pub const PORT: u16 = 9424;

/// The longest record.
const RECORD: usize = 64 << 10;

/// How long the other end may be silent: it may have to end its metadata server first.
const SILENCE: Duration = Duration::from_mins(3);

/// How long a connection may take to be made, if the other end is awaited for so long.
const CONNECT: Duration = Duration::from_secs(4);

/// How often it is asked whether a silent end is still awaited.
const LOOK: Duration = Duration::from_millis(100);

/// One end of a connection.
pub struct Channel<'a> {
    stream: TcpStream,
    key: &'a str,
    /// This end's number, and the other one's.
    numbers: [[u8; 8]; 2],
    /// How many records have passed.
    count: u64,
    /// Is the other end still worth waiting for after a silence of this length?
    is_awaited: &'a dyn Fn(Duration) -> bool,
}

impl<'a> Channel<'a> {
    /// Connects to the steward at `address`.
    pub fn connect(
        address: Ipv4Addr,
        key: &'a str,
        is_awaited: &'a dyn Fn(Duration) -> bool,
    ) -> Result<Self> {
        let limit = if is_awaited(CONNECT) { CONNECT } else { LOOK };
        let stream = TcpStream::connect_timeout(&(address, PORT).into(), limit);
        Self::new(
            stream
                .with_context(|| format!("connecting to the steward at {address} port {PORT}"))?,
            key,
            is_awaited,
        )
    }

    /// Begins on a connection that is there.
    pub fn new(
        mut stream: TcpStream,
        key: &'a str,
        is_awaited: &'a dyn Fn(Duration) -> bool,
    ) -> Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(LOOK))?;
        stream.set_write_timeout(Some(SILENCE))?;
        let own = nonces()?().0.to_be_bytes();
        let mut theirs = [0; 8];
        stream.write_all(&own)?;
        let mut channel = Self {
            stream,
            key,
            numbers: [own, theirs],
            count: 0,
            is_awaited,
        };
        channel.fill(&mut theirs)?;
        channel.numbers[1] = theirs;
        Ok(channel)
    }

    /// Sends a value.
    pub fn say(&mut self, value: &impl Serialize) -> Result<()> {
        self.write(&serde_json::to_vec(value)?)
    }

    /// Receives a value.
    pub fn hear<T: DeserializeOwned>(&mut self) -> Result<T> {
        serde_json::from_slice(&self.read()?).context("reading what the other steward says")
    }

    /// Sends all bytes of `from`; an empty record ends them.
    pub fn send(&mut self, mut from: impl Read) -> Result<()> {
        let mut buffer = vec![0; RECORD];
        loop {
            let length = from.read(&mut buffer)?;
            self.write(&buffer[..length])?;
            if length == 0 {
                return Ok(());
            }
        }
    }

    /// Receives what [`Channel::send`] sends.
    pub fn receive(&mut self, to: &mut impl Write) -> Result<()> {
        loop {
            let record = self.read()?;
            if record.is_empty() {
                return Ok(());
            }
            to.write_all(&record)?;
        }
    }

    fn seal(&mut self, sender: usize, record: &[u8]) -> Result<[u8; 32]> {
        self.count += 1;
        let head = [
            self.numbers[sender],
            self.numbers[1 - sender],
            self.count.to_be_bytes(),
        ];
        keyed_hash(
            self.key,
            "cias steward",
            &[head.as_flattened(), record].concat(),
        )
    }

    fn write(&mut self, record: &[u8]) -> Result<()> {
        let bytes = [
            &u32::try_from(record.len())?.to_be_bytes()[..],
            record,
            &self.seal(0, record)?,
        ]
        .concat();
        self.stream
            .write_all(&bytes)
            .context("writing to the other steward")
    }

    fn read(&mut self) -> Result<Vec<u8>> {
        let mut length = [0; 4];
        let mut seal = [0; 32];
        self.fill(&mut length)?;
        let length = usize::try_from(u32::from_be_bytes(length))?;
        ensure!(
            length <= RECORD,
            "found a record of {length} bytes, wanted {RECORD} at most"
        );
        let mut record = vec![0; length];
        self.fill(&mut record)?;
        self.fill(&mut seal)?;
        ensure!(
            is_same_seal(&self.seal(1, &record)?, &seal),
            "found a record that the site's key has not signed"
        );
        Ok(record)
    }

    fn fill(&mut self, mut rest: &mut [u8]) -> Result<()> {
        let begin = Instant::now();
        while !rest.is_empty() {
            match self.stream.read(rest) {
                Ok(0) => bail!("the other steward has closed the connection"),
                Ok(length) => rest = &mut rest[length..],
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                Err(error) => return Err(error).context("reading from the other steward"),
            }
            ensure!(
                rest.is_empty() || begin.elapsed() < SILENCE && (self.is_awaited)(begin.elapsed()),
                "the other steward is silent"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn bytes_arrive_whole_and_only_with_the_sites_key() {
        let bytes: Vec<u8> = (0..=250).cycle().take(RECORD * 2 + 1).collect();
        for (digit, arrives) in [("a", true), ("b", false)] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let mut found = Vec::new();
            let received = std::thread::scope(|scope| {
                scope
                    .spawn(|| Channel::new(stream, &digit.repeat(64), &|_| true)?.send(&bytes[..]));
                Channel::new(listener.accept()?.0, &"a".repeat(64), &|_| true)?.receive(&mut found)
            });
            assert_eq!(
                (received.is_ok(), found == bytes, found.is_empty()),
                (arrives, arrives, !arrives)
            );
        }
    }
}
