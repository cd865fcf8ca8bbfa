//! Authenticated records over a byte stream.
//!
//! Each end first sends a nonce. Every record then carries an HMAC-SHA256 that covers both nonces,
//! its direction and its position, so that none can be forged, replayed or dropped. Nothing is
//! encrypted. Timeouts are the stream's job: the channel only calls `read_exact` and `write_all`.
//!
//! Two framings have been released, and nodes of different versions must understand each other:
//!
//! | framing  | greeting                  | record                     |
//! |----------|---------------------------|----------------------------|
//! | gateway  | `CIAS-GW1`, 16-byte nonce | length, tag, payload, tag  |
//! | failover | 8-byte nonce              | length, payload, tag       |

use std::io::{Read, Write};

use anyhow::{Context, Result, ensure};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use crate::hex;

/// The longest record that the failover framing accepts.
pub const MAX_FAILOVER_RECORD: usize = 64 << 10;

/// The digit is the protocol's version.
const GATEWAY_MAGIC: &[u8; 8] = b"CIAS-GW1";

/// Part of the wire format: the failover framing's key is derived from this text.
const FAILOVER_KEY_PURPOSE: &str = "cias steward";

/// Keys an HMAC for one `purpose` from the site key, which is 64 hexadecimal digits.
pub fn site_hmac(site_key: &str, purpose: &str) -> Result<Hmac<Sha256>> {
    let site_key: [u8; 32] = hex::decode(site_key).context("reading the site key")?;
    let derived = Hmac::<Sha256>::new_from_slice(&site_key)?
        .chain_update(purpose)
        .finalize();
    Ok(Hmac::new_from_slice(&derived.into_bytes())?)
}

/// Which end of a gateway connection this is. The Master is the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Client,
    Server,
}

#[derive(Clone, Copy)]
enum Framing {
    /// Each tag covers everything sent so far in its direction. The length has a tag of its own, so
    /// a peer without the key cannot make us buffer more than a few bytes.
    Gateway,
    /// Each tag covers one record and its number. Both directions share the counter.
    Failover { records: u64 },
}

/// The state of one direction: an HMAC that has already absorbed both nonces.
struct Signer(Hmac<Sha256>);

impl Signer {
    fn sign(&mut self, framing: &mut Framing, part: &[u8]) -> Hmac<Sha256> {
        match framing {
            Framing::Gateway => {
                self.0.update(part);
                self.0.clone()
            }
            Framing::Failover { records } => {
                *records += 1;
                self.0
                    .clone()
                    .chain_update(records.to_be_bytes())
                    .chain_update(part)
            }
        }
    }
}

/// One end of a connection on which both ends have exchanged nonces.
pub struct SignedChannel<S> {
    stream: S,
    framing: Framing,
    outgoing: Signer,
    incoming: Signer,
}

impl<S: Read + Write> SignedChannel<S> {
    /// Opens a channel to or from the Master's gateway service. `nonce` must be fresh and random.
    pub fn gateway(mut stream: S, key: &str, side: Side, nonce: [u8; 16]) -> Result<Self> {
        stream.write_all(&[&GATEWAY_MAGIC[..], &nonce].concat())?;
        let mut greeting = [0; GATEWAY_MAGIC.len() + 16];
        stream.read_exact(&mut greeting)?;
        let peer_nonce = greeting
            .strip_prefix(GATEWAY_MAGIC)
            .context("it speaks another protocol")?;

        let keyed = Hmac::<Sha256>::new_from_slice(key.as_bytes())?;
        let signer = |is_from_server: bool, sender: &[u8], receiver: &[u8]| {
            let direction = [u8::from(is_from_server)];
            Signer(
                keyed
                    .clone()
                    .chain_update([&direction[..], sender, receiver].concat()),
            )
        };
        Ok(Self {
            stream,
            framing: Framing::Gateway,
            outgoing: signer(side == Side::Server, &nonce, peer_nonce),
            incoming: signer(side == Side::Client, peer_nonce, &nonce),
        })
    }

    /// Opens a channel between two failover managers. `nonce` must be fresh and random.
    pub fn failover(mut stream: S, site_key: &str, nonce: [u8; 8]) -> Result<Self> {
        stream.write_all(&nonce)?;
        let mut peer_nonce = [0; 8];
        stream.read_exact(&mut peer_nonce)?;

        let keyed = site_hmac(site_key, FAILOVER_KEY_PURPOSE)?;
        Ok(Self {
            stream,
            framing: Framing::Failover { records: 0 },
            outgoing: Signer(keyed.clone().chain_update(nonce).chain_update(peer_nonce)),
            incoming: Signer(keyed.chain_update(peer_nonce).chain_update(nonce)),
        })
    }

    /// The underlying stream, for changing its timeouts.
    pub fn stream_mut(&mut self) -> &mut S {
        &mut self.stream
    }

    pub fn write_record(&mut self, payload: &[u8]) -> Result<()> {
        let length = u32::try_from(payload.len())?.to_be_bytes();

        let mut bytes = length.to_vec();
        if matches!(self.framing, Framing::Gateway) {
            bytes.extend(self.tag(&length));
        }
        bytes.extend(payload);
        bytes.extend(self.tag(payload));
        Ok(self.stream.write_all(&bytes)?)
    }

    pub fn read_record(&mut self) -> Result<Vec<u8>> {
        let length = self.read_length()?;
        self.read_payload(length)
    }

