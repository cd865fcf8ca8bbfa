//! How VM 100 and the nodes speak with the Master: one question and one answer for each TCP connection.
//!
//! Each side first sends a greeting with a nonce. A message is its length and its JSON, each followed by an
//! HMAC-SHA256 that also covers the direction and both nonces: so nothing can be played back, and a stranger
//! cannot make the other side keep more than a few bytes. Nothing is encrypted: `router.toml` has no secret.

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use base64::Engine;
use hmac::{Hmac, Mac};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::Sha256;

use super::shelf::{Stamp, Version};
use cias_host::outcome::Class;

/// The port on the Master's role address.
pub const PORT: u16 = 7790;

/// The beginning of the greeting; the digit is the protocol's version.
const MAGIC: &[u8; 8] = b"CIAS-GW1";

/// How long the other side may take to show that it has the key.
const PROOF: Duration = Duration::from_secs(10);

/// How long a whole exchange may take.
const EXCHANGE: Duration = Duration::from_mins(1);

/// A question to the Master, with what it answers.
#[derive(Serialize, Deserialize)]
pub enum Ask {
    /// VM 100 says what it has, and which version has `failed` there: an `Option<Version>`.
    Poll {
        has: Stamp,
        failed: Option<(u64, String)>,
    },
    /// The newest [`Version`].
    Newest,
    /// Stores the successor of the version `base`: nothing.
    Store { base: u64, version: Version },
    /// How far VM 100 is: a [`super::serve::Progress`].
    Progress,
}

/// A value, or the exit code and sentence of an error.
type Answer<T> = Result<T, (u8, String)>;

fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    File::open("/dev/urandom")
        .and_then(|mut source| source.read_exact(&mut bytes))
        .context("reading /dev/urandom")?;
    Ok(bytes)
}

/// A key of 256 bits, as text.
pub fn new_key() -> Result<String> {
    Ok(base64::engine::general_purpose::STANDARD.encode(random::<32>()?))
}

/// A connection on which both have greeted.
struct Line {
    stream: TcpStream,
    end: Instant,
    sent: Hmac<Sha256>,
    received: Hmac<Sha256>,
}

impl Line {
    fn open(stream: TcpStream, key: &str, is_master: bool) -> Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(EXCHANGE))?;
        let keyed = Hmac::<Sha256>::new_from_slice(key.as_bytes())?;
        let mut line = Self {
            stream,
            end: Instant::now() + PROOF,
            sent: keyed.clone(),
            received: keyed,
        };
        let own = random::<16>()?;
        line.stream.write_all(&[&MAGIC[..], &own].concat())?;
        let greeting = line.read(MAGIC.len() + own.len())?;
        let other = greeting
            .strip_prefix(MAGIC)
            .context("it speaks another protocol")?;
        line.sent
            .update(&[&[u8::from(is_master)][..], &own, other].concat());
        line.received
            .update(&[&[u8::from(!is_master)][..], other, &own].concat());
        Ok(line)
    }

    /// Reads `length` bytes before the deadline, however slowly they come.
    fn read(&mut self, length: usize) -> Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        let mut filled = 0;
        while filled < length {
            let left = self
                .end
                .checked_duration_since(Instant::now())
                .filter(|left| !left.is_zero());
            self.stream
                .set_read_timeout(Some(left.context("it took too long")?))?;
            match self
                .stream
                .read(&mut bytes[filled..])
                .map_err(|error| error.kind())
            {
                Ok(0) | Err(ErrorKind::ConnectionReset) => {
                    bail!("it hung up, as it does if the keys differ")
                }
                Ok(count) => filled += count,
                Err(ErrorKind::Interrupted) => {}
                Err(ErrorKind::WouldBlock) => bail!("it took too long"),
                Err(kind) => bail!("{kind}"),
            }
        }
        Ok(bytes)
    }

    fn send(&mut self, message: &impl Serialize) -> Result<()> {
        let json = serde_json::to_vec(message)?;
        let mut bytes = Vec::new();
        for part in [&u32::try_from(json.len())?.to_be_bytes()[..], &json] {
            self.sent.update(part);
            bytes.extend(part);
            bytes.extend(self.sent.clone().finalize().into_bytes());
        }
        Ok(self.stream.write_all(&bytes)?)
    }

    fn signed(&mut self, length: usize) -> Result<Vec<u8>> {
        let part = self.read(length)?;
        let signature = self.read(32)?;
        self.received.update(&part);
        ensure!(
            self.received.clone().verify_slice(&signature).is_ok(),
            "it has another key"
        );
        Ok(part)
    }

    fn receive<T: DeserializeOwned>(&mut self) -> Result<T> {
        let length = self
            .signed(4)?
            .iter()
            .fold(0, |sum, byte| sum << 8 | usize::from(*byte));
        self.end = Instant::now() + EXCHANGE;
        serde_json::from_slice(&self.signed(length)?)
            .context("it has another version of cias-firstboot")
    }
}

/// The Master, as somebody who has the key sees it.
pub struct Master {
    /// Its role address.
    pub address: Ipv4Addr,
    /// The key.
    pub key: String,
}

impl Master {
    /// Its answer. A Master that is silent, or has another key, is [`Class::TryLater`].
    pub fn ask<T: DeserializeOwned>(&self, question: &Ask) -> Result<T> {
        let exchange = || -> Result<Answer<T>> {
            let stream =
                TcpStream::connect_timeout(&(self.address, PORT).into(), Duration::from_secs(2))?;
            let mut line = Line::open(stream, &self.key, false)?;
            line.send(question)?;
            line.end = Instant::now()
                + if matches!(question, Ask::Store { .. }) {
                    EXCHANGE
                } else {
                    PROOF
                };
            line.receive()
        };
        let answer = exchange().map_err(|error| {
            Class::TryLater.error(format!(
                "the Master does not answer at {}:{PORT}: {error:#}",
                self.address
            ))
        })?;
        answer.map_err(|(code, sentence)| {
            let class = Class::FINAL
                .into_iter()
                .chain([Class::TryLater])
                .find(|class| *class as u8 == code);
            class.unwrap_or(Class::Failed).error(sentence)
        })
    }
}

/// The other end of [`Master::ask`].
pub fn answer(
    stream: TcpStream,
    key: &str,
    work: impl FnOnce(Ask) -> Result<serde_json::Value>,
) -> Result<()> {
    let mut line = Line::open(stream, key, true)?;
    let answer: Answer<_> =
        work(line.receive()?).map_err(|error| (Class::of(&error) as u8, format!("{error:#}")));
    line.send(&answer)
}