    /// The first half of [`Self::read_record`]. In the gateway framing, success proves that the
    /// peer has the key.
    pub fn read_length(&mut self) -> Result<usize> {
        let mut bytes = [0; 4];
        self.stream.read_exact(&mut bytes)?;
        let length = usize::try_from(u32::from_be_bytes(bytes))?;

        match self.framing {
            Framing::Gateway => self.verify_tag(&bytes)?,
            Framing::Failover { .. } => ensure!(
                length <= MAX_FAILOVER_RECORD,
                "found a record of {length} bytes, wanted {MAX_FAILOVER_RECORD} at most"
            ),
        }
        Ok(length)
    }

    /// The second half of [`Self::read_record`].
    pub fn read_payload(&mut self, length: usize) -> Result<Vec<u8>> {
        // The buffer grows only as the bytes arrive.
        let mut payload = Vec::new();
        while payload.len() < length {
            let filled = payload.len();
            payload.resize(length.min(filled + MAX_FAILOVER_RECORD), 0);
            self.stream.read_exact(&mut payload[filled..])?;
        }

        self.verify_tag(&payload)?;
        Ok(payload)
    }

    fn tag(&mut self, part: &[u8]) -> [u8; 32] {
        self.outgoing
            .sign(&mut self.framing, part)
            .finalize()
            .into_bytes()
            .into()
    }

    fn verify_tag(&mut self, part: &[u8]) -> Result<()> {
        let mut tag = [0; 32];
        self.stream.read_exact(&mut tag)?;

        let is_valid = self
            .incoming
            .sign(&mut self.framing, part)
            .verify_slice(&tag)
            .is_ok();
        match self.framing {
            Framing::Gateway => ensure!(is_valid, "it has another key"),
            Framing::Failover { .. } => ensure!(
                is_valid,
                "found a record that the site's key has not signed"
            ),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Cursor};

    use super::*;

    // What each end sends in a "ping", "pong" exchange, computed independently from the released
    // formats. The client's nonce is all ones and the server's all twos.
    const GATEWAY_PING: &str = "\
        434941532d47573101010101010101010101010101010101000000043b32d795328890e5bb0545e5\
        aab5dfa0aa0afef0f5af4e1e3565b52c943b577070696e678fb9c72269e2a5a70ccd3560fc83b043\
        648667f23bfc65a938757b43ba30404b";
    const GATEWAY_PONG: &str = "\
        434941532d4757310202020202020202020202020202020200000004c8048a5cb44ae6c678656e77\
        60e86d611d5a5d6836d4c2752a10e7d2df19f6a1706f6e67c26d7e50687e6e1c2f0444e0fb432259\
        0416b8ecb3868dad21d5a1e5e450efe1";
    const FAILOVER_PING: &str = "\
        01010101010101010000000470696e677eea507ecca1962bb6def264c739f0eadcbccb0f3f1e68f7\
        80323ebb3ade7601";
    const FAILOVER_PONG: &str = "\
        020202020202020200000004706f6e67d8897ea2338015a6480b5ed8ddf8700fef45c7c65da76877\
        a53a49dfc1fdd681";

    struct Replay {
        input: Cursor<Vec<u8>>,
        output: Vec<u8>,
    }

    impl Replay {
        fn of(input: &[u8]) -> Self {
            Self {
                input: Cursor::new(input.to_vec()),
                output: Vec::new(),
            }
        }
    }

    impl Read for Replay {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.input.read(buffer)
        }
    }

    impl Write for Replay {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.output.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    type Open = fn(&[u8], Side, u8) -> Result<SignedChannel<Replay>>;

    fn gateway(input: &[u8], side: Side, nonce: u8) -> Result<SignedChannel<Replay>> {
        SignedChannel::gateway(Replay::of(input), "key", side, [nonce; 16])
    }

    fn failover(input: &[u8], _: Side, nonce: u8) -> Result<SignedChannel<Replay>> {
        SignedChannel::failover(Replay::of(input), &"a".repeat(64), [nonce; 8])
    }

    fn exchanges() -> [(Open, Vec<u8>, Vec<u8>); 2] {
        let long = |text| hex::decode::<96>(text).unwrap().to_vec();
        let short = |text| hex::decode::<48>(text).unwrap().to_vec();
        [
            (gateway, long(GATEWAY_PING), long(GATEWAY_PONG)),
            (failover, short(FAILOVER_PING), short(FAILOVER_PONG)),
        ]
    }

    #[test]
    fn both_ends_speak_the_released_bytes() {
        for (open, request, reply) in exchanges() {
            let mut client = open(&reply, Side::Client, 1).unwrap();
            client.write_record(b"ping").unwrap();
            assert_eq!(client.read_record().unwrap(), b"pong");
            assert_eq!(client.stream.output, request);

            let mut server = open(&request, Side::Server, 2).unwrap();
            assert_eq!(server.read_record().unwrap(), b"ping");
            server.write_record(b"pong").unwrap();
            assert_eq!(server.stream.output, reply);
        }
    }

    #[test]
    fn a_changed_truncated_or_replayed_record_is_refused() {
        for (open, request, _) in exchanges() {
            let receive = |input: &[u8], nonce| open(input, Side::Server, nonce)?.read_record();
            for index in 0..request.len() {
                let mut changed = request.clone();
                changed[index] ^= 1;
                assert!(receive(&changed, 2).is_err(), "byte {index} changed");
                assert!(receive(&request[..index], 2).is_err(), "cut at {index}");
            }
            assert!(
                receive(&request, 3).is_err(),
                "replayed on another connection"
            );
        }
    }
}
